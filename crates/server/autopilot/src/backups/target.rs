//! Opens and lists the backup target, and runs blocking work on it in dedicated threads.

use std::path::{self, Path};
use std::thread;

use backup::{BackupStore, BucketOptions, Identities, Manifest, Recipients, StoreOverview};
use config::BackupConfig;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::BackupTaskError;
use super::mounts;

/// Opens the target for saving and listing, which need no private keys.
///
/// # Errors
///
/// Returns an error if the target or an encryption recipient is malformed.
pub fn open(config: &BackupConfig) -> Result<BackupStore, BackupTaskError> {
    let store = match config.target.split_once("://") {
        Some((scheme, location)) => {
            BackupStore::in_bucket(scheme, location, &BucketOptions::from_env())?
        }
        None if !config.saves && is_snapshot(&config.target) => {
            BackupStore::snapshot(config.target.clone().into())
        }
        None => BackupStore::directory(config.target.clone().into()),
    };
    Ok(store.with_recipients(Recipients::parse(&config.recipients)?))
}

/// Opens the target with the private keys from `--backup-identity-file`, to decrypt backups.
///
/// # Errors
///
/// Fails like [`open`], or if the identity file cannot be read.
pub fn open_to_restore(config: &BackupConfig) -> Result<BackupStore, BackupTaskError> {
    let identities = config.identity_file.as_deref().map(Identities::read).transpose()?;
    Ok(open(config)?.with_identities(identities.unwrap_or_default()))
}

/// Returns whether a restore source is a snapshot file instead of a backup target.
#[must_use]
pub fn is_snapshot(source: &str) -> bool {
    Path::new(source).is_file()
}

/// Returns the newest readable backup. Fails if the target is a directory that is missing, or whose
/// disk is not mounted.
pub(super) async fn newest(config: &BackupConfig) -> Result<Option<Manifest>, BackupTaskError> {
    require_mounted(config, backup::newest_readable(&open(config)?).await)
}

/// Returns an overview of the clusters that have saved to the target. Fails like [`newest`].
pub(super) async fn overview(config: &BackupConfig) -> Result<StoreOverview, BackupTaskError> {
    require_mounted(config, backup::overview(&open(config)?).await)
}

/// Returns `access_result`, unless the target's disk is not mounted. The caller accesses the target
/// before this check, because the access can trigger an automount.
fn require_mounted<T>(
    config: &BackupConfig,
    access_result: Result<T, backup::Error>,
) -> Result<T, BackupTaskError> {
    if is_directory(config) {
        mounts::check_mounted(config.target.as_ref())?;
    }
    Ok(access_result?)
}

pub(super) fn is_directory(config: &BackupConfig) -> bool {
    !config.target.contains("://")
}

/// Returns the target as a command-line argument. A path is made absolute, because the command may
/// run in a different working directory than the member.
pub(super) fn as_argument(config: &BackupConfig) -> String {
    let absolute = path::absolute(&config.target).ok().filter(|_| is_directory(config));
    absolute.map_or_else(|| config.target.clone(), |path| path.display().to_string())
}

/// Runs `work` on a new thread with its own runtime. Dropping the returned future cancels the work
/// at its next await point.
pub(super) async fn run_on_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> Result<T, BackupTaskError> + Send + 'static,
) -> Result<T, BackupTaskError> {
    let (mut sender, result) = oneshot::channel();
    let run = move || {
        let outcome = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(async {
                tokio::select! {
                    outcome = work() => outcome,
                    () = sender.closed() => Err(BackupTaskError::Canceled),
                }
            }),
            Err(error) => Err(error.into()),
        };
        // The receiver is gone if the work was cancelled.
        drop(sender.send(outcome));
    };
    thread::Builder::new().name("backups".into()).spawn(run)?;
    result.await.map_err(|_| BackupTaskError::ThreadFailed)?
}

/// Replaces `directory` with an empty one, to remove the files that a killed member has left.
pub(super) fn recreate_directory(directory: &Path) -> Result<(), BackupTaskError> {
    if directory.exists() {
        let removed = std::fs::remove_dir_all(directory);
        removed.map_err(|error| BackupTaskError::Remove(directory.display().to_string(), error))?;
    }
    Ok(pki::make_directory(directory)?)
}
