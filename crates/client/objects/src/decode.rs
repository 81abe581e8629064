//! Decodes a protobuf-encoded Kubernetes object into a YAML tree.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::Value;

use crate::schema::{Cardinality, FieldSchema, FieldType, MESSAGES};
use crate::yaml::{YamlNode, needs_escape, render_document};

/// The prefix of every object that Kubernetes stores as protobuf.
const MAGIC: &[u8] = b"k8s\0";

/// Messages nested deeper than this are shown as bytes. The deepest field of a CronJob is at about
/// half this depth.
const DEPTH_MAX: usize = 32;

/// Renders a protobuf-encoded Kubernetes object as YAML, with every line ending in a newline.
/// Returns `None` for any other value, including an encrypted object.
///
/// As with `kubectl`, keys are sorted, and bytes such as the data of a Secret are in base64.
#[must_use]
pub fn to_yaml(value: &[u8]) -> Option<String> {
    // The envelope is Kubernetes' `runtime.Unknown`.
    let [type_meta, raw, encoding, content_type] = leading_fields(value.strip_prefix(MAGIC)?)?;
    let [version, kind] = leading_fields(type_meta?.bytes()?)?;
    let version = version?.text()?;
    let kind = kind?.text()?;
    let raw = raw.map_or(Some(&[][..]), RawProtoValue::bytes)?;
    let message_name = format!("{version}/{kind}");
    // An unknown kind is decoded with the generic `Object` schema.
    let message_name =
        if MESSAGES.contains_key(message_name.as_str()) { message_name.as_str() } else { "Object" };
    let mut object = decode_message(message_name, raw, 0)
        .unwrap_or_else(|| BTreeMap::from([("raw".to_owned(), text_or_binary(raw))]));
    for (key, value) in [("contentEncoding", encoding), ("contentType", content_type)] {
        if let Some(value) = value.filter(|value| !value.is_zero()) {
            object.insert(key.to_owned(), decode_unknown(value, 0));
        }
    }
    object.insert("apiVersion".to_owned(), YamlNode::Text(version.to_owned()));
    object.insert("kind".to_owned(), YamlNode::Text(kind.to_owned()));
    Some(render_document(&object))
}

/// A raw protobuf field value, by wire type.
#[derive(Clone, Copy)]
enum RawProtoValue<'a> {
    Bytes(&'a [u8]),
    Fixed(u64),
    Varint(u64),
}

impl<'a> RawProtoValue<'a> {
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

/// Groups a message's values by field number. Returns `None` if the bytes are not a valid message.
fn parse_fields(mut bytes: &[u8]) -> Option<BTreeMap<u32, Vec<RawProtoValue<'_>>>> {
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let value = match wire_type {
            WireType::Varint => RawProtoValue::Varint(decode_varint(&mut bytes).ok()?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                RawProtoValue::Bytes(bytes.split_off(..length)?)
            }
            WireType::SixtyFourBit => {
                RawProtoValue::Fixed(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?))
            }
            WireType::ThirtyTwoBit => RawProtoValue::Fixed(
                u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?).into(),
            ),
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        fields.entry(number).or_default().push(value);
    }
    Some(fields)
}

/// Returns fields 1 to `N` of a message. Returns `None` if the message has any other field, or if a
/// field occurs more than once.
fn leading_fields<const N: usize>(bytes: &[u8]) -> Option<[Option<RawProtoValue<'_>>; N]> {
    let mut fields = [None; N];
    for (number, values) in parse_fields(bytes)? {
        let [value] = values[..] else { return None };
        *fields.get_mut(usize::try_from(number).ok()?.checked_sub(1)?)? = Some(value);
    }
    Some(fields)
}

/// Decodes the message type `name`, using the field names from `fields.txt`.
fn decode_message(name: &str, bytes: &[u8], depth: usize) -> Option<BTreeMap<String, YamlNode>> {
    if depth >= DEPTH_MAX {
        return None;
    }
    let known_fields = MESSAGES.get(name).map_or(&[][..], Vec::as_slice);
    let mut map = BTreeMap::new();
    for (number, values) in parse_fields(bytes)? {
        let field = known_fields.iter().find(|field| field.number == number);
        match field.and_then(|field| Some((field, decode_field(field, &values, depth + 1)?))) {
            Some((field, YamlNode::Map(inner))) if field.name.is_empty() => {
                // This message is inlined into its parent. Prefix the numbers of its unknown
                // fields, which could collide with the parent's.
                map.extend(inner.into_iter().map(|(key, node)| match key.parse::<u32>() {
                    Ok(inner) => (format!("{number}/{inner}"), node),
                    Err(_) => (key, node),
                }));
            }
            Some((field, _)) if is_omitted(field, &values) => {}
            Some((field, node)) => _ = map.insert(field.name.to_owned(), node),
            None => {
                let node = match values[..] {
                    [value] => decode_unknown(value, depth + 1),
                    _ => YamlNode::List(
                        values.iter().map(|item| decode_unknown(*item, depth + 1)).collect(),
                    ),
                };
                map.insert(number.to_string(), node);
            }
        }
    }
    Some(map)
}

