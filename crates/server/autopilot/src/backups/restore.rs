//! Bootstraps a cluster from a backup.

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

/// How often a restore says what it is doing. A short one says nothing.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A restored cluster starts at the number of microseconds since this time, 2026-01-01. No cluster
/// writes that fast, so a later restore starts higher, even without a trace of the earlier one.
const BUMP_EPOCH: Timestamp = Timestamp::constant(1_767_225_600, 0);

/// The microseconds of a second.
const BUMP_PER_SECOND: u64 = 1_000_000;

/// If a backup is beyond that number, as with a wrong clock, the revision rises by this, as
/// Kubernetes recommends, and by [`BUMP_PER_SECOND`] for each second of the backup's age.
const BUMP_MIN: u64 = 1_000_000_000;

/// The TTL in seconds of a lease that the backups lack. It is that of `etcdctl backup restore`.
const LEASE_TTL_S: i64 = 60;

/// Checks the flags for backups and restores, without any access to a target.
///
/// # Errors
///
/// When one is malformed.
pub fn check_flags(config: &AutopilotConfig) -> Result<(), BackupTaskError> {
    for backups in
        config.backups.iter().flat_map(|it| [it.clone(), source_config(it, &config.restore)])
    {
        open(&backups)?;
    }
    // A leftover time of day must not keep a member from starting before that time.
    let now = Zoned::now();
    let parse = |text: &str| PastTime::parse(text, &now).map(|_| now.timestamp());
    parse_restore_point(&config.restore, parse).map(drop)
}

/// The state that the flags select.
///
/// # Errors
///
/// When they are malformed, or contradict each other.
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

/// Whether empty members must not bootstrap an empty cluster: there are backups, or the flags name
/// some.
///
/// # Errors
///
/// As [`has_backup`].
pub async fn must_restore(
    target: &BackupConfig,
    config: &RestoreConfig,
) -> Result<bool, BackupTaskError> {
    let selects_backup =
        config.source.is_some() || !matches!(restore_point(config)?, RestorePoint::Newest);
    // A target that is only read may be lost along with the cluster.
    if selects_backup && !target.saves {
        return Ok(true);
    }
    Ok(has_backup(target).await? || selects_backup)
}

/// Whether the target has a backup.
///
/// # Errors
///
/// When it cannot be listed, or its disk is not mounted.
pub async fn has_backup(config: &BackupConfig) -> Result<bool, BackupTaskError> {
    let config = config.clone();
    run_on_thread(async move || {
        // The second call fails if there are only damaged manifests.
        Ok(newest(&config).await?.is_some() || backup::newest(&open(&config)?).await?.is_some())
    })
    .await
}

/// Writes the folder `member` of a cluster with these founders, at once or not at all.
///
/// # Errors
///
/// When the backup cannot be read, or the disk fails.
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
    // Each member publishes its own name later, and names need not differ.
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

/// What is added to a revision that was saved at this time. Clients may have seen the `newest`
/// revision of any backup, too.
fn bump(now: Timestamp, saved: Timestamp, revision: i64, newest: i64) -> u64 {
    let since = |time| now.duration_since(time).as_secs().max(0).unsigned_abs() * BUMP_PER_SECOND;
    let (revision, highest) = (revision.unsigned_abs(), newest.max(revision).unsigned_abs());
    match since(BUMP_EPOCH) {
        by_clock if by_clock > highest => by_clock - revision,
        _ => highest - revision + BUMP_MIN + since(saved),
    }
}

/// Writes the file `snapshot`. Also returns the highest revision of the source and the target.
async fn write_snapshot(
    target: &BackupConfig,
    config: &RestoreConfig,
    scratch: &Path,
    report: &dyn Fn(String),
) -> Result<(RestoreOutcome, i64), BackupTaskError> {
    let (source_config, point) = (source_config(target, config), restore_point(config)?);
    let store = open_to_restore(&source_config)?.with_scratch(scratch.to_owned());
    let source_newest = newest(&source_config).await?;
    // A target that is only read must not prevent a restore from another source.
    let target_newest =
        newest(target).await.or_else(|why| if target.saves { Err(why) } else { Ok(None) })?;
    if let Some(target_newest) = target_newest.as_ref().filter(|_| target.saves) {
        let selected = backup::select(&store, point).await;
        let selected = selected.map_err(BackupTaskError::NoSuchPoint)?;
        // A relative time selects another point each time, so any earlier restore may have used it.
        let may_be_left_over = config.time.as_deref().is_some_and(PastTime::is_relative)
            && target_newest
                .timeline()
                .ancestors
                .iter()
                .any(|fork| fork.cause != ForkCause::Forced);
        // Flags that are left over from one disaster must not discard later writes in the next one.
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

/// Whether the newest backup's cluster may have been restored from this point.
#[must_use]
pub fn was_restored_before(selection: &BackupSelection, newest: &Manifest) -> bool {
    let (selected, revision) = (&selection.backup, selection.revision);
    let mut forks = newest.timeline().ancestors.iter();
    match selected.timeline().id {
        Some(id) => forks.any(|fork| fork.parent == id && fork.revision == revision),
        None => selected.cluster_id() != newest.cluster_id(),
    }
}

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
