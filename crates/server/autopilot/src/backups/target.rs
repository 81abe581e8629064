//! The target of backups, and the threads that use it.

use std::path::{self, Path};
use std::thread;

use backup::{BackupStore, BucketOptions, Identities, Manifest, Recipients, StoreOverview};
use config::BackupConfig;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::BackupTaskError;
use super::mounts;

/// The target, without private keys.
///
/// # Errors
///
/// When the target or a recipient is malformed.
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

/// The target, with the keys in the identity file.
///
/// # Errors
///
/// As [`open`], and when that file cannot be read.
pub fn open_to_restore(config: &BackupConfig) -> Result<BackupStore, BackupTaskError> {
    let identities = config.identity_file.as_deref().map(Identities::read).transpose()?;
    Ok(open(config)?.with_identities(identities.unwrap_or_default()))
}

/// Whether the source of a restore is a snapshot file instead of a target.
#[must_use]
pub fn is_snapshot(source: &str) -> bool {
    Path::new(source).is_file()
}

/// The newest readable backup. Fails for a directory that is missing, or whose disk is.
pub(super) async fn newest(config: &BackupConfig) -> Result<Option<Manifest>, BackupTaskError> {
    require_mounted(config, backup::newest_readable(&open(config)?).await)
}

/// The writers of the target. Fails as [`newest`] does.
pub(super) async fn overview(config: &BackupConfig) -> Result<StoreOverview, BackupTaskError> {
    require_mounted(config, backup::overview(&open(config)?).await)
}

/// The access comes first, because it can cause the mount.
fn require_mounted<T>(
    config: &BackupConfig,
    access: Result<T, backup::Error>,
) -> Result<T, BackupTaskError> {
    if is_directory(config) {
        mounts::check_mounted(config.target.as_ref())?;
    }
    Ok(access?)
}

pub(super) fn is_directory(config: &BackupConfig) -> bool {
    !config.target.contains("://")
}

/// The target as a command names it, which may run in another directory than the member.
pub(super) fn as_argument(config: &BackupConfig) -> String {
    let absolute = path::absolute(&config.target).ok().filter(|_| is_directory(config));
    absolute.map_or_else(|| config.target.clone(), |path| path.display().to_string())
}

/// Runs work on a new thread. If this future is dropped, the work is dropped when it next waits.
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

/// Replaces a directory with an empty one. A member that was killed leaves files in it.
pub(super) fn recreate_directory(directory: &Path) -> Result<(), BackupTaskError> {
    if directory.exists() {
        let removed = std::fs::remove_dir_all(directory);
        removed.map_err(|error| BackupTaskError::Remove(directory.display().to_string(), error))?;
    }
    Ok(pki::make_directory(directory)?)
}
