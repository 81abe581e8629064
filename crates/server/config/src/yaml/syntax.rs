//! Reads the syntax of YAML.
//!
//! etcd's parser and `libyaml-safer` are ports of the same library, so they accept the same files,
//! including some that the standard forbids. They reject some valid YAML 1.2, such as a line with
//! only a tab. `saphyr-parser` reads those files.

use std::panic::catch_unwind;

use libyaml_safer::{ErrorKind, EventData, ScalarStyle};
use saphyr_parser::Event as Standard;

use super::error::YamlError;

/// A step through a document.
pub(super) enum Event {
    /// The value that has the anchor with this name.
    Alias(String),
    /// The end of the innermost list or map.
    End,
    List,
    Map,
    Scalar(String, Form),
}

/// What a scalar can mean.
pub(super) enum Form {
    /// It is what it looks like, for example a number.
    Plain,
    Text,
}

/// Events, each with the name of its anchor and its line.
type Events = Vec<(Event, Option<String>, u64)>;

/// The events of the first document. The error has the words of etcd's parser.
pub(super) fn events(text: &str) -> Result<Events, YamlError> {
    // `libyaml-safer` panics at some malformed tags.
    let read = catch_unwind(|| as_etcd(text));
    let read = read.unwrap_or(Err(YamlError::ParserPanicked));
    read.or_else(|error| as_standard(text).ok_or(error))
}

fn as_etcd(text: &str) -> Result<Events, YamlError> {
    // The library cannot read a block of text whose last line has no end.
    let ended = if text.ends_with('\n') { text.to_owned() } else { format!("{text}\n") };
    let mut parser = libyaml_safer::Parser::new();
    parser.set_input(ended.as_bytes());
    let mut events = Vec::new();
    loop {
        let read = parser.parse().map_err(|error| in_words(&error))?;
        let (event, anchor) = match read.data {
            EventData::StreamStart { .. } | EventData::DocumentStart { .. } => continue,
            EventData::StreamEnd | EventData::DocumentEnd { .. } => return Ok(events),
            EventData::Alias { anchor } => (Event::Alias(anchor), None),
            EventData::SequenceStart { anchor, .. } => (Event::List, anchor),
            EventData::MappingStart { anchor, .. } => (Event::Map, anchor),
            EventData::SequenceEnd | EventData::MappingEnd => (Event::End, None),
            EventData::Scalar { anchor, tag, mut value, style, .. } => {
                let has_added_end = read.end_mark.index > text.len() as u64
                    && !text.trim_end_matches(' ').ends_with('\n');
                if has_added_end && value.ends_with('\n') {
                    value.pop();
                }
                let written = if style == ScalarStyle::Plain { Form::Plain } else { Form::Text };
                let tag = tag.as_deref().and_then(|tag| tag.rsplit(':').next());
                (Event::Scalar(value, tagged(written, tag)), anchor)
            }
        };
        events.push((event, anchor, read.start_mark.line + 1));
    }
}

/// Go counts lines from 0, and corrects that only for errors of the scanner.
fn in_words(error: &libyaml_safer::Error) -> YamlError {
    let line = error.problem_mark().map_or(0, |mark| mark.line);
    let line = line + u64::from(line == 0 || error.kind() == ErrorKind::Scanner);
    YamlError::Syntax { line, problem: error.problem() }
}

fn as_standard(text: &str) -> Option<Events> {
    let mut events = Vec::new();
    for read in saphyr_parser::Parser::new_from_str(text) {
        let (event, span) = read.ok()?;
        // This parser numbers the anchors from 1.
        let (event, anchor) = match event {
            Standard::DocumentEnd => break,
            Standard::Alias(anchor) => (Event::Alias(anchor.to_string()), 0),
            Standard::SequenceStart(anchor, _) => (Event::List, anchor),
            Standard::MappingStart(anchor, _) => (Event::Map, anchor),
            Standard::SequenceEnd | Standard::MappingEnd => (Event::End, 0),
            Standard::Scalar(value, style, anchor, tag) => {
                let is_plain = style == saphyr_parser::ScalarStyle::Plain;
                let written = if is_plain { Form::Plain } else { Form::Text };
                let form = tagged(written, tag.as_ref().map(|tag| tag.suffix.as_str()));
                (Event::Scalar(value.into_owned(), form), anchor)
            }
            _ => continue,
        };
        events.push((event, (anchor != 0).then(|| anchor.to_string()), span.start.line() as u64));
    }
    Some(events)
}

/// The tag `!!str` makes a plain word text, and other tags make a quoted word what it looks like.
fn tagged(written: Form, tag: Option<&str>) -> Form {
    match tag {
        None => written,
        Some("str") => Form::Text,
        Some(_) => Form::Plain,
    }
}
