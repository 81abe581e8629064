//! Encodes a JSON request as a protobuf message, following the rules of etcd's gateway.
//!
//! `serde_json` parses field names and scalar values, but this module walks objects and arrays
//! itself, for two reasons. `serde_json` would convert a number such as `7587862072907194625.0` to
//! floating point, turning it into a different lease ID. It also allows less nesting than
//! transactions may have.

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use proto::NESTING_MAX;
use serde::de::IgnoredAny;
use serde_json::Deserializer;

/// The maximum nesting depth of messages, which prevents a stack overflow. Each level of a nested
/// transaction takes two messages: the transaction and its operation.
const DEPTH_MAX: usize = 2 * (NESTING_MAX + 1) + 1;

/// Padding is optional, and the unused bits of the last character can have any value.
const BASE64: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const BASE64_STANDARD: GeneralPurpose = GeneralPurpose::new(&STANDARD, BASE64);
const BASE64_URL_SAFE: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, BASE64);

/// Why a JSON request cannot be converted to protobuf, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem} near byte {offset}")]
pub(crate) struct InvalidJson {
    problem: JsonProblem,
    offset: usize,
}

/// What is wrong at one position of a JSON request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum JsonProblem {
    #[error("transactions are nested too deep")]
    TooDeep,
    #[error("expected the name of a field")]
    ExpectedFieldName,
    #[error("expected `{0}`")]
    Expected(&'static str),
    #[error("duplicate field {0:?}")]
    DuplicateField(String),
    #[error("oneof {0} is already set")]
    DuplicateOneof(String),
    #[error("invalid value for field {field}")]
    InvalidValue { field: String },
    #[error("expected a JSON value")]
    ExpectedValue,
}

/// Encodes the JSON object at the start of `text`. Unknown fields and any trailing text are
/// ignored.
///
/// # Errors
///
/// Returns an error if the JSON is invalid, or if a field has the wrong type or appears twice.
pub(crate) fn encode(descriptor: &MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, InvalidJson> {
    let mut encoder = RequestEncoder { rest: text, ..RequestEncoder::default() };
    match encoder.encode_message(descriptor, 1) {
        Ok(()) => Ok(encoder.finish()),
        Err(problem) => Err(InvalidJson { problem, offset: text.len() - encoder.rest.len() }),
    }
}

#[derive(Default)]
struct RequestEncoder<'a> {
    /// The text that has not been read.
    rest: &'a [u8],
    /// The output, without the length prefixes of embedded messages. A length is known only after
    /// its message is encoded, and inserting it then would move a large value once per nesting
    /// level.
    output: Vec<u8>,
    /// The omitted length prefixes, as pairs of a position in `output` and a length.
    length_prefixes: Vec<(usize, u64)>,
    /// The total encoded size of the length prefixes that are known so far.
    length_prefix_bytes: usize,
}

impl<'a> RequestEncoder<'a> {
    fn encode_message(
        &mut self,
        descriptor: &MessageDescriptor,
        depth: usize,
    ) -> Result<(), JsonProblem> {
        if depth > DEPTH_MAX {
            return Err(JsonProblem::TooDeep);
        }
        let mut seen_fields = Vec::new();
        let mut seen_oneofs = Vec::new();
        let mut has_more = self.consume_opening("{", "}")?;
        while has_more {
            let name = parse_string(self.next_value()?).ok_or(JsonProblem::ExpectedFieldName)?;
            self.expect(":")?;
            match descriptor
                .get_field_by_json_name(&name)
                .or_else(|| descriptor.get_field_by_name(&name))
            {
                None => drop(self.next_value()?),
                Some(field) if seen_fields.contains(&field.number()) => {
                    return Err(JsonProblem::DuplicateField(name));
                }
                Some(field) => {
                    seen_fields.push(field.number());
                    if !self.consume("null") {
                        match field.containing_oneof() {
                            Some(oneof) if seen_oneofs.contains(&oneof) => {
                                return Err(JsonProblem::DuplicateOneof(oneof.name().into()));
                            }
                            oneof => seen_oneofs.extend(oneof),
                        }
                        self.encode_field(&field, depth)?;
                    }
                }
            }
            has_more = self.consume_separator("}")?;
        }
        Ok(())
    }

    fn encode_field(&mut self, field: &FieldDescriptor, depth: usize) -> Result<(), JsonProblem> {
        let mut has_more = !field.is_list() || self.consume_opening("[", "]")?;
        while has_more {
            if let Kind::Message(kind) = field.kind() {
                encode_key(field.number(), WireType::LengthDelimited, &mut self.output);
                let index = self.length_prefixes.len();
                let start = self.output.len() + self.length_prefix_bytes;
                self.length_prefixes.push((self.output.len(), 0));
                self.encode_message(&kind, depth + 1)?;
                let length = (self.output.len() + self.length_prefix_bytes - start) as u64;
                self.length_prefixes[index].1 = length;
                self.length_prefix_bytes += encoded_len_varint(length);
            } else {
                let value = parse_scalar(&field.kind(), self.next_value()?);
                let invalid = || JsonProblem::InvalidValue { field: field.name().into() };
                self.write_scalar(field, value.ok_or_else(invalid)?);
            }
            has_more = field.is_list() && self.consume_separator("]")?;
        }
        Ok(())
    }

