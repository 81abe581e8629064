//! Decodes an object from protobuf into a tree.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::Value;

use crate::table::{Field, FieldType, MESSAGES, Shape};
use crate::yaml::{Node, document, needs_escape};

/// The beginning of each object that Kubernetes stores in protobuf.
const MAGIC: &[u8] = b"k8s\0";

/// Deeper messages are shown as bytes. The deepest field of a CronJob is at about half of this.
const DEPTH_MAX: usize = 32;

/// The fields of a binary Kubernetes object as lines of YAML. Each line has its end. The result is
/// `None` for any other value, also for an encrypted object.
///
/// As with `kubectl`, keys are sorted, and bytes such as the data of a Secret are in base64.
#[must_use]
pub fn to_yaml(value: &[u8]) -> Option<String> {
    // The envelope is Kubernetes' `runtime.Unknown`.
    let [type_meta, raw, encoding, content_type] = exactly(value.strip_prefix(MAGIC)?)?;
    let [version, kind] = exactly(type_meta?.bytes()?)?;
    let (version, kind) = (version?.text()?, kind?.text()?);
    let raw = raw.map_or(Some(&[][..]), Wire::bytes)?;
    let name = format!("{version}/{kind}");
    let name = if MESSAGES.contains_key(name.as_str()) { name.as_str() } else { "Object" };
    let mut object =
        message(name, raw, 0).unwrap_or_else(|| BTreeMap::from([("raw".to_owned(), opaque(raw))]));
    for (key, value) in [("contentEncoding", encoding), ("contentType", content_type)] {
        if let Some(value) = value.filter(|value| !value.is_zero()) {
            object.insert(key.to_owned(), unknown(value, 0));
        }
    }
    object.insert("apiVersion".to_owned(), Node::Text(version.to_owned()));
    object.insert("kind".to_owned(), Node::Text(kind.to_owned()));
    Some(document(&object))
}

/// A value as protobuf encodes it.
#[derive(Clone, Copy)]
enum Wire<'a> {
    Bytes(&'a [u8]),
    Fixed(u64),
    Varint(u64),
}

impl<'a> Wire<'a> {
    fn bytes(self) -> Option<&'a [u8]> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    fn text(self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    fn int(self) -> Option<i64> {
        if let Self::Varint(number) = self { Some(number.cast_signed()) } else { None }
    }

    fn is_zero(self) -> bool {
        matches!(self, Self::Bytes([]) | Self::Varint(0))
    }
}

/// The values of each field of a message; `None` if the bytes are not a message.
fn fields(mut bytes: &[u8]) -> Option<BTreeMap<u32, Vec<Wire<'_>>>> {
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let value = match wire_type {
            WireType::Varint => Wire::Varint(decode_varint(&mut bytes).ok()?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                Wire::Bytes(bytes.split_off(..length)?)
            }
            WireType::SixtyFourBit => {
                Wire::Fixed(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?))
            }
            WireType::ThirtyTwoBit => {
                Wire::Fixed(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?).into())
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        fields.entry(number).or_default().push(value);
    }
    Some(fields)
}

/// The fields 1 to `N` of a message; `None` if it has another field, or one of these twice.
fn exactly<const N: usize>(bytes: &[u8]) -> Option<[Option<Wire<'_>>; N]> {
    let mut found = [None; N];
    for (number, values) in fields(bytes)? {
        let [value] = values[..] else { return None };
        *found.get_mut(usize::try_from(number).ok()?.checked_sub(1)?)? = Some(value);
    }
    Some(found)
}

/// The fields of a message, with the names that the table has for them.
fn message(name: &str, bytes: &[u8], depth: usize) -> Option<BTreeMap<String, Node>> {
    if depth >= DEPTH_MAX {
        return None;
    }
    let known = MESSAGES.get(name).map_or(&[][..], Vec::as_slice);
    let mut map = BTreeMap::new();
    for (number, values) in fields(bytes)? {
        let field = known.iter().find(|field| field.number == number);
        match field.and_then(|field| Some((field, named(field, &values, depth + 1)?))) {
            Some((field, Node::Map(inner))) if field.name.is_empty() => {
                // The numbers of the inner message could equal those of this one.
                map.extend(inner.into_iter().map(|(key, node)| match key.parse::<u32>() {
                    Ok(inner) => (format!("{number}/{inner}"), node),
                    Err(_) => (key, node),
                }));
            }
            Some((field, _)) if is_omitted(field, &values) => {}
            Some((field, node)) => _ = map.insert(field.name.to_owned(), node),
            None => {
                let node = match values[..] {
                    [value] => unknown(value, depth + 1),
                    _ => Node::List(values.iter().map(|one| unknown(*one, depth + 1)).collect()),
                };
                map.insert(number.to_string(), node);
            }
        }
    }
    Some(map)
}

