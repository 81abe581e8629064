//! Generates protobuf messages.

use fastrand::Rng;
use prost::encoding;
use prost_reflect::{Kind, MessageDescriptor};

use crate::input::{number, pick_word};

/// Enough for the operations of a nested transaction.
const DEPTH_MAX: usize = 4;

/// Generates a random message of type `kind`. It uses few distinct keys and names, so that messages
/// refer to each other.
pub(crate) fn message(random: &mut Rng, kind: &MessageDescriptor) -> Vec<u8> {
    nested(random, kind, 0)
}

/// Encodes a varint field.
pub(crate) fn varint(tag: u32, value: u64) -> Vec<u8> {
    let mut field = Vec::new();
    encoding::uint64::encode(tag, &value, &mut field);
    field
}

/// Encodes a length-delimited field: bytes, a string or a message.
pub(crate) fn delimited(tag: u32, value: impl Into<Vec<u8>>) -> Vec<u8> {
    let mut field = Vec::new();
    encoding::bytes::encode(tag, &value.into(), &mut field);
    field
}

/// Encodes a message with `values` as varints in fields 1, 2 and so on.
pub(crate) fn numbers(values: &[u64]) -> Vec<u8> {
    (1..).zip(values).flat_map(|(tag, value)| varint(tag, *value)).collect()
}

fn nested(random: &mut Rng, kind: &MessageDescriptor, depth: usize) -> Vec<u8> {
    let mut message = Vec::new();
    let choice = random.usize(..);
    for field in kind.fields() {
        let count = match field.containing_oneof() {
            Some(group) => usize::from(
                group.fields().nth(choice % group.fields().len()).as_ref() == Some(&field),
            ),
            None if field.is_list() => random.usize(..3),
            None => usize::from(field.number() <= 2 || random.u8(..3) == 0),
        };
        let tag = field.number();
        for _ in 0..count {
            message.extend(match field.kind() {
                Kind::Message(_) if depth == DEPTH_MAX => Vec::new(),
                Kind::Message(inner) => delimited(tag, nested(random, &inner, depth + 1)),
                Kind::Bytes => delimited(tag, pick_word(random, "a b c \0")),
                Kind::String => delimited(tag, pick_word(random, "root root ann")),
                Kind::Bool => varint(tag, 1),
                Kind::Enum(names) => varint(tag, random.u64(..names.values().len() as u64)),
                _ => varint(tag, number(random)),
            });
        }
    }
    message
}
