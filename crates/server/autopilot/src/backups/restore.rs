//! Bootstraps a cluster from a backup.
//!
//! The restore reads from the cluster's backup target, unless the flags select a separate *source*.
//!
//! The restored cluster continues at a [safe revision](safe_revision).

use std::fs;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use backup::{
    BackupSelection, Catalog, Manifest, PastTime, RestoreOptions, RestoreOutcome, RestorePoint,
};
use config::{AutopilotConfig, BackupConfig, Config, RestoreConfig};
use datadir::etcd::SnapshotRestore;
use datadir::{ChosenStores, Parts, StateCopy};
use jiff::{Timestamp, ZonedDateTime};
use recovery::ledger::BackupLedger;
use recovery::{ForkCause, safe_revision};
use state::Member;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::BackupTaskError;
use super::target::{
    list, open, open_to_restore, recreate_directory, retire_replaced, run_on_thread,
};

/// How often a restore reports its progress. A shorter restore reports none.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The TTL in seconds for a lease that is missing from the backups. `etcdctl backup restore` uses
/// the same default.
const LEASE_TTL_S: i64 = 60;

/// Validates the backup and restore flags, without accessing a target.
///
/// # Errors
///
/// Returns an error if a flag is malformed.
pub fn check_flags(config: &AutopilotConfig) -> Result<(), BackupTaskError> {
    for backups in config.backups.iter().flat_map(|backups_config| {
        [backups_config.clone(), source_config(backups_config, &config.restore)]
    }) {
        open(&backups)?;
    }
    // Check only the syntax of the restore time, and not that it is in the past. The flag may be
    // left over from an earlier restore. If it holds a time of day, the member must still be able
    // to start at an earlier hour.
    let now = ZonedDateTime::now();
    let parse = |text: &str| PastTime::parse(text, &now).map(|_| now.timestamp());
    parse_restore_point(&config.restore, parse).map(drop)
}

/// Returns the restore point that the flags select.
///
/// # Errors
///
/// Returns an error if the flags are malformed, or contradict each other.
pub fn restore_point(config: &RestoreConfig) -> Result<RestorePoint, BackupTaskError> {
    parse_restore_point(config, |text| PastTime::parse_past(text, &ZonedDateTime::now()))
}

fn parse_restore_point(
    config: &RestoreConfig,
    parse: impl Fn(&str) -> Result<Timestamp, &'static str>,
) -> Result<RestorePoint, BackupTaskError> {
    let prefix = flag_prefix(config);
    if config.revision.is_some_and(|revision| revision <= 0) {
        return Err(BackupTaskError::RevisionNotPositive(prefix));
    }
    let number = config.number.as_deref().map(str::parse).transpose();
    let number = number.map_err(|reason| BackupTaskError::InvalidName(prefix, reason))?;
    match (number, config.revision, &config.time) {
        (number, None, None) => Ok(number.map_or(RestorePoint::Newest, RestorePoint::Backup)),
        (number, Some(revision), None) => Ok(RestorePoint::Revision(revision, number)),
        (number, None, Some(text)) => {
            let time = parse(text)
                .map_err(|cause| BackupTaskError::InvalidTime(prefix, text.to_string(), cause))?;
            Ok(RestorePoint::Time(time, number))
        }
        _ => Err(BackupTaskError::TimeWithRevision(prefix)),
    }
}

/// Returns whether members without data must restore a backup instead of bootstrapping an empty
/// cluster. They must if the target has backups, or if the flags select a backup.
///
/// # Errors
///
/// Fails for the same reasons as [`has_backup`].
pub async fn must_restore(
    target: &BackupConfig,
    config: &RestoreConfig,
) -> Result<bool, BackupTaskError> {
    let selects_backup =
        config.source.is_some() || !matches!(restore_point(config)?, RestorePoint::Newest);
    // Do not access a read-only target, which may have been lost along with the cluster.
    if selects_backup && !target.saves {
        return Ok(true);
    }
    Ok(has_backup(target).await? || selects_backup)
}

/// Returns whether the target contains a backup.
///
/// # Errors
///
/// Returns an error if the target cannot be listed, or its disk is not mounted.
pub async fn has_backup(config: &BackupConfig) -> Result<bool, BackupTaskError> {
    let config = config.clone();
    run_on_thread(async move || {
        Ok(!list(&config, &open(&config)?, &BackupLedger::default()).await?.is_empty())
    })
    .await
}

