//! The JSON Lines format of `etcdctl export` and `import`, with one JSON object per key. Every line
//! is self-contained, so files can be filtered, split and concatenated.

use std::io::{BufRead, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::error::{LineError, LineProblem};
use super::json::{Cell, escape, json_line};
use super::kubernetes;

/// etcd's maximum lease TTL.
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

/// The worst-case expansion of one byte by JSON escaping, as in `\u0000`.
const ESCAPE_EXPANSION_MAX: usize = 6;
/// The allowance in a line for all fields other than the key and the value.
const FIELDS_BYTES_MAX: usize = 8 << 10;
/// The maximum number of characters of a parser error to display. The error can quote a whole
/// value.
const MESSAGE_CHARS_MAX: usize = 200;

/// One line of an export: a key with its value and lease.
#[derive(Debug)]
pub struct ExportRecord {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) lease: Option<ExportedLease>,
    /// For a Kubernetes object, the revision of the export, which its watchers may have seen.
    pub(super) revision: Option<i64>,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct ExportedLease {
    pub(super) id: i64,
    /// The granted TTL, or 0 if the lease had already expired at export time.
    pub(super) ttl_s: i64,
}

/// Reads records. Empty lines, byte order marks and carriage returns are skipped.
pub(super) struct RecordReader<R> {
    input: R,
    record_bytes_max: usize,
    /// The number of the line that was read last. `line_bytes` holds its contents.
    pub(super) line_number: u64,
    pub(super) line_bytes: Vec<u8>,
}

/// The fields of one line. Unknown fields are rejected, because a misspelled `lease` would make a
/// key permanent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    lease: Option<String>,
    ttl: Option<Value>,
    revision: Option<Value>,
    #[serde(rename = "object")]
    _object: Option<IgnoredAny>,
}

