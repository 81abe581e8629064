//! Bootstraps a cluster from a backup.
//!
//! The restore bumps the revision above any that clients may have seen, so that their caches and
//! watches notice the lost writes.

use std::fs;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use backup::{BackupSelection, Manifest, PastTime, RestoreOptions, RestoreOutcome, RestorePoint};
use config::{AutopilotConfig, BackupConfig, Config, RestoreConfig};
use datadir::etcd::Restore;
use datadir::{ChosenStores, Parts, StateCopy};
use jiff::{Timestamp, Zoned};
use recovery::ForkCause;
use state::Member;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use super::BackupTaskError;
use super::target::{newest, open, open_to_restore, recreate_directory, run_on_thread};

/// How often a restore reports its progress. A shorter restore reports none.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The start of 2026. A restored cluster's revision is the number of microseconds since then. No
/// cluster writes once per microsecond, so a later restore starts at a higher revision, even if it
/// knows nothing about the earlier one.
const BUMP_EPOCH: Timestamp = Timestamp::constant(1_767_225_600, 0);

/// One revision per microsecond.
const BUMP_PER_SECOND: u64 = 1_000_000;

/// The revision bump that Kubernetes recommends. It applies if a backup's revision is already above
/// the clock-based one, as with a wrong clock. [`BUMP_PER_SECOND`] is added for each second of the
/// backup's age.
const BUMP_MIN: u64 = 1_000_000_000;

/// The TTL in seconds for a lease that is missing from the backups. `etcdctl backup restore` uses
/// the same default.
const LEASE_TTL_S: i64 = 60;

/// Validates the backup and restore flags, without accessing a target.
///
/// # Errors
///
/// Returns an error if a flag is malformed.
pub fn check_flags(config: &AutopilotConfig) -> Result<(), BackupTaskError> {
    for backups in
        config.backups.iter().flat_map(|it| [it.clone(), source_config(it, &config.restore)])
    {
        open(&backups)?;
    }
    // Check only the syntax of the time. If a time of day is left over from an earlier restore, it
    // must not keep the member from starting earlier in the day.
    let now = Zoned::now();
    let parse = |text: &str| PastTime::parse(text, &now).map(|_| now.timestamp());
    parse_restore_point(&config.restore, parse).map(drop)
}

/// Returns the restore point that the flags select.
///
/// # Errors
///
/// Returns an error if the flags are malformed, or contradict each other.
pub fn restore_point(config: &RestoreConfig) -> Result<RestorePoint, BackupTaskError> {
    parse_restore_point(config, |text| PastTime::parse_past(text, &Zoned::now()))
}

