//! Converts messages between JSON and protobuf, in the format of etcd's gateway.
//!
//! A response can contain millions of keys, and `prost_reflect`'s `DynamicMessage` needs about 600
//! bytes for each. This module therefore writes JSON directly from the protobuf encoding.

use std::fmt::Write as _;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use proto::Method;
use serde_json::Value;
use tonic::Status;

use crate::request;

/// The protobuf descriptors. They are decoded on first use, so they take no memory on a member that
/// gets no JSON requests.
static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(proto::DESCRIPTORS)
        .expect("the descriptors generated at build time are valid")
});

/// Returns the descriptor of a method: its message types, and whether they are streamed.
pub(crate) fn method_descriptor(method: Method) -> MethodDescriptor {
    let name = method.path()[1..].split_once('/');
    let (service, name) = name.expect("a method path has the form `/service/method`");
    let service = POOL.get_service_by_name(service).expect("every service has a descriptor");
    let method = service.methods().find(|method| method.name() == name);
    method.expect("every method has a descriptor")
}

/// Encodes the first JSON value in `text` as a protobuf message. Blank text yields an empty
/// message. As in etcd, unknown fields and anything after the value are ignored.
///
/// # Errors
///
/// Returns an error if the JSON is invalid, or if a field has the wrong type or appears twice.
pub(crate) fn read(descriptor: MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, Status> {
    if text.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    request::encode(&descriptor, text).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Converts a protobuf-encoded response to JSON.
///
/// # Errors
///
/// Returns an error if the message is malformed.
pub(crate) fn write(descriptor: &MessageDescriptor, message: &[u8]) -> Result<String, Status> {
    // A large response consists mostly of keys and values, which base64 expands by a third.
    let mut json = String::with_capacity(message.len() / 3 * 4);
    write_message(descriptor, message, &mut json).ok_or_else(malformed_response)?;
    Ok(json)
}

/// Converts an error to JSON.
pub(crate) fn write_status(status: &Status) -> String {
    let code = i32::from(status.code());
    let message = Value::from(status.message());
    format!("{{\"code\":{code},\"message\":{message}}}")
}

/// A field value in the protobuf wire format.
enum EncodedField<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Writes the fields of one message as a JSON object. It relies on the message having been encoded
/// by this member: the elements of a repeated field are adjacent, and default values are omitted.
pub(crate) struct ObjectWriter {
    descriptor: MessageDescriptor,
    previous: Option<FieldDescriptor>,
}

impl ObjectWriter {
    pub(crate) fn begin(descriptor: &MessageDescriptor, json: &mut String) -> Self {
        json.push('{');
        Self { descriptor: descriptor.clone(), previous: None }
    }

    /// Writes all complete fields at the start of `message`, and returns the remaining bytes.
    /// Returns `None` if a field is malformed.
    pub(crate) fn write<'a>(
        &mut self,
        mut message: &'a [u8],
        json: &mut String,
    ) -> Option<&'a [u8]> {
        while let Some((number, value, rest)) = first_field(message) {
            let field = self.descriptor.get_field(number)?;
            if field.is_list() && self.previous.as_ref() == Some(&field) {
                json.push(',');
            } else {
                if let Some(previous) = &self.previous {
                    json.push_str(if previous.is_list() { "]," } else { "," });
                }
                let list_start = if field.is_list() { "[" } else { "" };
                write!(json, "\"{}\":{list_start}", field.name()).ok()?;
            }
            write_value(&field.kind(), value, json)?;
            self.previous = Some(field);
            message = rest;
        }
        Some(message)
    }

    pub(crate) fn end(&self, json: &mut String) {
        let is_list = self.previous.as_ref().is_some_and(FieldDescriptor::is_list);
        json.push_str(if is_list { "]}" } else { "}" });
    }
}

/// Returns the error for a response that cannot be converted.
pub(crate) fn malformed_response() -> Status {
    Status::internal("the answer cannot be converted to JSON")
}

fn write_message(descriptor: &MessageDescriptor, message: &[u8], json: &mut String) -> Option<()> {
    let mut object = ObjectWriter::begin(descriptor, json);
    object.write(message, json)?.is_empty().then(|| object.end(json))
}

/// Parses the first field. Returns its number, its value and the remaining bytes.
fn first_field(mut message: &[u8]) -> Option<(u32, EncodedField<'_>, &[u8])> {
    if message.is_empty() {
        return None;
    }
    let (number, wire_type) = decode_key(&mut message).ok()?;
    let value = match wire_type {
        WireType::Varint => EncodedField::Number(decode_varint(&mut message).ok()?),
        WireType::LengthDelimited => EncodedField::Bytes(take_bytes(&mut message)?),
        _ => return None,
    };
    Some((number, value, message))
}

/// Splits a length-delimited value off the front of `message`.
fn take_bytes<'a>(message: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    let (bytes, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some(bytes)
}

fn write_value(kind: &Kind, value: EncodedField<'_>, json: &mut String) -> Option<()> {
    let written = match (kind, value) {
        (Kind::Message(kind), EncodedField::Bytes(message)) => {
            return write_message(kind, message, json);
        }
        (Kind::Bytes, EncodedField::Bytes(bytes)) => {
            json.push('"');
            STANDARD.encode_string(bytes, json);
            json.push('"');
            Ok(())
        }
        (Kind::String, EncodedField::Bytes(text)) => {
            write!(json, "{}", Value::from(str::from_utf8(text).ok()?))
        }
        (Kind::Bool, EncodedField::Number(number)) => write!(json, "{}", number != 0),
        // JavaScript numbers have only 53 bits of precision, so 64-bit integers are strings.
        (Kind::Int64, EncodedField::Number(number)) => write!(json, "\"{}\"", number.cast_signed()),
        (Kind::Uint64, EncodedField::Number(number)) => write!(json, "\"{number}\""),
        (Kind::Uint32, EncodedField::Number(number)) => write!(json, "{number}"),
        (Kind::Enum(names), EncodedField::Number(number)) => {
            let number = i32::try_from(number.cast_signed()).ok()?;
            match names.get_value(number) {
                Some(value) => write!(json, "\"{}\"", value.name()),
                None => write!(json, "{number}"),
            }
        }
        // No etcd response has a field of any other type.
        _ => return None,
    };
    written.ok()
}

#[cfg(test)]
mod tests;
