//! `--snapshot` and `--data-dir`: a file or a directory in place of a cluster.
//!
//! Only the commands that can read a file have these flags. All others reject them with the rest of
//! their arguments, so they never use a cluster instead. The flags have no variables, because a
//! script may use those names for itself.

use std::path::PathBuf;

use client::Client;
use tokio::runtime::Runtime;

use crate::failure::Failure;
use crate::features::FILES;
use crate::flags::{Flag, FlagType, Parsed};

pub(crate) static FLAGS: [Flag; 2] = [
    Flag::new("data-dir", FlagType::String, "read a stopped member's directory, not a cluster"),
    Flag::new("snapshot", FlagType::String, "read a snapshot file, not a cluster"),
];

/// The flags that name a source of keys. Those of files come first.
const SOURCES: [&str; 4] = ["snapshot", "data-dir", "endpoints", "discovery-srv"];

/// Keys that are read without a server.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Offline {
    Directory(PathBuf),
    Snapshot(PathBuf),
}

impl Offline {
    /// The source that the flags name, if it is not a cluster. The name of each flag begins with
    /// `side`. Variables must not be applied yet, because a file overrides `ETCDCTL_ENDPOINTS`.
    pub(crate) fn named(flags: &Parsed, side: &str) -> Result<Option<Self>, Failure> {
        let [snapshot, directory, endpoints, domain] = SOURCES.map(|name| {
            Some(format!("{side}{name}")).filter(|name| flags.has(name) && flags.given(name))
        });
        let (flag, other, source): (_, _, fn(PathBuf) -> Self) = match (snapshot, directory) {
            (Some(flag), other) => (flag, other, Self::Snapshot),
            (None, Some(flag)) => (flag, None, Self::Directory),
            (None, None) => return Ok(None),
        };
        if let Some(other) = other.or(endpoints).or(domain) {
            let mut why =
                format!("`--{flag}` and `--{other}` cannot be set at the same time, choose one");
            if side.is_empty() && flags.has("to-endpoints") {
                why += "; --to-endpoints, --to-snapshot or --to-data-dir names the new side";
            }
            return Err(Failure::arguments(why));
        }
        // An empty name usually comes from an unset variable in a script.
        match flags.string(&flag) {
            "" => Err(Failure::arguments(format!("empty string is passed to --{flag} option"))),
            path => Ok(Some(source(path.into()))),
        }
    }

    /// The path, for messages.
    pub(crate) fn name(&self) -> String {
        let (Self::Directory(path) | Self::Snapshot(path)) = self;
        path.display().to_string()
    }

    /// Opens the source. Its client has no timeout, because there is no server that could be stuck.
    pub(crate) fn open(&self, runtime: &Runtime) -> Result<Client, Failure> {
        if !FILES.is_on {
            return Err(FILES.missing());
        }
        let _on_runtime = runtime.enter();
        let services = match self {
            Self::Directory(path) => files::directory(path)?,
            Self::Snapshot(path) => files::snapshot(path)?,
        };
        Ok(Client::over(services).with_timeout(None))
    }
}

/// Adds the reason to the failure of a command that has rejected one of these flags.
pub(crate) fn with_reason(mut failure: Failure) -> Failure {
    if let Some(message) = &mut failure.message
        && let Some(name) = message.strip_prefix("unknown flag: --")
        && FLAGS.iter().any(|flag| flag.name == name)
    {
        message.push_str(
            "\nSnapshots and data directories are read-only. Only get, du, tree, export and diff \
             can read them.",
        );
    }
    failure
}
