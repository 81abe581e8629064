//! The schema of the Kubernetes messages: field names and types, parsed from `fields.txt`. That
//! file documents its own format.

use std::collections::HashMap;
use std::sync::LazyLock;

/// The fields of each message type, by message name.
pub(crate) static MESSAGES: LazyLock<HashMap<&str, Vec<FieldSchema>>> = LazyLock::new(|| {
    let mut messages = HashMap::<_, Vec<_>>::new();
    let mut message = "";
    let lines = include_str!("fields.txt").lines().filter(|line| !line.starts_with('#'));
    for word in lines.flat_map(str::split_whitespace) {
        let field = FieldSchema::parse(word);
        if field.is_none() {
            message = word;
        }
        messages.entry(message).or_default().extend(field);
    }
    messages
});

/// A field of a message.
pub(crate) struct FieldSchema {
    pub(crate) number: u32,
    /// Empty for an inlined message, whose fields are shown directly in the parent.
    pub(crate) name: &'static str,
    /// Whether the field is shown even if it is "", 0, false or null.
    pub(crate) shows_zero: bool,
    pub(crate) cardinality: Cardinality,
    pub(crate) field_type: FieldType,
}

/// Whether a field is singular, repeated or a map.
#[derive(Clone, Copy)]
pub(crate) enum Cardinality {
    One,
    List,
    Map,
}

/// The type of a field's values.
#[derive(Clone, Copy)]
pub(crate) enum FieldType {
    Bool,
    /// Shown in base64.
    Bytes,
    Int,
    IntOrString,
    /// A message with JSON in its only field.
    Json,
    Message(&'static str),
    MicroTime,
    Quantity,
    String,
    /// A message with a list of strings in its only field.
    Strings,
    Time,
}

impl FieldSchema {
    /// Parses one word of `fields.txt`. Returns `None` if the word is a message name, not a field.
    fn parse(word: &'static str) -> Option<Self> {
        let (number, rest) = word.split_once(':')?;
        let (name, field_type) = rest.split_once(':').unwrap_or((rest, ""));
        let (cardinality, field_type) = match field_type.split_at_checked(2) {
            Some(("[]", field_type)) => (Cardinality::List, field_type),
            Some(("{}", field_type)) => (Cardinality::Map, field_type),
            _ => (Cardinality::One, field_type),
        };
        let field_type = match field_type {
            "" => FieldType::String,
            "bool" => FieldType::Bool,
            "bytes" => FieldType::Bytes,
            "int" => FieldType::Int,
            "intorstring" => FieldType::IntOrString,
            "json" => FieldType::Json,
            "microtime" => FieldType::MicroTime,
            "quantity" => FieldType::Quantity,
            "strings" => FieldType::Strings,
            "time" => FieldType::Time,
            message => FieldType::Message(message),
        };
        let shows_zero = name.ends_with('!');
        let name = name.trim_end_matches('!');
        Some(Self { number: number.parse().ok()?, name, shows_zero, cardinality, field_type })
    }
}
