//! Turns YAML text into a flat list of parser events.
//!
//! etcd's parser and `libyaml-safer` are both ports of libyaml, so they accept the same files,
//! including some that the standard forbids. They reject some valid YAML 1.2, such as a line with
//! only a tab. `saphyr-parser` is the fallback for those files.

use std::panic::catch_unwind;

use libyaml_safer::{ErrorKind, EventData, ScalarStyle};
use saphyr_parser::Event as SaphyrEvent;

use super::error::YamlError;

/// A parser event. `List` and `Map` open a collection, and `End` closes it.
pub(super) enum YamlEvent {
    /// A reference to the value with this anchor.
    Alias(String),
    /// The end of the innermost list or map.
    End,
    List,
    Map,
    Scalar(String, ScalarForm),
}

/// Whether a scalar is always a string (`Text`), or has its type inferred (`Plain`).
pub(super) enum ScalarForm {
    /// The type is inferred from the text, for example as a number or a boolean.
    Plain,
    Text,
}

/// A list of events, each with its anchor name and line number.
type YamlEvents = Vec<(YamlEvent, Option<String>, u64)>;

/// Returns the events of the first document. The error messages match those of etcd's parser.
pub(super) fn events(text: &str) -> Result<YamlEvents, YamlError> {
    // `libyaml-safer` panics on some malformed tags.
    let parsed = catch_unwind(|| parse_with_libyaml(text));
    let parsed = parsed.unwrap_or(Err(YamlError::ParserPanicked));
    parsed.or_else(|error| parse_yaml_1_2(text).ok_or(error))
}

fn parse_with_libyaml(text: &str) -> Result<YamlEvents, YamlError> {
    // `libyaml-safer` cannot parse a block scalar whose last line lacks a newline. Add one here,
    // and remove it from the scalar below.
    let terminated = if text.ends_with('\n') { text.to_owned() } else { format!("{text}\n") };
    let mut parser = libyaml_safer::Parser::new();
    parser.set_input(terminated.as_bytes());
    let mut events = Vec::new();
    loop {
        let parsed = parser.parse().map_err(|error| format_error(&error))?;
        let (event, anchor) = match parsed.data {
            EventData::StreamStart { .. } | EventData::DocumentStart { .. } => continue,
            EventData::StreamEnd | EventData::DocumentEnd { .. } => return Ok(events),
            EventData::Alias { anchor } => (YamlEvent::Alias(anchor), None),
            EventData::SequenceStart { anchor, .. } => (YamlEvent::List, anchor),
            EventData::MappingStart { anchor, .. } => (YamlEvent::Map, anchor),
            EventData::SequenceEnd | EventData::MappingEnd => (YamlEvent::End, None),
            EventData::Scalar { anchor, tag, mut value, style, .. } => {
                let includes_added_newline = parsed.end_mark.index > text.len() as u64
                    && !text.trim_end_matches(' ').ends_with('\n');
                if includes_added_newline && value.ends_with('\n') {
                    value.pop();
                }
                let form_from_style =
                    if style == ScalarStyle::Plain { ScalarForm::Plain } else { ScalarForm::Text };
                let tag = tag.as_deref().and_then(|tag| tag.rsplit(':').next());
                (YamlEvent::Scalar(value, apply_tag(form_from_style, tag)), anchor)
            }
        };
        events.push((event, anchor, parsed.start_mark.line + 1));
    }
}

/// Converts an error, with the line number that etcd's Go parser would report. That parser counts
/// lines from 0, and adds 1 only for scanner errors.
fn format_error(error: &libyaml_safer::Error) -> YamlError {
    let line = error.problem_mark().map_or(0, |mark| mark.line);
    let line = line + u64::from(line == 0 || error.kind() == ErrorKind::Scanner);
    YamlError::Syntax { line, problem: error.problem() }
}

fn parse_yaml_1_2(text: &str) -> Option<YamlEvents> {
    let mut events = Vec::new();
    for parsed in saphyr_parser::Parser::new_from_str(text) {
        let (event, span) = parsed.ok()?;
        // This parser numbers the anchors from 1, and 0 means no anchor.
        let (event, anchor) = match event {
            SaphyrEvent::DocumentEnd => break,
            SaphyrEvent::Alias(anchor) => (YamlEvent::Alias(anchor.to_string()), 0),
            SaphyrEvent::SequenceStart(anchor, _) => (YamlEvent::List, anchor),
            SaphyrEvent::MappingStart(anchor, _) => (YamlEvent::Map, anchor),
            SaphyrEvent::SequenceEnd | SaphyrEvent::MappingEnd => (YamlEvent::End, 0),
            SaphyrEvent::Scalar(value, style, anchor, tag) => {
                let is_plain = style == saphyr_parser::ScalarStyle::Plain;
                let form_from_style = if is_plain { ScalarForm::Plain } else { ScalarForm::Text };
                let form = apply_tag(form_from_style, tag.as_ref().map(|tag| tag.suffix.as_str()));
                (YamlEvent::Scalar(value.into_owned(), form), anchor)
            }
            _ => continue,
        };
        events.push((event, (anchor != 0).then(|| anchor.to_string()), span.start.line() as u64));
    }
    Some(events)
}

/// Applies an explicit tag. `!!str` makes any scalar a string. With any other tag, the type is
/// inferred from the text, even if the scalar is quoted.
fn apply_tag(form_from_style: ScalarForm, tag: Option<&str>) -> ScalarForm {
    match tag {
        None => form_from_style,
        Some("str") => ScalarForm::Text,
        Some(_) => ScalarForm::Plain,
    }
}
