//! The functions of the commands, one module per group.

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

/// An argument as the name of a file.
fn path(argument: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(argument))
}

/// The name of a user or a role. With replaced characters, it could be that of another one.
fn exact_name(argument: &[u8]) -> Result<&str, CliFailure> {
    str::from_utf8(argument)
        .map_err(|_| CliFailure::bad_arguments(format!("{} is not UTF-8", go::quote(argument))))
}

/// An argument as text, for arguments that are names or numbers. Keys and values are bytes.
fn text(argument: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(argument)
}