/// Restores a backup for a new cluster with these bootstrap members. The `member` directory appears
/// atomically.
///
/// # Errors
///
/// Returns an error if the backup cannot be read, or the disk fails.
pub async fn restore(
    config: &Config,
    stores: &ChosenStores,
    bootstrap_members: &[Member],
) -> Result<(), BackupTaskError> {
    let backups = config.autopilot.backups.clone().ok_or(BackupTaskError::NoTarget)?;
    let stores = stores.clone();
    let root = config.storage.data_dir.clone();
    let scratch = config.storage.data_dir.join("restoring");
    // The real names need not be unique, so use placeholders. Each member publishes its own name
    // when it starts.
    let placeholder_name = |member: &Member| pki::hash(member.peer_urls.concat());
    let initial_cluster = bootstrap_members.iter().flat_map(|member| {
        member.peer_urls.iter().map(move |url| format!("{:.8}={url}", placeholder_name(member)))
    });
    let own_urls = config.peers.advertise_urls.to_strings();
    let mut restore = SnapshotRestore {
        snapshot: scratch.join("snapshot"),
        data_dir: scratch.join("data"),
        wal_dir: config.storage.wal_dir.clone(),
        name: format!("{:.8}", pki::hash(own_urls.concat())),
        peer_urls: own_urls.join(","),
        cluster: initial_cluster.collect::<Vec<_>>().join(","),
        token: pki::new_secret(),
        skips_hash_check: false,
        bump: None,
    };
    let new_urls = Vec::from_iter(bootstrap_members.iter().flat_map(|it| it.peer_urls.clone()));
    let settings = config.autopilot.restore.clone();
    let is_interactive = settings.is_interactive;
    let (stage, stage_receiver) = watch::channel(String::new());
    let work = run_on_thread(async move || {
        let report_stage = |text: String| drop(stage.send_replace(text));
        report_stage("listing the backups".into());
        recreate_directory(&scratch)?;
        let (restored, highest_revision) =
            write_snapshot(&backups, &settings, &scratch, &report_stage).await?;
        let RestoreOutcome { backup, revision, .. } = restored;
        let now_s = Timestamp::now().as_second();
        let highest = highest_revision.max(revision);
        let safe = safe_revision::choose(now_s, highest, backup.time.as_second());
        restore.bump = Some(safe.abs_diff(revision));
        let written = restore
            .run_allowing_existing_wal_dir(&stores, &mut |step| report_stage(step.to_string()));
        written?;
        fs::remove_file(&restore.snapshot)
            .and_then(|()| fs::rename(restore.data_dir.join("member"), root.join("member")))
            .and_then(|()| home::fsync_dir(&root))
            .and_then(|()| fs::remove_dir_all(&scratch))
            .map_err(|error| BackupTaskError::Move(scratch.display().to_string(), error))?;
        info!("number" = backup.number, "time" = %backup.time, "restored a backup");
        // At other addresses, this may be a drill beside production, so it makes a second tip. A
        // target that is full or read-only must not prevent a restore.
        if backups.saves
            && backup.peer_urls().iter().any(|url| new_urls.contains(url))
            && let Err(error) = retire_replaced(&backups, &backup).await
        {
            warn!("error" = %error, "failed to retire the backups of the replaced cluster");
        }
        Ok(())
    });
    let mut work = pin!(work);
    let started = Instant::now();
    loop {
        let outcome = timeout(PROGRESS_INTERVAL, &mut work).await;
        let seconds = started.elapsed().as_secs();
        let stage = stage_receiver.borrow().clone();
        match outcome {
            Ok(outcome) => return outcome,
            Err(_) if is_interactive => eprintln!("Restoring for {seconds} s: {stage}"),
            Err(_) => info!("seconds" = seconds, "stage" = stage, "still restoring"),
        }
    }
}

