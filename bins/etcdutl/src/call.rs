//! What all commands do with their flags: required values, output formats, and waiting for a lock.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use cmdline::failure::{CliFailure, ExitKind};
use cmdline::flags::ParsedArgs;
use datadir::{Error, Progress, restore_ownership, throttled};
use serde_json::Value;

/// How long to wait before trying again to lock a data directory that is in use. There is no event
/// for the release of the lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The format in which a result is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultFormat {
    Fields,
    Json,
    Simple,
    Table,
}

impl ResultFormat {
    pub(crate) fn from_flags(call: &ParsedArgs) -> Result<Self, CliFailure> {
        match call.string("write-out") {
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "simple" => Ok(Self::Simple),
            "table" => Ok(Self::Table),
            "protobuf" => Err(CliFailure::bad_feature("protobuf not supported as output format")),
            _ => Err(CliFailure::bad_feature("unsupported output format")),
        }
    }
}

/// The value of a flag, unless it is empty.
pub(crate) fn non_empty<'a>(call: &'a ParsedArgs, name: &str) -> Option<&'a str> {
    Some(call.string(name)).filter(|text| !text.is_empty())
}

/// Fails unless all these flags have a value.
pub(crate) fn require(call: &ParsedArgs, names: &[&str]) -> Result<(), CliFailure> {
    let missing = names.iter().filter(|name| non_empty(call, name).is_none());
    let missing: Vec<String> = missing.map(|name| format!("{name:?}")).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(CliFailure::new(
        ExitKind::Error,
        format!("required flag(s) {} not set", missing.join(", ")),
    ))
}

/// Repeats an attempt while its directory is in use, until `--timeout`. Its files keep their owner.
pub(crate) fn retry_while_locked<T>(
    call: &ParsedArgs,
    mut attempt: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let (timeout, started) = (call.duration("timeout"), Instant::now());
    loop {
        match attempt() {
            Err(Error::InUse(_)) if timeout.is_zero() || started.elapsed() < timeout => {
                thread::sleep(RETRY_INTERVAL);
            }
            Err(error @ Error::InUse(_)) => return Err(error),
            result => {
                let path = |flag| call.has(flag).then(|| non_empty(call, flag))?.map(Path::new);
                let chowned = path("data-dir")
                    .map_or(Ok(()), |root| restore_ownership(root, path("wal-dir")));
                return result.and_then(|value| chowned.map(|()| value));
            }
        }
    }
}

/// Prints reports of progress to standard error.
pub(crate) fn progress_printer() -> impl FnMut(Progress) {
    throttled(|progress| eprintln!("{progress}"))
}

/// Prints a log line to standard error, in the form of etcd's `etcdutl`.
#[track_caller]
pub(crate) fn log(message: &str, fields: &[(&str, &str)]) {
    let fields: Vec<_> = fields.iter().map(|(name, text)| (*name, Value::from(*text))).collect();
    log_values(message, &fields);
}

/// The same with fields of any type.
#[track_caller]
pub(crate) fn log_values(message: &str, fields: &[(&str, Value)]) {
    let field = |(name, value): &(&str, Value)| format!("\"{name}\": {value}");
    let fields = fields.iter().map(field).collect::<Vec<_>>().join(", ");
    let (now, caller) = (go::log_time(jiff::Timestamp::now(), 0), std::panic::Location::caller());
    eprintln!("{now}\tinfo\t{}:{}\t{message}\t{{{fields}}}", caller.file(), caller.line());
}
