//! Writes the process log in etcd's format.
//!
//! Other crates log through `tracing`, with etcd's messages and field names. This module writes
//! each event as one line: time, level, source location, message and fields.

pub(crate) mod audit;
mod error;
mod journal;
mod rotation;

use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::panic::Location;
use std::path::Path;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

use self::error::LogOutputError;
use self::journal::SystemdJournal;
use self::rotation::RotatingFile;
use config::{LogConfig, LogFormat, LogLevel, LogOutput, Rotation};

/// The name of a special field whose value is a non-empty JSON object. The object's fields are
/// flattened into the log line. This is needed because a `tracing` event can have at most 32
/// fields, and some of etcd's log lines have more.
pub(crate) const FLATTENED_FIELD: &str = "fields";

/// A `tracing` subscriber that writes each event as one line. It ignores spans.
pub(crate) struct Logger {
    level: LogLevel,
    format: LogFormat,
    outputs: Mutex<Vec<LogSink>>,
}

enum LogSink {
    File(File),
    Journal(SystemdJournal),
    Rotated(RotatingFile),
    Stderr,
    Stdout,
}

impl Logger {
    /// Opens the configured outputs. Error messages match etcd's.
    pub(crate) fn open(config: &LogConfig) -> Result<Self, LogOutputError> {
        let open =
            |output| LogSink::open(output, config.rotation.as_ref(), &mut OpenOptions::new());
        let outputs = config.outputs.iter().map(open).collect::<Result<_, _>>()?;
        Ok(Self { level: config.level, format: config.format, outputs: Mutex::new(outputs) })
    }

    /// Writes one line. Errors are ignored, because a member must not stop if its log cannot be
    /// written.
    fn write(&self, line: &LogLine<'_>) {
        let text = match self.format {
            LogFormat::Console => line.to_console(),
            LogFormat::Json => line.to_json(),
        };
        for output in &mut *self.outputs.lock() {
            // Fall back to standard error if the systemd journal is unavailable.
            if output.write(line.level, line.caller, text.as_bytes()).is_err()
                && matches!(output, LogSink::Journal(_))
            {
                drop(io::stderr().write_all(text.as_bytes()));
            }
        }
    }
}

impl LogSink {
    /// Opens one output. `options` apply only to a file that is not rotated.
    fn open(
        output: &LogOutput,
        rotation: Option<&Rotation>,
        options: &mut OpenOptions,
    ) -> Result<Self, LogOutputError> {
        let path = match output {
            LogOutput::Journal => {
                return SystemdJournal::open(Path::new(journal::SOCKET)).map(Self::Journal);
            }
            LogOutput::Stderr => return Ok(Self::Stderr),
            LogOutput::Stdout => return Ok(Self::Stdout),
            LogOutput::File(path) => path,
        };
        let output = match rotation {
            Some(rotation_config) => RotatingFile::open(path, rotation_config).map(Self::Rotated),
            None => options.create(true).append(true).open(path).map(Self::File),
        };
        output.map_err(|error| {
            let path = path.display().to_string();
            let error = go::os_error_message(&error);
            LogOutputError::File { path, error }
        })
    }

    fn write(&mut self, level: LogLevel, caller: &str, text: &[u8]) -> io::Result<()> {
        match self {
            Self::File(file) => file.write_all(text),
            Self::Journal(journal) => journal.send(level, caller, &String::from_utf8_lossy(text)),
            Self::Rotated(file) => file.write(text),
            Self::Stderr => io::stderr().write_all(text),
            Self::Stdout => io::stdout().write_all(text),
        }
    }
}

