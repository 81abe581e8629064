//! The command implementations, with one module per command group.

pub(crate) mod about;
pub(crate) mod auth;
pub(crate) mod autopilot;
pub(crate) mod backup;
pub(crate) mod ca;
pub(crate) mod check;
pub(crate) mod concurrency;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod credentials;
pub(crate) mod doctor;
pub(crate) mod downgrade;
pub(crate) mod endpoint;
mod grants;
pub(crate) mod inspect;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod maintenance;
pub(crate) mod member;
pub(crate) mod migrate;
pub(crate) mod mirror;
mod revocation;
pub(crate) mod role;
pub(crate) mod snapshot;
pub(crate) mod statefulset;
pub(crate) mod txn;
pub(crate) mod upgrade;
pub(crate) mod user;
pub(crate) mod watch;

mod report;
mod times;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::failure::CliFailure;

/// Converts an argument to a file path.
fn path(argument: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(argument))
}

/// Converts an argument to a user or role name. Invalid UTF-8 is rejected, because a lossy
/// conversion could produce the name of a different user or role.
fn exact_name(argument: &[u8]) -> Result<&str, CliFailure> {
    str::from_utf8(argument)
        .map_err(|_| CliFailure::bad_arguments(format!("{} is not UTF-8", go::quote(argument))))
}

/// Converts a name or number argument to text, lossily. Keys and values stay as bytes.
fn text(argument: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(argument)
}
