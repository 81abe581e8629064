//! Parses the input lines of the `txn` command. Invalid lines are reported with etcd's error
//! messages.
//!
//! ```text
//! comparison   target("key") relation "value"
//! target       ver version | c create | m mod | val value | lease
//! relation     = != < >
//! operation    get, put or del, as on a command line
//! ```

use client::{Compare, Operation, Relation};
use go::{NumberBase, parse_int, unquote};

use crate::commands::kv;
use crate::failure::CliFailure;
use crate::flags::{Flag, FlagError, ParsedArgs};

/// Parses a comparison.
pub(super) fn parse_compare(line: &[u8]) -> Result<Compare, CliFailure> {
    let line_text = String::from_utf8_lossy(line);
    let malformed = |detail: String| {
        CliFailure::invalid_input(format!("malformed comparison: {line_text}{detail}"))
    };
    let Some(paren) = line.iter().position(|byte| *byte == b'(') else {
        return Err(malformed(String::new()));
    };
    let target = String::from_utf8_lossy(&line[..paren]);
    let operands = Operands::scan(&line[paren + 1..]);
    let Operands { key: Some(key), relation: Some(relation), value: Some(value) } = &operands
    else {
        return Err(malformed(format!("; got {target}{operands}")));
    };
    let invalid = || CliFailure::invalid_input(format!("invalid txn compare request: {line_text}"));
    let relation = match &relation[..] {
        b"=" => Relation::Equal,
        b"!=" => Relation::NotEqual,
        b"<" => Relation::Less,
        b">" => Relation::Greater,
        _ => return Err(invalid()),
    };
    let number = |base| {
        let text = String::from_utf8_lossy(value);
        parse_int(&text, base).map_err(|_| invalid())
    };
    let key = key.clone();
    Ok(match &*target {
        "ver" | "version" => Compare::version(key, relation, number(NumberBase::Ten)?),
        "c" | "create" => Compare::create_revision(key, relation, number(NumberBase::Ten)?),
        "m" | "mod" => Compare::mod_revision(key, relation, number(NumberBase::Ten)?),
        "val" | "value" => Compare::value(key, relation, value.clone()),
        "lease" => Compare::lease(key, relation, number(NumberBase::Sixteen)?),
        _ => return Err(malformed(format!(" (unknown target {target})"))),
    })
}

/// The text after the target of a comparison. Fields that could not be parsed are `None`.
#[derive(Default)]
struct Operands {
    key: Option<Vec<u8>>,
    relation: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
}

impl Operands {
    /// Parses `"key") relation "value"`. The relation must have spaces around it. Text after the
    /// value is ignored.
    fn scan(text: &[u8]) -> Self {
        let mut operands = Self::default();
        let Some((key, rest)) = unquote(text.trim_ascii_start()) else { return operands };
        operands.key = Some(key);
        let Some(rest) = rest.strip_prefix(b")") else { return operands };
        let tail = rest.trim_ascii_start();
        if tail.len() == rest.len() || tail.is_empty() {
            return operands;
        }
        let end = tail.iter().position(u8::is_ascii_whitespace).unwrap_or(tail.len());
        operands.relation = Some(tail[..end].to_vec());
        operands.value = unquote(tail[end..].trim_ascii_start()).map(|(value, _)| value);
        operands
    }
}

impl std::fmt::Display for Operands {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = |field: &Option<Vec<u8>>| {
            String::from_utf8_lossy(field.as_deref().unwrap_or_default()).into_owned()
        };
        let quoted = |field: &Option<Vec<u8>>| go::quote(field.as_deref().unwrap_or_default());
        let Self { key, relation, value } = self;
        write!(f, "({}) {} {}", quoted(key), text(relation), quoted(value))
    }
}

/// Parses an operation.
pub(super) fn parse_operation(
    line: &[u8],
    warn: kv::RangeWarning,
) -> Result<Operation, CliFailure> {
    let line_text = String::from_utf8_lossy(line);
    let words = split_words(line)?;
    let [name, rest @ ..] = &words[..] else {
        return Err(CliFailure::invalid_input(format!("invalid txn compare request: {line_text}")));
    };
    if rest.is_empty() {
        return Err(CliFailure::invalid_input(format!("invalid txn compare request: {line_text}")));
    }
    let parse = |flags: &'static [Flag]| {
        ParsedArgs::new(flags).parse(rest).map_err(|error| {
            let reason = match error {
                FlagError::Help => "--help is not supported in a transaction".to_owned(),
                error => error.to_string(),
            };
            CliFailure::invalid_input(format!("invalid txn request: {line_text} ({reason})"))
        })
    };
    match &name[..] {
        // Omit the last flag, `--time`, which a transaction does not support.
        b"get" => Ok(kv::parse_get(&parse(&kv::GET_FLAGS[..kv::GET_FLAGS.len() - 1])?)?.into()),
        // Standard input holds the transaction, so `put` cannot read its value from there.
        b"put" => Ok(kv::parse_put(&parse(&kv::PUT_FLAGS)?, &[])?.into()),
        b"del" => Ok(kv::parse_delete(&parse(&kv::DEL_FLAGS)?, warn)?.into()),
        _ => Err(CliFailure::invalid_input(format!("invalid txn request: {line_text}"))),
    }
}

/// Splits a line into words. Double-quoted words may contain escapes, and single-quoted words are
/// literal. An unclosed quote character is skipped.
pub(crate) fn split_words(line: &[u8]) -> Result<Vec<Vec<u8>>, CliFailure> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let end = match first {
            b'"' => find_closing_quote(rest, b'"', true),
            b'\'' => find_closing_quote(rest, b'\'', false),
            _ => Some(rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len())),
        };
        let Some(end) = end else {
            rest = rest[1..].trim_ascii_start();
            continue;
        };
        let word = &rest[..end];
        words.push(match first {
            b'"' => unquote(word).ok_or_else(|| CliFailure::invalid_input("invalid syntax"))?.0,
            b'\'' => word[1..end - 1].to_vec(),
            _ => word.to_vec(),
        });
        rest = rest[end..].trim_ascii_start();
    }
    Ok(words)
}

/// Returns the position just after the quote that matches the one at the start of `text`.
fn find_closing_quote(text: &[u8], quote: u8, allows_escapes: bool) -> Option<usize> {
    let mut position = 1;
    while let Some(byte) = text.get(position) {
        match byte {
            byte if *byte == quote => return Some(position + 1),
            b'\\' if allows_escapes => position += 2,
            _ => position += 1,
        }
    }
    None
}