impl Subscriber for Logger {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.enabled(metadata) { Interest::always() } else { Interest::never() }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && level_of(metadata) >= self.level
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        // All spans share one ID, because the logger ignores them. A span ID must not be 0.
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let caller = caller(metadata.file().unwrap_or("unknown"), metadata.line().unwrap_or(0));
        let mut line = LogLine::new(level_of(metadata), &caller);
        event.record(&mut line);
        self.write(&line);
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// The directory of etcdd's crates, as it appears in `file!()`. The path is relative when this
/// workspace is built, and absolute when another workspace depends on these crates.
const CRATES_DIR: &str = file!().split_at(file!().len() - "server/member/src/log.rs".len()).0;

/// Returns whether a source file belongs to etcdd or to an application that embeds it, rather than
/// to a third-party library. An application's paths are relative to its workspace, while library
/// paths are absolute.
fn is_first_party(file: &str) -> bool {
    file.starts_with(CRATES_DIR) || Path::new(file).is_relative()
}

/// Maps an event to a log level. Info events from third-party libraries are demoted to `Debug`,
/// because they only help with debugging.
fn level_of(metadata: &Metadata<'_>) -> LogLevel {
    let is_first_party = metadata.file().is_some_and(is_first_party);
    match *metadata.level() {
        Level::ERROR => LogLevel::Error,
        Level::WARN => LogLevel::Warn,
        Level::INFO if is_first_party => LogLevel::Info,
        _ => LogLevel::Debug,
    }
}

/// Formats a source location as `crate/file.rs:line` for a file in a crate's `src`, and otherwise
/// as `file.rs:line`.
fn caller(file: &str, line: u32) -> String {
    let segments: Vec<&str> = file.split('/').collect();
    let name = segments.last().unwrap_or(&file);
    let src_index = segments.iter().rposition(|name| *name == "src").filter(|at| *at > 0);
    match src_index {
        Some(src) => format!("{}/{name}:{line}", segments[src - 1]),
        None => format!("{name}:{line}"),
    }
}

/// A log line that is being built.
struct LogLine<'a> {
    level: LogLevel,
    time: String,
    caller: &'a str,
    message: String,
    /// The fields as JSON `"name":value` pairs, each preceded by a comma.
    fields: String,
}

impl<'a> LogLine<'a> {
    fn new(level: LogLevel, caller: &'a str) -> Self {
        let time = go::log_time(Timestamp::now(), 6);
        Self { level, time, caller, message: String::new(), fields: String::new() }
    }

    fn to_json(&self) -> String {
        format!(
            "{{\"level\":\"{}\",\"ts\":\"{}\",\"caller\":{},\"msg\":{}{}}}\n",
            self.level.as_str(),
            self.time,
            json_string(self.caller),
            json_string(&self.message),
            self.fields
        )
    }

    fn to_console(&self) -> String {
        let level = self.level.as_str();
        let message = &self.message;
        let mut text = format!("{}\t{level}\t{}\t{message}", self.time, self.caller);
        if let Some(fields) = self.fields.strip_prefix(',') {
            text.push_str("\t{");
            text.push_str(fields);
            text.push('}');
        }
        text.push('\n');
        text
    }

    fn add_field(&mut self, name: &str, value: &str) {
        self.fields.push(',');
        self.fields.push_str(&json_string(name));
        self.fields.push(':');
        self.fields.push_str(value);
    }
}

impl Visit for LogLine<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            write!(self.message, "{value:?}").expect("writing to a string cannot fail");
            return;
        }
        let text = format!("{value:?}");
        if field.name() == FLATTENED_FIELD
            && let Some(fields) = text.strip_prefix('{').and_then(|text| text.strip_suffix('}'))
        {
            self.fields.push(',');
            self.fields.push_str(fields);
            return;
        }
        // The `Debug` output of a list of strings or numbers is valid JSON, so it needs no quoting.
        let is_list = text.starts_with('[') && serde_json::from_str::<Value>(&text).is_ok();
        let value = if is_list { text } else { json_string(&text) };
        self.add_field(field.name(), &value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else {
            self.add_field(field.name(), &json_string(value));
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add_field(field.name(), &value.to_string());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add_field(field.name(), &value.to_string());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add_field(field.name(), &value.to_string());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add_field(field.name(), &Value::from(value).to_string());
    }
}

fn json_string(text: &str) -> String {
    Value::from(text).to_string()
}

/// Logs why the process exits, regardless of the configured level. The line has the caller's source
/// location.
#[track_caller]
pub(crate) fn log_exit(log: &Logger, level: LogLevel, message: &str, (name, value): (&str, &str)) {
    let location = Location::caller();
    let caller = caller(location.file(), location.line());
    let mut line = LogLine::new(level, &caller);
    message.clone_into(&mut line.message);
    line.add_field(name, &json_string(value));
    log.write(&line);
}

#[cfg(test)]
mod tests;
