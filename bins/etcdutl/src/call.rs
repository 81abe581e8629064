//! What all commands do with their flags: required values, output formats, and waiting for a lock.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use cmdline::failure::{Exit, Failure};
use cmdline::flags::Parsed;
use datadir::{Error, Progress, restore_ownership, throttled};
use serde_json::Value;

/// How long to wait before trying again to lock a data directory that is in use. There is no event
/// for the release of the lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The format in which a result is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Fields,
    Json,
    Simple,
    Table,
}

impl Format {
    pub(crate) fn of(call: &Parsed) -> Result<Self, Failure> {
        match call.string("write-out") {
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "simple" => Ok(Self::Simple),
            "table" => Ok(Self::Table),
            "protobuf" => Err(Failure::feature("protobuf not supported as output format")),
            _ => Err(Failure::feature("unsupported output format")),
        }
    }
}

/// The value of a flag, unless it is empty.
pub(crate) fn given<'a>(call: &'a Parsed, name: &str) -> Option<&'a str> {
    Some(call.string(name)).filter(|text| !text.is_empty())
}

/// Fails unless all these flags have a value.
pub(crate) fn require(call: &Parsed, names: &[&str]) -> Result<(), Failure> {
    let missing = names.iter().filter(|name| given(call, name).is_none());
    let missing: Vec<String> = missing.map(|name| format!("{name:?}")).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(Failure::new(Exit::Error, format!("required flag(s) {} not set", missing.join(", "))))
}

/// Repeats an attempt while its directory is in use, until `--timeout`. Its files keep their owner.
pub(crate) fn when_unused<T>(
    call: &Parsed,
    mut attempt: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let (timeout, begin) = (call.duration("timeout"), Instant::now());
    loop {
        match attempt() {
            Err(Error::InUse(_)) if timeout.is_zero() || begin.elapsed() < timeout => {
                thread::sleep(RETRY_INTERVAL);
            }
            Err(error @ Error::InUse(_)) => return Err(error),
            result => {
                let path = |flag| call.has(flag).then(|| given(call, flag))?.map(Path::new);
                let returned = path("data-dir")
                    .map_or(Ok(()), |root| restore_ownership(root, path("wal-dir")));
                return result.and_then(|value| returned.map(|()| value));
            }
        }
    }
}

/// Prints reports of progress to standard error.
pub(crate) fn progress() -> impl FnMut(Progress) {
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
