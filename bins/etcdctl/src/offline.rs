//! `--snapshot` and `--data-dir`: a file or a directory in place of a cluster.
//!
//! Only the commands that can read a file have these flags. All others reject them with the rest of
//! their arguments, so they never use a cluster instead. The flags have no variables, because a
//! script may use those names for itself.
//!
//! As global flags, they would let `etcdctl snapshot restore --data-dir` in an old script print
//! help and succeed.

use std::path::{Path, PathBuf};

use backup::{BackupStore, Identities, RestoreOptions, RestorePoint};
use client::Client;
use tokio::runtime::Runtime;

use crate::failure::CliFailure;
use crate::features::{BACKUP, FILES};
use crate::flags::{Flag, FlagType, ParsedArgs};
use crate::signals;

pub(crate) static FLAGS: [Flag; 4] = [
    Flag::new("data-dir", FlagType::String, "read a stopped member's directory, not a cluster"),
    IDENTITY,
    Flag::new("snapshot", FlagType::String, "read a snapshot file or a backup directory"),
    Flag::new("wal-dir", FlagType::String, "directory of the raft log, if not in --data-dir"),
];

pub(crate) const IDENTITY: Flag =
    Flag::new("identity-file", FlagType::String, "file with the age key of encrypted backups");

/// The flags that name a source of keys. Those of files come first.
const SOURCE_FLAGS: [&str; 4] = ["snapshot", "data-dir", "endpoints", "discovery-srv"];

/// The commands that had these flags in etcd 3.5, for what `etcdutl` does with a directory.
const MOVED_TO_ETCDUTL: [&str; 2] = ["defrag", "snapshot"];

/// The TTL that an export shows for a lease that its backup does not know.
const UNKNOWN_LEASE_TTL_S: i64 = 60;

/// Keys that are read without a server.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum OfflineSource {
    Directory { path: PathBuf, wal_dir: Option<PathBuf> },
    Snapshot { path: PathBuf, identity_file: Option<PathBuf> },
}

impl OfflineSource {
    /// The source that the flags name, if it is not a cluster. The name of each flag begins with
    /// `flag_prefix`. Variables must not be applied yet, because a file overrides `ETCDCTL_ENDPOINTS`.
    pub(crate) fn from_flags(
        flags: &ParsedArgs,
        flag_prefix: &str,
    ) -> Result<Option<Self>, CliFailure> {
        let flag_if_set = |name: &str| {
            Some(format!("{flag_prefix}{name}"))
                .filter(|name| flags.has(name) && flags.is_set(name))
        };
        let ([snapshot, directory, endpoints, domain], log) =
            (SOURCE_FLAGS.map(flag_if_set), flag_if_set("wal-dir"));
        if let (Some(log), None) = (&log, &directory) {
            return Err(CliFailure::bad_arguments(format!(
                "--{log} needs --{flag_prefix}data-dir"
            )));
        }
        let is_snapshot = snapshot.is_some();
        let (flag, other) = match (snapshot, directory) {
            (Some(flag), other) => (flag, other),
            (None, Some(flag)) => (flag, None),
            (None, None) => return Ok(None),
        };
        if let Some(other) = other.or(endpoints).or(domain) {
            let mut why =
                format!("`--{flag}` and `--{other}` cannot be set at the same time, choose one");
            if flag_prefix.is_empty() && flags.has("to-endpoints") {
                why += "; --to-endpoints, --to-snapshot or --to-data-dir names the new side";
            }
            return Err(CliFailure::bad_arguments(why));
        }
        // An empty name usually comes from an unset variable in a script.
        let path_of = |flag: String| match flags.string(&flag) {
            "" => {
                Err(CliFailure::bad_arguments(format!("empty string is passed to --{flag} option")))
            }
            path => Ok(PathBuf::from(path)),
        };
        let (path, wal_dir) = (path_of(flag)?, log.map(path_of).transpose()?);
        let identity_file = Some(IDENTITY.name.to_owned()).filter(|name| flags.is_set(name));
        let identity_file = identity_file.map(path_of).transpose()?;
        Ok(Some(if is_snapshot {
            Self::Snapshot { path, identity_file }
        } else {
            Self::Directory { path, wal_dir }
        }))
    }

