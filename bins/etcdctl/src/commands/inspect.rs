//! The `diff`, `du`, `export`, `history`, `import`, `rollback`, `top` and `tree` commands, which
//! inspect and copy keys, and their shared helpers. etcd's `etcdctl` does not have these commands.

pub(crate) mod diff;
pub(crate) mod export;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod rollback;
pub(crate) mod top;
pub(crate) mod usage;

use std::ops::RangeInclusive;

use bytes::Bytes;
use tools::inspect::{KeyReadError, RevisionView};

use crate::call::{CommandCall, timeout_cause};
use crate::command::CommandFn;
use crate::commands::times::{self, TimeFlag};
use crate::failure::{CliFailure, ExitKind};
use crate::features;
use crate::flags::{Flag, FlagType};

const SEPARATOR: Flag =
    Flag::new("separator", FlagType::String, "character that ends each level of a key")
        .default("/");

const SKIP_ENCRYPTION_CHECK: Flag = Flag::new(
    "skip-encryption-check",
    FlagType::Bool,
    "write Kubernetes objects whose encryption key is not in use",
);

/// The largest `--depth`.
const DEPTH_MAX: i64 = tools::inspect::DEPTH_MAX as i64;

/// Returns `run`, or a stub that reports the missing feature if these commands are not compiled in.
pub(crate) const fn if_inspect(run: CommandFn<CommandCall>) -> CommandFn<CommandCall> {
    if features::INSPECT.is_enabled {
        run
    } else {
        |_: &CommandCall| Err(features::INSPECT.missing_error())
    }
}

/// Returns the optional `[prefix]` argument, or an empty prefix.
fn prefix(call: &CommandCall, command: &str) -> Result<Bytes, CliFailure> {
    match call.arguments() {
        [] => Ok(Bytes::new()),
        [prefix] => Ok(prefix.clone().into()),
        _ => Err(CliFailure::bad_arguments(format!(
            "{command} expects at most one argument [prefix]"
        ))),
    }
}

fn separator(call: &CommandCall) -> Result<u8, CliFailure> {
    match call.flags.string("separator").as_bytes() {
        [separator] => Ok(*separator),
        _ => Err(CliFailure::bad_arguments("--separator must be one ASCII character")),
    }
}

/// Returns the value of an integer flag, or fails if it is outside `range`.
fn int_flag<T: TryFrom<i64>>(
    call: &CommandCall,
    flag: &str,
    range: RangeInclusive<i64>,
) -> Result<T, CliFailure> {
    let value = Some(call.flags.int(flag)).filter(|value| range.contains(value));
    value.and_then(|value| T::try_from(value).ok()).ok_or_else(|| {
        CliFailure::bad_arguments(match range.into_inner() {
            (min, i64::MAX) => format!("--{flag} must be at least {min}"),
            (min, max) => format!("--{flag} must be {min} to {max}"),
        })
    })
}

/// Returns the value of a limit flag, where 0 means unlimited.
fn limit(call: &CommandCall, flag: &str) -> Result<usize, CliFailure> {
    int_flag(call, flag, 0..=i64::MAX).map(|limit| if limit == 0 { usize::MAX } else { limit })
}

/// Opens a consistent view of the cluster, or of offline data such as a snapshot file. The view is
/// at `time` if that is set, and otherwise at `revision`, where 0 means the current one.
fn open_view(
    call: &CommandCall,
    prefix: &Bytes,
    revision: i64,
    time: Option<TimeFlag>,
) -> Result<RevisionView, CliFailure> {
    let (client, revision) = times::open(call, call.settings()?, revision, time)?;
    read(call, RevisionView::open(client, call.settings()?.source_name(), prefix, revision))
}

/// Runs a read to completion, and converts its error into a [`CliFailure`].
fn read<T>(
    call: &CommandCall,
    work: impl Future<Output = Result<T, KeyReadError>>,
) -> Result<T, CliFailure> {
    call.block_on(work)?.map_err(read_failure)
}

fn read_failure(error: KeyReadError) -> CliFailure {
    let cause = match &error {
        KeyReadError::Lease(source) | KeyReadError::Range { source, .. } => timeout_cause(source),
        _ => None,
    };
    CliFailure { log_lines: cause, ..CliFailure::from(error) }
}

/// Prefixes the message of `failure` with `context`.
fn with_context(context: &str, failure: CliFailure) -> CliFailure {
    CliFailure {
        message: failure.message.map(|message| format!("{context}: {message}")),
        ..failure
    }
}

/// Tells the user that each Kubernetes object is written in its own revision. Fails if the API
/// server may be unable to decrypt one.
fn check_objects(
    call: &CommandCall,
    client: &client::Client,
    object_count: u64,
    encryption_keys: &tools::inspect::EncryptionKeys,
) -> Result<(), CliFailure> {
    if object_count > 0 {
        eprintln!("Kubernetes objects: {object_count}; each gets a revision of its own");
    }
    if call.flags.bool(SKIP_ENCRYPTION_CHECK.name) {
        return Ok(());
    }
    let problems = call.block_on(encryption_keys.problems(client))?;
    if problems.is_empty() {
        return Ok(());
    }
    let message = format!(
        "no key was changed, because one object that the API server cannot decrypt makes every \
         list of its resource type fail:\n  {}\nAdd these keys to its EncryptionConfiguration, or \
         the identity provider for plaintext, and then pass --{}",
        problems.join("\n  "),
        SKIP_ENCRYPTION_CHECK.name
    );
    Err(CliFailure::new(ExitKind::Error, message))
}