/// Merges the selected full backup and its incremental backups into the `snapshot` file in
/// `scratch`. Also returns the highest revision in the restore source and the backup target.
async fn write_snapshot(
    target: &BackupConfig,
    config: &RestoreConfig,
    scratch: &Path,
    report_stage: &dyn Fn(String),
) -> Result<(RestoreOutcome, i64), BackupTaskError> {
    let source_config = source_config(target, config);
    let point = restore_point(config)?;
    let store = open_to_restore(&source_config)?.with_scratch(scratch.to_owned());
    let add_flags = |error: backup::Error| error.with_alternative_flags(flag_prefix(config));
    let no_ledger = &BackupLedger::default();
    let source = list(&source_config, &store, no_ledger).await?;
    let target_store = open(target)?;
    let mut highest_revision = source.highest_revision().await;
    match list(target, &target_store, no_ledger).await {
        Ok(listed) => {
            highest_revision = highest_revision.max(listed.highest_revision().await);
            if target.saves {
                check_not_repeated(&source, &listed, config).await?;
            }
        }
        Err(error) if target.saves => return Err(error),
        // An unreadable target must not prevent a restore from another source, if the cluster will
        // not save to it.
        Err(_) => {}
    }
    let has_hash = |file: &Path, hash| {
        report_stage("verifying the hash".into());
        let checked =
            StateCopy::has_hash(&Parts::compiled_in(), file, &scratch.join("check"), hash);
        Ok(checked?)
    };
    let progress =
        |position, length| report_stage(format!("reading backup {position} of {length}"));
    let skip_flag = format!("{}skip-hash-check", flag_prefix(config));
    let mut options =
        RestoreOptions { progress: &progress, ..RestoreOptions::new(point, LEASE_TTL_S) };
    if !config.skips_hash_check {
        options.hash_check = Some((&has_hash, &skip_flag));
    }
    let restored =
        backup::restore(&store, &scratch.join("snapshot"), options).await.map_err(add_flags)?;
    for warning in &restored.warnings {
        match config.is_interactive {
            true => eprintln!("Warning: {warning}"),
            false => {
                warn!("reason" = warning, "the restored state may differ from the requested state")
            }
        }
    }
    match restored.unknown_leases {
        0 => {}
        count if config.is_interactive => {
            eprintln!("Warning: leases with an unknown TTL: {count}; they get {LEASE_TTL_S} s");
        }
        count => warn!("leases" = count, "ttl" = LEASE_TTL_S, "restored leases with a default TTL"),
    }
    Ok((restored, highest_revision))
}

/// Fails if the restore flags may be left over from an earlier disaster recovery. They must not
/// discard the writes that were backed up to `target` since then.
async fn check_not_repeated(
    source: &Catalog<'_>,
    target: &Catalog<'_>,
    config: &RestoreConfig,
) -> Result<(), BackupTaskError> {
    let Some(newest) = target.last_saved().await? else { return Ok(()) };
    // A relative time selects a different point on each run, so comparing restore points cannot
    // show whether the flag was used before. Assume that it was if the cluster has ever been
    // restored. The timeline's ancestors list the cluster's restores and forced starts.
    let may_be_left_over = config.time.as_deref().is_some_and(PastTime::is_relative)
        && newest.timeline().ancestors.iter().any(|fork| fork.cause != ForkCause::Forced);
    if may_be_left_over || source.last_saved().await?.is_none_or(|it| it.time != newest.time) {
        return Err(BackupTaskError::MayRepeatRestore(newest.number));
    }
    let selection = source.select(restore_point(config)?).await.map_err(|error| {
        BackupTaskError::NoSuchPoint(error.with_alternative_flags(flag_prefix(config)))
    })?;
    let mut later = source.successors(&selection.backup).await?.into_iter().map(|it| it.newest);
    let repeated = later.rfind(|later| was_restored_before(&selection, later));
    repeated.map_or(Ok(()), |later| Err(BackupTaskError::MayRepeatRestore(later.number)))
}

/// Returns whether the cluster that saved the `newest` backup may itself have been restored from
/// `selection`. Each restore forks the cluster's timeline, and a backup lists these forks.
#[must_use]
pub fn was_restored_before(selection: &BackupSelection, newest: &Manifest) -> bool {
    let selected = &selection.backup;
    let revision = selection.revision;
    let mut forks = newest.timeline().ancestors.iter().filter(|it| it.cause != ForkCause::Forced);
    match selected.timeline().id {
        Some(id) => forks.any(|fork| fork.parent == id && fork.revision == revision),
        None => selected.cluster_id() != newest.cluster_id(),
    }
}

/// Returns the settings for reading from the restore source, which defaults to the backup target.
fn source_config(target: &BackupConfig, config: &RestoreConfig) -> BackupConfig {
    let mut source_config = target.clone();
    source_config.saves &= config.source.is_none();
    source_config.target = config.source.clone().unwrap_or(source_config.target);
    source_config
}

fn flag_prefix(config: &RestoreConfig) -> &'static str {
    if config.is_interactive { "--" } else { "--autopilot-restore-" }
}
