//! Helpers that all commands share: required flags, output formats, logging, and waiting for the
//! lock on a data directory.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use cmdline::failure::{CliFailure, ExitKind};
use cmdline::flags::ParsedArgs;
use datadir::{Error, Progress, restore_ownership, throttled};
use serde_json::Value;

/// The interval between attempts to lock a data directory that is in use. Polling is necessary
/// because there is no notification when the lock is released.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The output format that `--write-out` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultFormat {
    Fields,
    Json,
    Simple,
    Table,
}

impl ResultFormat {
    pub(crate) fn from_flags(args: &ParsedArgs) -> Result<Self, CliFailure> {
        match args.string("write-out") {
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "simple" => Ok(Self::Simple),
            "table" => Ok(Self::Table),
            "protobuf" => Err(CliFailure::bad_feature("protobuf not supported as output format")),
            _ => Err(CliFailure::bad_feature("unsupported output format")),
        }
    }
}

/// Returns the value of a string flag, unless it is empty.
pub(crate) fn non_empty<'a>(args: &'a ParsedArgs, name: &str) -> Option<&'a str> {
    Some(args.string(name)).filter(|text| !text.is_empty())
}

/// Fails unless all these flags have a value.
pub(crate) fn require(args: &ParsedArgs, names: &[&str]) -> Result<(), CliFailure> {
    let missing = names.iter().filter(|name| non_empty(args, name).is_none());
    let missing: Vec<String> = missing.map(|name| format!("{name:?}")).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(CliFailure::new(
        ExitKind::Error,
        format!("required flag(s) {} not set", missing.join(", ")),
    ))
}

/// Runs `attempt`, and retries until `--timeout` while another process has locked the data
/// directory. When running as root, it then hands any files that root created back to the
/// directory's owner.
pub(crate) fn retry_while_locked<T>(
    args: &ParsedArgs,
    mut attempt: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let timeout = args.duration("timeout");
    let started = Instant::now();
    loop {
        match attempt() {
            Err(Error::InUse(_)) if timeout.is_zero() || started.elapsed() < timeout => {
                thread::sleep(RETRY_INTERVAL);
            }
            Err(error @ Error::InUse(_)) => return Err(error),
            result => {
                let path = |flag| args.has(flag).then(|| non_empty(args, flag))?.map(Path::new);
                let chowned = path("data-dir")
                    .map_or(Ok(()), |root| restore_ownership(root, path("wal-dir")));
                return result.and_then(|value| chowned.map(|()| value));
            }
        }
    }
}

/// Returns a callback that prints throttled progress reports to standard error.
pub(crate) fn progress_printer() -> impl FnMut(Progress) {
    throttled(|progress| eprintln!("{progress}"))
}

/// Prints a log line to standard error, in the format of etcd's `etcdutl`.
#[track_caller]
pub(crate) fn log(message: &str, fields: &[(&str, &str)]) {
    let fields: Vec<_> = fields.iter().map(|(name, text)| (*name, Value::from(*text))).collect();
    log_values(message, &fields);
}

/// Like [`log`], but accepts any JSON value as a field.
#[track_caller]
pub(crate) fn log_values(message: &str, fields: &[(&str, Value)]) {
    let field = |(name, value): &(&str, Value)| format!("\"{name}\": {value}");
    let fields = fields.iter().map(field).collect::<Vec<_>>().join(", ");
    let now = go::log_time(jiff::Timestamp::now(), 0);
    let caller = std::panic::Location::caller();
    eprintln!("{now}\tinfo\t{}:{}\t{message}\t{{{fields}}}", caller.file(), caller.line());
}
