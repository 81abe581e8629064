//! The `--snapshot` and `--data-dir` flags, which make a command read an *offline source* instead
//! of a cluster: a snapshot file, a backup directory or a stopped member's data directory.
//!
//! Only the commands that support offline data have these flags. The others reject them as unknown,
//! so they never run against a cluster by mistake. The flags have no environment variables, because
//! existing scripts may use those names for their own purposes.
//!
//! The flags cannot be global, because `etcdctl snapshot restore --data-dir` in a script for etcd
//! 3.5 must fail. With a global flag, it would print the help and exit successfully.

use std::path::{Path, PathBuf};

use backup::{BackupSelection, BackupStore, Catalog, Identities, RestoreOptions, RestorePoint};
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

/// The flags that select a data source. The two offline ones come first.
const SOURCE_FLAGS: [&str; 4] = ["snapshot", "data-dir", "endpoints", "discovery-srv"];

/// The commands that accepted `--data-dir` in etcd 3.5, for operations that belong to `etcdutl`.
const MOVED_TO_ETCDUTL: [&str; 2] = ["defrag", "snapshot"];

/// The TTL that an export shows for a lease whose TTL is not in the backup.
const UNKNOWN_LEASE_TTL_S: i64 = 60;

/// A source of keys that is read from disk, without a server.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum OfflineSource {
    Directory { path: PathBuf, wal_dir: Option<PathBuf> },
    Snapshot { path: PathBuf, identity_file: Option<PathBuf> },
}

impl OfflineSource {
    /// Returns the offline source that the flags select, if any. Each flag name starts with
    /// `flag_prefix`, such as `to-`. Call this before applying environment variables, because an
    /// offline source overrides `ETCDCTL_ENDPOINTS`.
    pub(crate) fn from_flags(
        flags: &ParsedArgs,
        flag_prefix: &str,
    ) -> Result<Option<Self>, CliFailure> {
        let flag_if_set = |name: &str| {
            Some(format!("{flag_prefix}{name}"))
                .filter(|name| flags.has(name) && flags.is_set(name))
        };
        let [snapshot, directory, endpoints, domain] = SOURCE_FLAGS.map(flag_if_set);
        let wal_flag = flag_if_set("wal-dir");
        if let (Some(wal_flag), None) = (&wal_flag, &directory) {
            return Err(CliFailure::bad_arguments(format!(
                "--{wal_flag} needs --{flag_prefix}data-dir"
            )));
        }
        let is_snapshot = snapshot.is_some();
        let (flag, conflicting_flag) = match (snapshot, directory) {
            (Some(flag), conflicting_flag) => (flag, conflicting_flag),
            (None, Some(flag)) => (flag, None),
            (None, None) => return Ok(None),
        };
        if let Some(conflicting_flag) = conflicting_flag.or(endpoints).or(domain) {
            let mut message = format!(
                "`--{flag}` and `--{conflicting_flag}` cannot be set at the same time, choose one"
            );
            if flag_prefix.is_empty() && flags.has("to-endpoints") {
                message += "; --to-endpoints, --to-snapshot or --to-data-dir names the new side";
            }
            return Err(CliFailure::bad_arguments(message));
        }
        // An empty name usually comes from an unset variable in a script.
        let path_of = |flag: String| match flags.string(&flag) {
            "" => {
                Err(CliFailure::bad_arguments(format!("empty string is passed to --{flag} option")))
            }
            path => Ok(PathBuf::from(path)),
        };
        let path = path_of(flag)?;
        let wal_dir = wal_flag.map(path_of).transpose()?;
        let identity_file = Some(IDENTITY.name.to_owned()).filter(|name| flags.is_set(name));
        let identity_file = identity_file.map(path_of).transpose()?;
        Ok(Some(if is_snapshot {
            Self::Snapshot { path, identity_file }
        } else {
            Self::Directory { path, wal_dir }
        }))
    }

    /// Returns the path, for use in messages.
    pub(crate) fn name(&self) -> String {
        let (Self::Directory { path, .. } | Self::Snapshot { path, .. }) = self;
        path.display().to_string()
    }

    /// Returns the backup store, if the source is a backup directory.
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

    /// Opens the source. For a backup directory, opens the newest backup. If `revision` is already
    /// compacted in that backup, restores `revision` from an earlier one instead.
    pub(crate) fn open(&self, runtime: &Runtime, revision: i64) -> Result<Client, CliFailure> {
        if let Some(store) = self.backups()? {
            let BackupSelection { backup: newest, warnings, .. } = runtime
                .block_on(select(&store, RestorePoint::Newest))
                .map_err(explain_alternatives)?;
            warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
            let point = match (1..newest.compact_revision).contains(&revision) {
                true => RestorePoint::Revision(revision, None),
                false => RestorePoint::Backup(newest.name()),
            };
            return open_backup(runtime, &store, point);
        }
        open_with(runtime, || {
            Ok(Client::over(match self {
                Self::Directory { path, wal_dir: None } => files::directory(path)?,
                Self::Directory { path, wal_dir: Some(wal_dir) } => {
                    files::directory_with_log(path, wal_dir)?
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
        options.keeps_revocations = false;
        options.hash_check = Some((&has_hash, "--skip-hash-check to `backup restore`"));
        let restore = |file: &Path| {
            runtime
                .block_on(backup::restore(store, file, options))
                .map(drop)
                .map_err(explain_alternatives)
        };
        Ok(Client::over(files::temporary_snapshot(restore)??))
    })
}

/// Resolves a restore point in a backup target.
pub(crate) async fn select(
    store: &BackupStore,
    point: RestorePoint,
) -> Result<BackupSelection, backup::Error> {
    Catalog::read(store).await?.select(point).await
}

/// Adds the way to each alternative to the error of a command that only reads from backups.
pub(crate) fn explain_alternatives(error: backup::Error) -> CliFailure {
    let advice = |point: RestorePoint| {
        format!("save it with `etcdctl backup restore TARGET FILE {}`", point.flags("--").join(" "))
    };
    error.with_alternatives(advice).into()
}

/// Calls `open` after preparing the process to read a temporary copy of the data. The client has no
/// timeout, because there is no server that could hang.
fn open_with(
    runtime: &Runtime,
    open: impl FnOnce() -> Result<Client, CliFailure>,
) -> Result<Client, CliFailure> {
    if !FILES.is_enabled {
        return Err(FILES.missing_error());
    }
    signals::on_fatal_signal(files::remove_copies_and_exit)?;
    // Copying a data directory keeps all of its files open at once.
    files::raise_descriptors_max();
    let _on_runtime = runtime.enter();
    Ok(open()?.with_timeout(None))
}

/// Returns whether the data in the snapshot `file` has this hash.
pub(crate) fn has_hash(file: &Path, hash: u32) -> Result<bool, Box<dyn std::error::Error>> {
    Ok(files::has_hash(file, hash)?)
}

/// If a command rejected an offline flag as unknown, adds a note on which commands support it.
pub(crate) fn explain_unknown_flag(mut failure: CliFailure) -> CliFailure {
    // The usage text starts with `Usage: etcdctl <command>`.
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
