//! Converts messages between JSON and protobuf, in the form of etcd's gateway.
//!
//! An answer may have millions of keys, and a dynamic message of the library needs some 600 bytes
//! for each. So this module writes answers directly from their encoding.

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

/// Decoded for the first request, so that a member without such requests needs no memory for it.
static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(proto::DESCRIPTORS).expect("the build has written valid descriptors")
});

/// The types of a method's messages, and whether they are streams.
pub(crate) fn method_descriptor(method: Method) -> MethodDescriptor {
    let name = method.path()[1..].split_once('/');
    let (service, name) = name.expect("a path consists of a service and a method");
    let service = POOL.get_service_by_name(service).expect("the descriptors have the service");
    let method = service.methods().find(|method| method.name() == name);
    method.expect("the descriptors have the method")
}

/// Encodes the first JSON value of a text as a message. Without a value, the message is empty. As
/// in etcd, unknown fields and everything after the value are ignored.
///
/// # Errors
///
/// When the value is not valid JSON, or a field has the wrong type or is given twice.
pub(crate) fn read(descriptor: MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, Status> {
    if text.trim_ascii().is_empty() {
        return Ok(Vec::new());
    }
    request::encode(&descriptor, text).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Converts an answer to JSON.
///
/// # Errors
///
/// When the message is malformed.
pub(crate) fn write(descriptor: &MessageDescriptor, message: &[u8]) -> Result<String, Status> {
    // Most of a long answer are keys and values, and base64 adds a third to them.
    let mut json = String::with_capacity(message.len() / 3 * 4);
    write_message(descriptor, message, &mut json).ok_or_else(malformed_response)?;
    Ok(json)
}

/// Converts an error to JSON.
pub(crate) fn write_status(status: &Status) -> String {
    let (code, message) = (i32::from(status.code()), Value::from(status.message()));
    format!("{{\"code\":{code},\"message\":{message}}}")
}

/// A value as protobuf encodes it.
enum EncodedField<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Writes the fields of one message. This member has encoded it, so the elements of a list are
/// adjacent, and fields with default values are omitted.
pub(crate) struct ObjectWriter {
    descriptor: MessageDescriptor,
    previous: Option<FieldDescriptor>,
}

impl ObjectWriter {
    pub(crate) fn begin(descriptor: &MessageDescriptor, json: &mut String) -> Self {
        json.push('{');
        Self { descriptor: descriptor.clone(), previous: None }
    }

    /// Writes the complete fields at the beginning of `message`, and returns the bytes after them.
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
                let begin = if field.is_list() { "[" } else { "" };
                write!(json, "\"{}\":{begin}", field.name()).ok()?;
            }
            write_value(&field.kind(), value, json)?;
            (self.previous, message) = (Some(field), rest);
        }
        Some(message)
    }

    pub(crate) fn end(&self, json: &mut String) {
        let is_list = self.previous.as_ref().is_some_and(FieldDescriptor::is_list);
        json.push_str(if is_list { "]}" } else { "}" });
    }
}

/// The error for a message that is malformed.
pub(crate) fn malformed_response() -> Status {
    Status::internal("the answer cannot be converted to JSON")
}

fn write_message(descriptor: &MessageDescriptor, message: &[u8], json: &mut String) -> Option<()> {
    let mut object = ObjectWriter::begin(descriptor, json);
    object.write(message, json)?.is_empty().then(|| object.end(json))
}

/// The number and the value of the first field, and the bytes after it.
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

/// Takes the bytes of a field, which follow their length.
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
        // A number in JavaScript has only 53 bits, so longer ones are strings.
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
        // No answer of etcd has a field of another type.
        _ => return None,
    };
    written.ok()
}

#[cfg(test)]
mod tests;