/// Returns whether `kubectl` would omit the field. Kubernetes encodes most fields in protobuf even
/// if they are unset, but omits them in JSON.
fn is_omitted(field: &FieldSchema, values: &[RawProtoValue<'_>]) -> bool {
    !field.shows_zero
        && matches!(field.cardinality, Cardinality::One)
        && !matches!(field.field_type, FieldType::Message(_))
        && values.iter().all(|value| value.is_zero())
}

/// Decodes the values of a known field. Returns `None` if they do not match its type.
fn decode_field(
    field: &FieldSchema,
    values: &[RawProtoValue<'_>],
    depth: usize,
) -> Option<YamlNode> {
    match (field.cardinality, values) {
        (Cardinality::One, [value]) => decode_value(field.field_type, *value, depth),
        (Cardinality::One, _) => None,
        (Cardinality::List, _) => decode_list(field.field_type, values, depth),
        (Cardinality::Map, _) => {
            let mut map = BTreeMap::new();
            for entry in values {
                let [key, value] = leading_fields(entry.bytes()?)?;
                let value = decode_value(
                    field.field_type,
                    value.unwrap_or(RawProtoValue::Bytes(&[])),
                    depth,
                )?;
                map.insert(key?.text()?.to_owned(), value);
            }
            // Reject duplicate keys.
            (map.len() == values.len()).then_some(YamlNode::Map(map))
        }
    }
}

fn decode_list(
    field_type: FieldType,
    values: &[RawProtoValue<'_>],
    depth: usize,
) -> Option<YamlNode> {
    values
        .iter()
        .map(|value| decode_value(field_type, *value, depth))
        .collect::<Option<_>>()
        .map(YamlNode::List)
}

/// Decodes one value as Kubernetes displays `field_type`. Returns `None` if it is not of that type.
fn decode_value(field_type: FieldType, value: RawProtoValue<'_>, depth: usize) -> Option<YamlNode> {
    Some(match field_type {
        FieldType::Bool => literal(value.int()? != 0),
        FieldType::Bytes => YamlNode::Text(STANDARD.encode(value.bytes()?)),
        FieldType::Int => literal(value.int()?),
        FieldType::IntOrString => {
            let [is_string, int, string] = leading_fields(value.bytes()?)?;
            match is_string.map_or(Some(0), RawProtoValue::int)? {
                0 => literal(int.map_or(Some(0), RawProtoValue::int)?),
                1 => YamlNode::Text(string.map_or(Some(""), RawProtoValue::text)?.to_owned()),
                _ => return None,
            }
        }
        FieldType::Json | FieldType::MicroTime | FieldType::Time if value.bytes()?.is_empty() => {
            literal("null")
        }
        FieldType::Json => {
            let [raw] = leading_fields(value.bytes()?)?;
            json_to_node(serde_json::from_slice(raw?.bytes()?).ok()?)
        }
        FieldType::Message(name) => YamlNode::Map(decode_message(name, value.bytes()?, depth)?),
        FieldType::MicroTime => YamlNode::Text(format!("{:.6}", decode_time(value)?)),
        FieldType::Quantity => {
            let [string] = leading_fields(value.bytes()?)?;
            YamlNode::Text(string?.text()?.to_owned())
        }
        FieldType::String => YamlNode::Text(value.text()?.to_owned()),
        FieldType::Strings => {
            let mut fields = parse_fields(value.bytes()?)?;
            let strings = fields.remove(&1).unwrap_or_default();
            decode_list(FieldType::String, &strings, depth).filter(|_| fields.is_empty())?
        }
        FieldType::Time => YamlNode::Text(format!("{:.0}", decode_time(value)?)),
    })
}

/// Decodes a timestamp with microsecond precision.
fn decode_time(value: RawProtoValue<'_>) -> Option<Timestamp> {
    let [seconds, nanos] = leading_fields(value.bytes()?)?;
    let seconds = seconds.map_or(Some(0), RawProtoValue::int)?;
    let nanos = nanos.map_or(Some(0), RawProtoValue::int)?;
    Timestamp::from_microsecond(seconds.checked_mul(1_000_000)?.checked_add(nanos / 1000)?).ok()
}

/// Converts JSON to a YAML tree. The recursion is bounded, because the JSON parser limits the
/// depth.
fn json_to_node(value: Value) -> YamlNode {
    match value {
        Value::Array(items) => YamlNode::List(items.into_iter().map(json_to_node).collect()),
        Value::Object(map) => {
            YamlNode::Map(map.into_iter().map(|(key, v)| (key, json_to_node(v))).collect())
        }
        Value::String(text) => YamlNode::Text(text),
        Value::Bool(_) | Value::Null | Value::Number(_) => literal(value),
    }
}

/// Decodes a value of unknown type. Protobuf encodes strings, bytes and messages alike, so this
/// function guesses. Text without control characters is shown as a string. Anything else is tried
/// as a message, because most messages contain a control character, and few strings are valid
/// messages.
fn decode_unknown(value: RawProtoValue<'_>, depth: usize) -> YamlNode {
    match value {
        RawProtoValue::Bytes(bytes)
            if value.text().is_some_and(|text| !text.contains(needs_escape)) =>
        {
            text_or_binary(bytes)
        }
        RawProtoValue::Bytes(bytes) => {
            decode_message("", bytes, depth).map_or_else(|| text_or_binary(bytes), YamlNode::Map)
        }
        RawProtoValue::Fixed(number) => literal(number),
        RawProtoValue::Varint(number) => literal(number.cast_signed()),
    }
}

/// Shows bytes as text if they are valid UTF-8, and as `!!binary` otherwise.
fn text_or_binary(bytes: &[u8]) -> YamlNode {
    match str::from_utf8(bytes) {
        Ok(text) => YamlNode::Text(text.to_owned()),
        Err(_) => YamlNode::Literal(format!("!!binary {}", STANDARD.encode(bytes))),
    }
}

fn literal(value: impl ToString) -> YamlNode {
    YamlNode::Literal(value.to_string())
}