/// Why a line of an import file is not a record.
#[derive(Debug, thiserror::Error)]
enum RecordSyntaxError {
    #[error("not text in UTF-8; convert the file, for example with iconv")]
    NotUtf8,
    #[error("expected one JSON object on each line")]
    NotAnObject,
    #[error("lines must end with LF or CRLF, not with CR")]
    CarriageReturn,
    #[error("{}", describe_parse_error(.0))]
    Json(serde_json::Error),
    #[error("the key is empty")]
    EmptyKey,
    #[error("`lease` must be a hexadecimal ID other than 0")]
    InvalidLease,
    #[error("`ttl` must be an integer from 0 to {LEASE_TTL_MAX_S}")]
    InvalidTtl,
    #[error("`revision` must be a positive integer")]
    InvalidRevision,
    #[error("`lease` needs a `ttl`")]
    LeaseWithoutTtl,
    #[error("`ttl` needs a `lease`")]
    TtlWithoutLease,
    #[error("`{name}_base64`: {why}")]
    Base64 { name: &'static str, why: base64::DecodeError },
    #[error("expected exactly one of `{name}` and `{name}_base64`")]
    NotExactlyOne { name: &'static str },
}

impl ExportRecord {
    /// Formats the record as a JSON object, followed by a newline.
    pub fn to_line(&self) -> String {
        let object = kubernetes::describe_object(&self.value);
        // The ID is a string, because many JSON parsers round 64-bit integers.
        let lease = self.lease.map(|lease| format!("{:016x}", lease.id));
        let ttl = self.lease.map(|lease| lease.ttl_s.unsigned_abs());
        json_line([
            ("key", Cell::Bytes(&self.key)),
            ("object", object.as_deref().map_or(Cell::Absent, Cell::Text)),
            ("value", Cell::Bytes(&self.value)),
            ("lease", lease.as_deref().map_or(Cell::Absent, Cell::Text)),
            ("ttl", ttl.map_or(Cell::Absent, Cell::Number)),
            ("revision", self.revision.map(i64::unsigned_abs).map_or(Cell::Absent, Cell::Number)),
        ]) + "\n"
    }

    pub(super) fn size(&self) -> usize {
        self.key.len() + self.value.len()
    }

    fn parse(line: &[u8]) -> Result<Self, RecordSyntaxError> {
        if line.contains(&0) || str::from_utf8(line).is_err() {
            return Err(RecordSyntaxError::NotUtf8);
        }
        if !line.trim_ascii_start().starts_with(b"{") {
            return Err(RecordSyntaxError::NotAnObject);
        }
        if line.contains(&b'\r') {
            return Err(RecordSyntaxError::CarriageReturn);
        }
        let fields: JsonRecord = serde_json::from_slice(line).map_err(RecordSyntaxError::Json)?;
        let key = decode_field("key", fields.key, fields.key_base64)?;
        if key.is_empty() {
            return Err(RecordSyntaxError::EmptyKey);
        }
        let lease = match (fields.lease, fields.ttl.as_ref().map(parse_integer)) {
            (None, None) => None,
            (Some(id), Some(Some(ttl_s @ 0..=LEASE_TTL_MAX_S))) => {
                match u64::from_str_radix(&id, 16) {
                    Ok(id @ 1..) => Some(ExportedLease { id: id.cast_signed(), ttl_s }),
                    _ => return Err(RecordSyntaxError::InvalidLease),
                }
            }
            (Some(_), Some(_)) => {
                return Err(RecordSyntaxError::InvalidTtl);
            }
            (Some(_), None) => return Err(RecordSyntaxError::LeaseWithoutTtl),
            (None, Some(_)) => return Err(RecordSyntaxError::TtlWithoutLease),
        };
        let revision = match fields.revision.as_ref().map(parse_integer) {
            None => None,
            Some(revision @ Some(1..)) => revision,
            Some(_) => return Err(RecordSyntaxError::InvalidRevision),
        };
        let value = decode_field("value", fields.value, fields.value_base64)?;
        Ok(Self { key, value, lease, revision })
    }
}

impl<R: BufRead> RecordReader<R> {
    pub(super) fn new(input: R, record_bytes_max: usize) -> Self {
        Self { input, record_bytes_max, line_number: 0, line_bytes: Vec::new() }
    }

    /// Returns the next record, or `None` at the end of the input. The inner error is for an
    /// invalid line that can be skipped. After the outer error, reading cannot continue.
    pub(super) fn next(&mut self) -> Result<Option<Result<ExportRecord, LineError>>, LineError> {
        let record_bytes_max = self.record_bytes_max;
        let line_bytes_max =
            record_bytes_max.saturating_mul(ESCAPE_EXPANSION_MAX).saturating_add(FIELDS_BYTES_MAX);
        loop {
            self.line_bytes.clear();
            self.line_number += 1;
            let number = self.line_number;
            let invalid = |problem| LineError { number, problem };
            match (&mut self.input)
                .take(line_bytes_max as u64)
                .read_until(b'\n', &mut self.line_bytes)
            {
                Ok(0) => return Ok(None),
                Ok(bytes) if bytes < line_bytes_max => {}
                Ok(_) => return Err(invalid(LineProblem::TooLarge(record_bytes_max))),
                Err(error) => return Err(invalid(LineProblem::Unreadable(error))),
            }
            // Concatenated files can have a byte order mark on any line.
            let line =
                self.line_bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.line_bytes);
            if !line.trim_ascii_end().is_empty() {
                return Ok(Some(match ExportRecord::parse(line.trim_ascii_end()) {
                    Ok(record) if record.size() > record_bytes_max => {
                        Err(invalid(LineProblem::TooLarge(record_bytes_max)))
                    }
                    outcome => outcome.map_err(|syntax_error| {
                        invalid(LineProblem::Malformed(syntax_error.to_string()))
                    }),
                }));
            }
        }
    }
}

/// Parses an integer leniently. The JSON gateway quotes numbers, and tools for tabular data write
/// `60.0` in a column that has missing values.
fn parse_integer(value: &Value) -> Option<i64> {
    if let Some(exact) = value.as_i64() {
        return Some(exact);
    }
    let number = value.as_str().map_or(value.as_f64(), |quoted| quoted.parse().ok())?;
    (number.fract() == 0.0).then_some(number as i64)
}

fn decode_field(
    name: &'static str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Bytes, RecordSyntaxError> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        // Tools such as `base64` insert line breaks.
        (None, Some(base64)) => STANDARD
            .decode(base64.replace(['\r', '\n'], ""))
            .map(Bytes::from)
            .map_err(|why| RecordSyntaxError::Base64 { name, why }),
        _ => Err(RecordSyntaxError::NotExactlyOne { name }),
    }
}

/// Formats a parser error without its line number, because the parser sees only one line at a time.
fn describe_parse_error(error: &serde_json::Error) -> String {
    if error.is_eof() {
        return "the JSON object does not end on this line".to_owned();
    }
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message);
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    format!("column {}: {}", error.column(), escape(message.replace('"', "`").as_bytes()))
}
