//! The commands that inspect and copy keys. etcd's `etcdctl` does not have them.

pub(crate) mod diff;
pub(crate) mod export;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod rollback;
pub(crate) mod top;
pub(crate) mod usage;

use std::ops::RangeInclusive;

use bytes::Bytes;
use tools::inspect::{ReadError, View};

use crate::call::{Call, cause};
use crate::command::Run;
use crate::commands::times::{self, TimeFlag};
use crate::failure::Failure;
use crate::features;
use crate::flags::{Flag, FlagType};

const SEPARATOR: Flag =
    Flag::new("separator", FlagType::String, "character that ends each level of a key")
        .default("/");

/// The largest `--depth`.
const DEPTH_MAX: i64 = tools::inspect::DEPTH_MAX as i64;

/// In a build without these commands, replaces one with an error that names the feature.
pub(crate) const fn if_inspect(run: Run<Call>) -> Run<Call> {
    if features::INSPECT.is_on { run } else { |_: &Call| Err(features::INSPECT.missing()) }
}

/// The argument of a command; empty if there is none.
fn prefix(call: &Call, command: &str) -> Result<Bytes, Failure> {
    match call.arguments() {
        [] => Ok(Bytes::new()),
        [prefix] => Ok(prefix.clone().into()),
        _ => Err(Failure::arguments(format!("{command} expects at most one argument [prefix]"))),
    }
}

fn separator(call: &Call) -> Result<u8, Failure> {
    match call.flags.string("separator").as_bytes() {
        [separator] => Ok(*separator),
        _ => Err(Failure::arguments("--separator must be one ASCII character")),
    }
}

/// The value of a flag that must be within a range.
fn number<T: TryFrom<i64>>(
    call: &Call,
    flag: &str,
    range: RangeInclusive<i64>,
) -> Result<T, Failure> {
    let value = Some(call.flags.int(flag)).filter(|value| range.contains(value));
    value.and_then(|value| T::try_from(value).ok()).ok_or_else(|| {
        Failure::arguments(match range.into_inner() {
            (min, i64::MAX) => format!("--{flag} must be at least {min}"),
            (min, max) => format!("--{flag} must be {min} to {max}"),
        })
    })
}

/// The value of a flag for which 0 means no limit.
fn limit(call: &Call, flag: &str) -> Result<usize, Failure> {
    number(call, flag, 0..=i64::MAX).map(|limit| if limit == 0 { usize::MAX } else { limit })
}

/// The keys of the cluster or the file at a time, or else at a revision; 0 means the current one.
fn view(
    call: &Call,
    prefix: &Bytes,
    revision: i64,
    time: Option<TimeFlag>,
) -> Result<View, Failure> {
    let (client, revision) = times::open(call, call.settings()?, revision, time)?;
    read(call, View::open(client, call.settings()?.source_name(), prefix, revision))
}

/// Waits for the result of reading keys.
fn read<T>(call: &Call, work: impl Future<Output = Result<T, ReadError>>) -> Result<T, Failure> {
    call.wait(work)?.map_err(unread)
}

fn unread(error: ReadError) -> Failure {
    let logged = match &error {
        ReadError::Lease(source) | ReadError::Range { source, .. } => cause(source),
        _ => None,
    };
    Failure { logged, ..Failure::from(error) }
}

/// Begins the message of a failure with what has failed.
fn explained(what: &str, failure: Failure) -> Failure {
    Failure { message: failure.message.map(|why| format!("{what}: {why}")), ..failure }
}

/// Says how Kubernetes objects are written, and warns about those that may become unreadable.
fn announce_objects(
    call: &Call,
    client: &client::Client,
    objects: u64,
    keys: &tools::inspect::EncryptionKeys,
) -> Result<(), Failure> {
    if objects > 0 {
        eprintln!("Kubernetes objects: {objects}; each gets a revision of its own");
    }
    for warning in call.wait(keys.warnings(client))? {
        eprintln!("Warning: {warning}");
    }
    Ok(())
}
