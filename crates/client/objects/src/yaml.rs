//! Writes a tree as YAML, with sorted keys and the indentation of `kubectl`.

use std::collections::BTreeMap;

/// YAML limits an implicit key to 1024 characters. Keys longer than this constant are written as
/// explicit keys, with `?`.
const KEY_BYTES_MAX: usize = 1000;

/// The words that YAML 1.1 or 1.2 does not parse as strings, in lower case.
const RESERVED: [&str; 12] =
    ["<<", "=", "false", "n", "no", "null", "off", "on", "true", "y", "yes", "~"];

/// Formats a string as a single-line YAML scalar, for a key or value in block context. The string
/// is quoted if a YAML 1.1 or 1.2 parser could read it as another type. Control characters are
/// escaped.
#[must_use]
pub fn scalar(text: &str) -> String {
    if can_be_unquoted(text) {
        return text.to_owned();
    }
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted += "\\n",
            '\r' => quoted += "\\r",
            '\t' => quoted += "\\t",
            _ if needs_escape(character) => quoted += &format!("\\u{:04X}", u32::from(character)),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

/// A value in a document.
pub(crate) enum YamlNode {
    List(Vec<YamlNode>),
    /// A number, a boolean, null or `!!binary` data, which is written verbatim.
    Literal(String),
    Map(BTreeMap<String, YamlNode>),
    Text(String),
}

/// Renders a non-empty map as a YAML document.
pub(crate) fn render_document(map: &BTreeMap<String, YamlNode>) -> String {
    let mut out = String::new();
    write_map(&mut out, map, 0);
    out
}

/// Returns whether YAML forbids the character, or it changes how a terminal displays other text.
pub(crate) fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}')
        || matches!(character, '\u{2066}'..='\u{2069}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

fn can_be_unquoted(text: &str) -> bool {
    let is_syntax = text.starts_with(|first: char| "?:,[]{}#&*!|>'\"%@`".contains(first))
        || ["- ", "---", "..."].iter().any(|start| text.starts_with(start))
        || text.contains(": ")
        || text.contains(" #")
        || text.ends_with(':');
    let would_be_altered = text.trim().len() < text.len() || text.contains(needs_escape);
    let is_reserved = RESERVED.iter().any(|word| text.eq_ignore_ascii_case(word));
    !(is_syntax || would_be_altered || is_reserved || may_be_number(text) || may_be_date(text))
}

/// Returns whether a parser could read `text` as a number. Also true for the empty string and a
/// lone sign, which need quotes too.
fn may_be_number(text: &str) -> bool {
    // Go's parser ignores underscores anywhere in a number.
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text).replace('_', "").to_lowercase();
    let is_decimal =
        digits.chars().all(|character| character.is_ascii_digit() || ".:e+-".contains(character))
            && digits.matches('.').count() <= 1
            && !digits.starts_with('e');
    is_decimal || ["0b", "0o", "0x", ".inf", ".nan"].iter().any(|start| digits.starts_with(start))
}

fn may_be_date(text: &str) -> bool {
    let mut components = text.split('-');
    let mut is_number = |digits_max: usize| {
        components.next().is_some_and(|component| {
            component.len() <= digits_max && component.parse::<u16>().is_ok()
        })
    };
    is_number(4) && is_number(2)
}

/// Returns whether `text` has several lines and a literal block (`|`) can represent it exactly.
fn fits_literal_block(text: &str) -> bool {
    let is_representable = |line: &str| !line.contains(needs_escape) && !line.ends_with(' ');
    text.contains('\n')
        && !text.starts_with([' ', '\n'])
        && !text.ends_with("\n\n")
        && text.split('\n').all(is_representable)
}

/// Writes the entries of a map. The first line is already indented.
fn write_map(out: &mut String, map: &BTreeMap<String, YamlNode>, indent: usize) {
    let margin = " ".repeat(indent);
    for (index, (key, value)) in map.iter().enumerate() {
        if index > 0 {
            out.push_str(&margin);
        }
        let key = scalar(key);
        if key.len() > KEY_BYTES_MAX {
            out.push_str(&format!("? {key}\n{margin}"));
        } else {
            out.push_str(&key);
        }
        let child_indent = match value {
            YamlNode::List(list) if !list.is_empty() => {
                out.push_str(&format!(":\n{margin}"));
                indent
            }
            YamlNode::Map(map) if !map.is_empty() => {
                out.push_str(&format!(":\n{margin}  "));
                indent + 2
            }
            _ => {
                out.push_str(": ");
                indent + 2
            }
        };
        write_node(out, value, child_indent);
    }
}

/// Writes a value and a final newline. The caller has already written the start of the first line.
fn write_node(out: &mut String, node: &YamlNode, indent: usize) {
    match node {
        YamlNode::List(list) if list.is_empty() => out.push_str("[]\n"),
        YamlNode::List(list) => {
            for (index, item) in list.iter().enumerate() {
                out.push_str(&" ".repeat(if index > 0 { indent } else { 0 }));
                out.push_str("- ");
                write_node(out, item, indent + 2);
            }
        }
        YamlNode::Literal(literal) => out.extend([literal.as_str(), "\n"]),
        YamlNode::Map(map) if map.is_empty() => out.push_str("{}\n"),
        YamlNode::Map(map) => write_map(out, map, indent),
        YamlNode::Text(text) if fits_literal_block(text) => {
            out.push_str(if text.ends_with('\n') { "|\n" } else { "|-\n" });
            for line in text.lines() {
                out.push_str(&" ".repeat(if line.is_empty() { 0 } else { indent }));
                out.extend([line, "\n"]);
            }
        }
        YamlNode::Text(text) => out.extend([scalar(text).as_str(), "\n"]),
    }
}