    fn write_scalar(&mut self, field: &FieldDescriptor, value: Scalar) {
        let keeps_default = field.is_list() || field.supports_presence();
        match value {
            Scalar::Number(number) if keeps_default || number != 0 => {
                encode_key(field.number(), WireType::Varint, &mut self.output);
                encode_varint(number, &mut self.output);
            }
            Scalar::Bytes(bytes) if keeps_default || !bytes.is_empty() => {
                encode_key(field.number(), WireType::LengthDelimited, &mut self.output);
                encode_varint(bytes.len() as u64, &mut self.output);
                self.output.extend_from_slice(&bytes);
            }
            Scalar::Number(_) | Scalar::Bytes(_) | Scalar::UnknownEnumName => {}
        }
    }

    /// Returns the output with the length prefixes inserted.
    fn finish(self) -> Vec<u8> {
        let mut message = Vec::with_capacity(self.output.len() + self.length_prefix_bytes);
        let mut copied = 0;
        for (position, length) in self.length_prefixes {
            message.extend_from_slice(&self.output[copied..position]);
            encode_varint(length, &mut message);
            copied = position;
        }
        message.extend_from_slice(&self.output[copied..]);
        message
    }

    /// Consumes the opening bracket of an object or array. Returns whether an element follows.
    fn consume_opening(
        &mut self,
        opening: &'static str,
        closing: &'static str,
    ) -> Result<bool, JsonProblem> {
        self.expect(opening)?;
        Ok(!self.consume(closing))
    }

    /// Consumes the comma or closing bracket after an element. Returns whether another element
    /// follows.
    fn consume_separator(&mut self, closing: &'static str) -> Result<bool, JsonProblem> {
        if self.consume(",") { Ok(true) } else { self.expect(closing).map(|()| false) }
    }

    fn expect(&mut self, token: &'static str) -> Result<(), JsonProblem> {
        if self.consume(token) { Ok(()) } else { Err(JsonProblem::Expected(token)) }
    }

    /// Skips whitespace, then consumes `token` if it comes next. Returns whether it did.
    fn consume(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(token.as_bytes()).inspect(|rest| self.rest = rest).is_some()
    }

    /// Consumes the next JSON value, and returns its text. `serde_json` skips a value of any depth
    /// without recursion.
    fn next_value(&mut self) -> Result<&'a [u8], JsonProblem> {
        let mut values = Deserializer::from_slice(self.rest).into_iter::<IgnoredAny>();
        let Some(Ok(IgnoredAny)) = values.next() else { return Err(JsonProblem::ExpectedValue) };
        let (value, rest) = self.rest.split_at(values.byte_offset());
        self.rest = rest;
        Ok(value.trim_ascii_start())
    }
}

/// A value that is not a message.
enum Scalar {
    Number(u64),
    Bytes(Vec<u8>),
    /// An enum value name that does not exist. It is ignored, like an unknown field.
    UnknownEnumName,
}

/// Converts a syntactically valid JSON value. Returns `None` if it does not fit the field type.
fn parse_scalar(kind: &Kind, value: &[u8]) -> Option<Scalar> {
    let signed = |number: i64| Scalar::Number(number.cast_unsigned());
    let number = || match parse_string(value) {
        Some(quoted) => quoted.parse().ok().or_else(|| parse_integer(&quoted)),
        None => parse_integer(str::from_utf8(value).ok()?),
    };
    Some(match kind {
        Kind::Bool => Scalar::Number(serde_json::from_slice::<bool>(value).ok()?.into()),
        Kind::Bytes => Scalar::Bytes(decode_base64(parse_string(value)?)?),
        Kind::Enum(names) => match parse_string(value).map(|name| names.get_value_by_name(&name)) {
            Some(Some(named)) => signed(named.number().into()),
            Some(None) => Scalar::UnknownEnumName,
            None => signed(i32::try_from(number()?).ok()?.into()),
        },
        Kind::Int64 => signed(number()?.try_into().ok()?),
        Kind::String => Scalar::Bytes(parse_string(value)?.into_bytes()),
        Kind::Uint64 => Scalar::Number(number()?.try_into().ok()?),
        // No etcd request has a field of any other type.
        _ => return None,
    })
}

fn parse_string(value: &[u8]) -> Option<String> {
    value.starts_with(b"\"").then(|| serde_json::from_slice(value).ok())?
}

/// Decodes standard or URL-safe base64. Line breaks are skipped, because command-line encoders
/// insert them.
fn decode_base64(text: String) -> Option<Vec<u8>> {
    let mut text = text.into_bytes();
    if text.contains(&b'\n') || text.contains(&b'\r') {
        text.retain(|byte| !b"\r\n".contains(byte));
    }
    let is_url_safe = text.contains(&b'-') || text.contains(&b'_');
    if is_url_safe { BASE64_URL_SAFE } else { BASE64_STANDARD }.decode(text).ok()
}

/// Returns the exact value of a JSON number, if it is an integer.
fn parse_integer(text: &str) -> Option<i128> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    serde_json::from_str::<IgnoredAny>(text).ok().filter(|_| is_number)?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_end_matches('0');
    if ["", "-"].contains(&significant) {
        return Some(0);
    }
    // The value is `significant * 10^(exponent - fraction_digits)`. It is an integer only if that
    // power is not negative.
    let fraction_digits =
        i64::try_from(significant.len()).ok()? - i64::try_from(whole.len()).ok()?;
    let zeros = u32::try_from(exponent.parse::<i64>().ok()?.checked_sub(fraction_digits)?).ok()?;
    significant.parse::<i128>().ok()?.checked_mul(10_i128.checked_pow(zeros)?)
}

#[cfg(test)]
mod tests;