fn parse_restore_point(
    config: &RestoreConfig,
    parse: impl Fn(&str) -> Result<Timestamp, &'static str>,
) -> Result<RestorePoint, BackupTaskError> {
    let flag = flag_prefix(config);
    if config.number.into_iter().chain(config.revision).any(|value| value <= 0) {
        return Err(BackupTaskError::PointNotPositive(flag));
    }
    match (config.number.map(i64::unsigned_abs), config.revision, &config.time) {
        (number, None, None) => Ok(number.map_or(RestorePoint::Newest, RestorePoint::Number)),
        (number, Some(revision), None) => Ok(RestorePoint::Revision(revision, number)),
        (number, None, Some(text)) => {
            let time = parse(text)
                .map_err(|why| BackupTaskError::InvalidTime(flag, text.to_string(), why))?;
            Ok(RestorePoint::Time(time, number))
        }
        _ => Err(BackupTaskError::TimeWithRevision(flag)),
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
        // The second call fails if all manifests are damaged, so such a target never counts as
        // empty.
        Ok(newest(&config).await?.is_some() || backup::newest(&open(&config)?).await?.is_some())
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
    let (backups, stores) = (
        config.cluster.autopilot.backups.clone().ok_or(BackupTaskError::NoTarget)?,
        stores.clone(),
    );
    let (root, scratch) = (config.data_dir.clone(), config.data_dir.join("restoring"));
    // The real names need not be unique, so use placeholders. Each member publishes its own name
    // when it starts.
    let placeholder_name = |it: &Member| pki::hash(it.peer_urls.concat());
    let initial_cluster = bootstrap_members.iter().flat_map(|it| {
        it.peer_urls.iter().map(move |url| format!("{:.8}={url}", placeholder_name(it)))
    });
    let own_urls = config.advertise_peer_urls.to_strings();
    let mut restore = Restore {
        snapshot: scratch.join("snapshot"),
        data_dir: scratch.join("data"),
        wal_dir: config.wal_dir.clone(),
        name: format!("{:.8}", pki::hash(own_urls.concat())),
        peer_urls: own_urls.join(","),
        cluster: initial_cluster.collect::<Vec<_>>().join(","),
        token: pki::new_secret(),
        skips_hash_check: false,
        bump: BUMP_MIN,
    };
    let settings = config.cluster.autopilot.restore.clone();
    let (is_interactive, (stage, stage_receiver)) =
        (settings.is_interactive, watch::channel(String::new()));
    let work = run_on_thread(async move || {
        let report = |text: String| drop(stage.send_replace(text));
        report("listing the backups".into());
        recreate_directory(&scratch)?;
        let (restored, newest) = write_snapshot(&backups, &settings, &scratch, &report).await?;
        let RestoreOutcome { backup, revision, .. } = restored;
        restore.bump = bump(Timestamp::now(), backup.time, revision, newest);
        let written = restore.run_in_place(&stores, &mut |step| report(step.to_string()));
        written?;
        fs::remove_file(&restore.snapshot)
            .and_then(|()| fs::rename(restore.data_dir.join("member"), root.join("member")))
            .and_then(|()| home::fsync_dir(&root))
            .and_then(|()| fs::remove_dir_all(&scratch))
            .map_err(|error| BackupTaskError::Move(scratch.display().to_string(), error))?;
        info!("number" = backup.number, "time" = %backup.time, "restored a backup");
        Ok(())
    });
    let (mut work, started) = (pin!(work), Instant::now());
    loop {
        let outcome = timeout(PROGRESS_INTERVAL, &mut work).await;
        let (seconds, stage) = (started.elapsed().as_secs(), stage_receiver.borrow().clone());
        match outcome {
            Ok(outcome) => return outcome,
            Err(_) if is_interactive => eprintln!("Restoring for {seconds} s: {stage}"),
            Err(_) => info!("seconds" = seconds, "stage" = stage, "still restoring"),
        }
    }
}

/// Returns the amount to add to `revision`, which was backed up at the time `saved`. The result
/// also exceeds `newest`, the highest revision in any backup, because clients may have seen it.
fn bump(now: Timestamp, saved: Timestamp, revision: i64, newest: i64) -> u64 {
    let since = |time| now.duration_since(time).as_secs().max(0).unsigned_abs() * BUMP_PER_SECOND;
    let (revision, highest) = (revision.unsigned_abs(), newest.max(revision).unsigned_abs());
    match since(BUMP_EPOCH) {
        by_clock if by_clock > highest => by_clock - revision,
        _ => highest - revision + BUMP_MIN + since(saved),
    }
}

/// Merges the selected backup chain into the `snapshot` file in `scratch`. Also returns the highest
/// revision in the restore source and the backup target.
async fn write_snapshot(
    target: &BackupConfig,
    config: &RestoreConfig,
    scratch: &Path,
    report: &dyn Fn(String),
) -> Result<(RestoreOutcome, i64), BackupTaskError> {
    let (source_config, point) = (source_config(target, config), restore_point(config)?);
    let store = open_to_restore(&source_config)?.with_scratch(scratch.to_owned());
    let source_newest = newest(&source_config).await?;
    // An unreadable target must not prevent a restore from another source, if the cluster will not
    // save to it.
    let target_newest =
        newest(target).await.or_else(|why| if target.saves { Err(why) } else { Ok(None) })?;
    if let Some(target_newest) = target_newest.as_ref().filter(|_| target.saves) {
        let selected = backup::select(&store, point).await;
        let selected = selected.map_err(BackupTaskError::NoSuchPoint)?;
        // A relative time selects a different point on each run, so any earlier restore may have
        // used this flag.
        let may_be_left_over = config.time.as_deref().is_some_and(PastTime::is_relative)
            && target_newest
                .timeline()
                .ancestors
                .iter()
                .any(|fork| fork.cause != ForkCause::Forced);
        // Flags left over from one disaster recovery must not discard newer writes during the next
        // one.
        if source_newest.as_ref().map(|it| it.time) != Some(target_newest.time)
            || was_restored_before(&selected, target_newest)
            || may_be_left_over
        {
            return Err(BackupTaskError::MayRepeatRestore(target_newest.number));
        }
    }
    let has_hash = |file: &Path, hash| {
        report("verifying the hash".into());
        let checked =
            StateCopy::has_hash(&Parts::compiled_in(), file, &scratch.join("check"), hash);
        Ok(checked?)
    };
    let progress = |position, length| report(format!("reading backup {position} of {length}"));
    let flag = format!("{}skip-hash-check", flag_prefix(config));
    let mut options =
        RestoreOptions { progress: &progress, ..RestoreOptions::new(point, LEASE_TTL_S) };
    if !config.skips_hash_check {
        options.hash_check = Some((&has_hash, &flag));
    }
    let restored = backup::restore(&store, &scratch.join("snapshot"), options).await?;
    for warning in &restored.warnings {
        match config.is_interactive {
            true => eprintln!("Warning: {warning}"),
            false => warn!("reason" = warning, "the restored state may not be the wanted one"),
        }
    }
    match restored.unknown_leases {
        0 => {}
        count if config.is_interactive => {
            eprintln!("Warning: leases with an unknown TTL: {count}; they get {LEASE_TTL_S} s");
        }
        count => warn!("leases" = count, "ttl" = LEASE_TTL_S, "restored leases with a default TTL"),
    }
    Ok((
        restored,
        source_newest.iter().chain(&target_newest).map(|backup| backup.revision).fold(0, i64::max),
    ))
}

/// Returns whether the cluster that saved the `newest` backup may itself have been restored from
/// `selection`.
#[must_use]
pub fn was_restored_before(selection: &BackupSelection, newest: &Manifest) -> bool {
    let (selected, revision) = (&selection.backup, selection.revision);
    let mut forks = newest.timeline().ancestors.iter();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_restore_gets_a_higher_revision_even_from_a_newer_backup() {
        let day = |number| BUMP_EPOCH + Duration::from_hours(24) * number;
        let first = 10 + bump(day(30), day(20), 10, 10);
        let second = 20 + bump(day(30) + Duration::from_secs(1), day(29), 20, 20);
        assert!(first < second, "{first} {second}");

        let seen = second.cast_signed() + 5;
        let third = second + bump(day(30) + Duration::from_secs(2), day(30), seen - 5, seen);
        let fourth = 10 + bump(day(30) + Duration::from_secs(3), day(20), 10, 10);
        assert!(seen.unsigned_abs() < third && third < fourth, "{seen} {third} {fourth}");
        assert_eq!(bump(Timestamp::UNIX_EPOCH, day(20), 10, 15), BUMP_MIN + 5);
    }
}