/// Kubernetes encodes most fields even if they are not set, and omits them in JSON.
fn is_omitted(field: &Field, values: &[Wire<'_>]) -> bool {
    !field.shows_zero
        && matches!(field.shape, Shape::One)
        && !matches!(field.of, FieldType::Message(_))
        && values.iter().all(|value| value.is_zero())
}

/// The values of a known field; `None` if they do not fit its type.
fn named(field: &Field, values: &[Wire<'_>], depth: usize) -> Option<Node> {
    match (field.shape, values) {
        (Shape::One, [value]) => typed(field.of, *value, depth),
        (Shape::One, _) => None,
        (Shape::List, _) => list(field.of, values, depth),
        (Shape::Map, _) => {
            let mut map = BTreeMap::new();
            for entry in values {
                let [key, value] = exactly(entry.bytes()?)?;
                let value = typed(field.of, value.unwrap_or(Wire::Bytes(&[])), depth)?;
                map.insert(key?.text()?.to_owned(), value);
            }
            (map.len() == values.len()).then_some(Node::Map(map))
        }
    }
}

fn list(of: FieldType, values: &[Wire<'_>], depth: usize) -> Option<Node> {
    values.iter().map(|value| typed(of, *value, depth)).collect::<Option<_>>().map(Node::List)
}

/// A value as Kubernetes shows its type; `None` if it is not of this type.
fn typed(of: FieldType, value: Wire<'_>, depth: usize) -> Option<Node> {
    Some(match of {
        FieldType::Bool => literal(value.int()? != 0),
        FieldType::Bytes => Node::Text(STANDARD.encode(value.bytes()?)),
        FieldType::Int => literal(value.int()?),
        FieldType::IntOrString => {
            let [is_string, int, string] = exactly(value.bytes()?)?;
            match is_string.map_or(Some(0), Wire::int)? {
                0 => literal(int.map_or(Some(0), Wire::int)?),
                1 => Node::Text(string.map_or(Some(""), Wire::text)?.to_owned()),
                _ => return None,
            }
        }
        FieldType::Json | FieldType::MicroTime | FieldType::Time if value.bytes()?.is_empty() => {
            literal("null")
        }
        FieldType::Json => {
            let [raw] = exactly(value.bytes()?)?;
            json(serde_json::from_slice(raw?.bytes()?).ok()?)
        }
        FieldType::Message(name) => Node::Map(message(name, value.bytes()?, depth)?),
        FieldType::MicroTime => Node::Text(format!("{:.6}", time(value)?)),
        FieldType::Quantity => {
            let [string] = exactly(value.bytes()?)?;
            Node::Text(string?.text()?.to_owned())
        }
        FieldType::String => Node::Text(value.text()?.to_owned()),
        FieldType::Strings => {
            let mut fields = fields(value.bytes()?)?;
            let strings = fields.remove(&1).unwrap_or_default();
            list(FieldType::String, &strings, depth).filter(|_| fields.is_empty())?
        }
        FieldType::Time => Node::Text(format!("{:.0}", time(value)?)),
    })
}

/// A time, to the microsecond.
fn time(value: Wire<'_>) -> Option<Timestamp> {
    let [seconds, nanos] = exactly(value.bytes()?)?;
    let (seconds, nanos) = (seconds.map_or(Some(0), Wire::int)?, nanos.map_or(Some(0), Wire::int)?);
    Timestamp::from_microsecond(seconds.checked_mul(1_000_000)?.checked_add(nanos / 1000)?).ok()
}

/// The parser of JSON limits the depth of the value.
fn json(value: Value) -> Node {
    match value {
        Value::Array(items) => Node::List(items.into_iter().map(json).collect()),
        Value::Object(map) => Node::Map(map.into_iter().map(|(key, v)| (key, json(v))).collect()),
        Value::String(text) => Node::Text(text),
        Value::Bool(_) | Value::Null | Value::Number(_) => literal(value),
    }
}

/// A value without a known type. Protobuf encodes strings, bytes and messages alike, so this
/// guesses: most messages contain a control character, and few strings are valid messages.
fn unknown(value: Wire<'_>, depth: usize) -> Node {
    match value {
        Wire::Bytes(bytes) if value.text().is_some_and(|text| !text.contains(needs_escape)) => {
            opaque(bytes)
        }
        Wire::Bytes(bytes) => message("", bytes, depth).map_or_else(|| opaque(bytes), Node::Map),
        Wire::Fixed(number) => literal(number),
        Wire::Varint(number) => literal(number.cast_signed()),
    }
}

/// Bytes that are not a message.
fn opaque(bytes: &[u8]) -> Node {
    match str::from_utf8(bytes) {
        Ok(text) => Node::Text(text.to_owned()),
        Err(_) => Node::Literal(format!("!!binary {}", STANDARD.encode(bytes))),
    }
}

fn literal(value: impl ToString) -> Node {
    Node::Literal(value.to_string())
}
