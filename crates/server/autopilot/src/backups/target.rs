//! Opens and lists the backup target, and runs blocking work on it in dedicated threads.

use std::path::{self, Path};
use std::thread;
use std::time::Duration;

use backup::{BackupStore, BackupWriter, BucketOptions, Catalog, Identities, Manifest, Recipients};
use config::{BackupConfig, Config};
use recovery::ledger::BackupLedger;
use recovery::{Timeline, TimelineRelation};
use state::Level;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::BackupTaskError;
use super::mounts;
use crate::pilot::Pilot;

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

/// Retires the tips that a cluster replaces in the target, if it was `restored` from this backup.
///
/// # Errors
///
/// Returns an error if the target cannot be listed or written.
pub async fn retire_replaced(
    config: &BackupConfig,
    restored: &Manifest,
) -> Result<(), BackupTaskError> {
    let store = open(config)?;
    let catalog = list(config, &store, &BackupLedger::default()).await?;
    Ok(catalog.retire_replaced(restored.timeline(), Some(restored)).await?)
}

/// Retires the tips that a promoted standby replaces in its cluster's target.
///
/// # Errors
///
/// Returns an error if the target fails, or does not respond within the request timeout.
pub async fn retire_for_promotion(
    pilot: &Pilot,
    config: BackupConfig,
) -> Result<(), BackupTaskError> {
    let promoted = pilot.clone();
    inspect_within(pilot.config.request_timeout(), config, async move |catalog| {
        let own = own_newest(&promoted, catalog).await?;
        Ok(catalog.retire_replaced(&promoted.timeline_report().timeline, own.as_ref()).await?)
    })
    .await
}

/// Returns the newest backup of a live line that has writes after this Raft `index` of
/// `timeline`. Prefers that timeline to one that was forked from it.
///
/// # Errors
///
/// Returns an error if the target fails, or does not respond within the request timeout.
pub async fn backup_ahead(
    config: &Config,
    timeline: &Timeline,
    index: u64,
) -> Result<Option<Manifest>, BackupTaskError> {
    let Some(target) = config.autopilot.backups.clone() else { return Ok(None) };
    let list_live = async |catalog: &Catalog<'_>| Ok(catalog.live_backups().await?);
    let live = inspect_within(config.request_timeout(), target, list_live).await?;
    let relation = |backup: &Manifest| timeline.compare(backup.timeline());
    let is_later =
        |it: &&Manifest| relation(it) == TimelineRelation::Same && it.raft_index() > index;
    let forked = || live.iter().find(|it| relation(it) == TimelineRelation::Ancestor);
    Ok(live.iter().find(is_later).or_else(forked).cloned())
}

/// Lists a target that may hang, and runs `work` on its backups.
pub(super) async fn inspect_within<T: Send + 'static>(
    time_limit: Duration,
    config: BackupConfig,
    work: impl AsyncFnOnce(&Catalog<'_>) -> Result<T, BackupTaskError> + Send + 'static,
) -> Result<T, BackupTaskError> {
    let inspection = run_on_thread(async move || {
        work(&list(&config, &open(&config)?, &BackupLedger::default()).await?).await
    });
    timeout(time_limit, inspection).await.map_err(|_| BackupTaskError::TargetTimeout)?
}

/// Returns the intact backup with the highest number. Fails like [`list`].
pub(super) async fn last_saved(config: &BackupConfig) -> Result<Option<Manifest>, BackupTaskError> {
    Ok(list(config, &open(config)?, &BackupLedger::default()).await?.last_saved().await?)
}

/// Lists the target back to the last backup in `ledger`. Fails if the target is a directory that is
/// missing, or whose disk is not mounted.
pub(super) async fn list<'a>(
    config: &BackupConfig,
    store: &'a BackupStore,
    ledger: &BackupLedger,
) -> Result<Catalog<'a>, BackupTaskError> {
    // Access the target first, because that can trigger an automount.
    let catalog = Catalog::read_recent(store, ledger).await;
    if is_directory(config) {
        mounts::check_mounted(config.target.as_ref())?;
    }
    Ok(catalog?)
}

/// Returns the newest backup of this member's cluster.
pub(super) async fn own_newest(
    pilot: &Pilot,
    catalog: &Catalog<'_>,
) -> Result<Option<Manifest>, BackupTaskError> {
    let writer = BackupWriter {
        cluster_id: &format!("{:x}", pilot.handle.identity().cluster.0),
        timeline: &pilot.timeline_report().timeline,
        ledger: &pilot.keyspace.data.published().backup_ledger()?,
        links_backups: pilot.keyspace.data.peek(|state| state.level >= Level::BACKUP_TREE),
    };
    Ok(catalog.newest_of(writer).await?)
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