    /// The path, for messages.
    pub(crate) fn name(&self) -> String {
        let (Self::Directory { path, .. } | Self::Snapshot { path, .. }) = self;
        path.display().to_string()
    }

    /// The backups, if the source is a backup directory.
    pub(crate) fn backups(&self) -> Result<Option<BackupStore>, CliFailure> {
        match self {
            Self::Snapshot { path, identity_file } if path.is_dir() && BACKUP.is_enabled => {
                let identities = identity_file.as_deref().map(Identities::read).transpose()?;
                Ok(Some(
                    BackupStore::directory(path.clone())
                        .with_identities(identities.unwrap_or_default()),
                ))
            }
            _ => Ok(None),
        }
    }

    /// Opens the source. Among backups, it takes the newest unless that has compacted `revision`.
    pub(crate) fn open(&self, runtime: &Runtime, revision: i64) -> Result<Client, CliFailure> {
        if let Some(store) = self.backups()? {
            let newest = runtime.block_on(backup::select(&store, RestorePoint::Newest))?.backup;
            let point = match (1..newest.compact_revision).contains(&revision) {
                true => RestorePoint::Revision(revision, None),
                false => RestorePoint::Number(newest.number),
            };
            return open_backup(runtime, &store, point);
        }
        open_with(runtime, || {
            Ok(Client::over(match self {
                Self::Directory { path, wal_dir: None } => files::directory(path)?,
                Self::Directory { path, wal_dir: Some(log) } => {
                    files::directory_with_log(path, log)?
                }
                Self::Snapshot { path, .. } => files::snapshot(path)?,
            }))
        })
    }
}

/// Restores a backup into `TMPDIR`, and opens it.
pub(crate) fn open_backup(
    runtime: &Runtime,
    store: &BackupStore,
    point: RestorePoint,
) -> Result<Client, CliFailure> {
    open_with(runtime, || {
        let mut options = RestoreOptions::new(point, UNKNOWN_LEASE_TTL_S);
        options.hash_check = Some((&has_hash, "--skip-hash-check to `backup restore`"));
        let restore =
            |file: &Path| runtime.block_on(backup::restore(store, file, options)).map(drop);
        Ok(Client::over(files::temporary_snapshot(restore)??))
    })
}

/// The client has no timeout, because there is no server that could be stuck.
fn open_with(
    runtime: &Runtime,
    open: impl FnOnce() -> Result<Client, CliFailure>,
) -> Result<Client, CliFailure> {
    if !FILES.is_enabled {
        return Err(FILES.missing());
    }
    signals::on_fatal_signal(files::remove_copies_and_exit)?;
    // All files of a directory are open while it is copied.
    files::raise_descriptors_max();
    let _on_runtime = runtime.enter();
    Ok(open()?.with_timeout(None))
}

pub(crate) fn has_hash(file: &Path, hash: u32) -> Result<bool, Box<dyn std::error::Error>> {
    Ok(files::has_hash(file, hash)?)
}

/// Adds the reason to the failure of a command that has rejected one of these flags.
pub(crate) fn explain_unknown_flag(mut failure: CliFailure) -> CliFailure {
    // A usage begins with `Usage:`, the program and the command.
    let command = failure.usage.as_deref().and_then(|usage| usage.split_whitespace().nth(2));
    if command.is_some_and(|command| !MOVED_TO_ETCDUTL.contains(&command))
        && let Some(message) = &mut failure.message
        && let Some(name) = failure.unknown_flag.as_deref()
        && FLAGS.iter().any(|flag| flag.name == name)
        && name != IDENTITY.name
    {
        message.push_str(
            "\nSnapshots and data directories are read-only. Only get, du, tree, export, diff \
             and console can read them.",
        );
    }
    failure
}
