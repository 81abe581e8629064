//! The backup schedule, which saves a backup whenever one is due and this member is the cluster's
//! backup writer (normally the leader).
//!
//! Each round inspects the backup target, saves a backup if one is due, prunes expired backups, and
//! reads some backups back to detect damage (*scrubbing*).
//!
//! The due time is derived from the backups in the target, so a new leader continues the same
//! schedule. If two members save concurrently, the target accepts only one of the two backups. A
//! manual backup does not postpone the next scheduled one, because it may come from a copy of the
//! cluster.
//!
//! Each backup also records a *backup clock*, a counter of elapsed time that the members advance
//! with their monotonic clocks. Pruning uses it so that a wrong wall clock cannot expire backups
//! early.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{
    BackupKind, BackupStore, Manifest, RetentionPolicy, SaveOptions, ScheduledSave, StoreOverview,
};
use client::Client;
use config::BackupConfig;
use host::Incident;
use jiff::Timestamp;
use metrics::Page;
use parking_lot::Mutex;
use recovery::succession::BackupProblemKind;
use services::Services;
use tokio::time::timeout;
use tracing::{info, warn};

use super::BackupTaskError;
use super::ownership::{is_backup_writer, newest_own_backup};
use super::target::{as_argument, is_directory, newest, open, overview, run_on_thread};
use super::target_state::TargetState;
use super::{mounts, problems, scratch};
use crate::pilot::Pilot;

/// The longest time between full backups, as with `etcdctl backup save`. Retention deletes only
/// whole chains.
const FULL_BACKUP_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The longest delay between rounds after a failure, and while a problem needs an operator.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The backup schedule of a member, with its metrics. Clones share their state.
#[derive(Clone)]
pub(super) struct BackupScheduler {
    /// The handle to the running member.
    pilot: Pilot,
    config: BackupConfig,
    stats: Arc<Mutex<ScheduleStats>>,
    target_state: Arc<Mutex<TargetState>>,
    started: Instant,
}

#[derive(Clone, Copy)]
struct ScheduleStats {
    /// The time of this cluster's newest scheduled backup, or of the schedule's creation if none is
    /// known.
    saved_at: Timestamp,
    has_backup: bool,
    failures: u64,
}

impl BackupScheduler {
    /// Creates a schedule, without accessing the target.
    pub(super) fn new(pilot: &Pilot, config: BackupConfig) -> Self {
        let stats = ScheduleStats { saved_at: Timestamp::now(), has_backup: false, failures: 0 };
        Self {
            pilot: pilot.clone(),
            config,
            stats: Arc::new(Mutex::new(stats)),
            target_state: Arc::default(),
            started: Instant::now(),
        }
    }

    /// Adds the backup metrics to `page`.
    pub(super) fn write_metrics(&self, page: &mut Page) {
        let ScheduleStats { saved_at, has_backup, failures } = *self.stats.lock();
        page.add("etcdd_backup_age_seconds", &[], age(saved_at).as_secs_f64());
        problems::write_metrics(&self.pilot, page);
        let is_broken = self.target_state.lock().is_broken(self.started.elapsed());
        page.add("etcdd_backup_chain_broken", &[], is_broken);
        page.add("etcdd_backup_exists", &[], has_backup);
        page.add("etcdd_backup_failures_total", &[], failures);
        page.add("etcdd_backup_interval_seconds", &[], self.config.interval.as_secs_f64());
    }

    /// Runs rounds until the future is dropped. `services` must act as the `root` user.
    pub(super) async fn run(self, services: Services) {
        let handle = &self.pilot.handle;
        let mut leader_status = handle.cluster().watch_leader_status();
        let retry_delay = RETRY_DELAY_MAX.min(self.config.interval);
        loop {
            let is_leader = leader_status.borrow_and_update().ready;
            let scheduler = self.clone();
            let services = services.clone();
            let outcome = self
                .supervise(run_on_thread(async move || scheduler.run_round(services).await))
                .await;
            handle.set_saves_backups(outcome.is_ok() && !self.target_state.lock().has_failed);
            let pause = match outcome {
                Ok(None) => retry_delay / 4,
                Ok(Some(due_in)) if self.pilot.keyspace.backup_problems.lock().is_empty() => due_in,
                Ok(Some(due_in)) => due_in.min(retry_delay),
                Err(error) => {
                    self.stats.lock().failures += 1;
                    let summary = match is_leader || self.target_state.lock().has_failed {
                        true => "failed to save a backup",
                        false => "failed to use --backup-target",
                    };
                    warn!("error" = %error, "{summary}");
                    let text = format!("member {} {summary}", handle.identity().node);
                    handle.cluster().record_incident(&Incident::Backup(text), &error.to_string());
                    retry_delay
                }
            };
            drop(timeout(pause, leader_status.wait_for(|status| status.ready && !is_leader)).await);
        }
    }

    /// Waits for a round to finish, however long it takes. A hung thread cannot be killed, so no
    /// second round is started meanwhile.
    ///
    /// While the round is overdue, this function probes the target, to distinguish a slow backup
    /// from a hung target. If the target hangs, this member reports that it cannot save backups, so
    /// that another member can take over.
    async fn supervise<T>(&self, round: impl Future<Output = T>) -> T {
        let handle = &self.pilot.handle;
        let probe_timeout = self.pilot.config.request_timeout();
        let mut round = pin!(round);
        let mut probe = None;
        loop {
            if let Ok(outcome) = timeout(self.config.interval.max(probe_timeout), &mut round).await
            {
                return outcome;
            }
            let reason = "the target hangs, or a backup takes longer than --backup-interval";
            warn!("reason" = reason, "still waiting for --backup-target");
            let text = format!("member {} waits for the target", handle.identity().node);
            handle.cluster().record_incident(&Incident::Backup(text), reason);

            let config = self.config.clone();
            let running_probe = probe.get_or_insert_with(|| {
                Box::pin(run_on_thread(async move || {
                    newest(&config).await?;
                    // Only a directory gets a write test. Bucket requests have timeouts, and the
                    // credentials may not allow deletes.
                    if is_directory(&config) {
                        open(&config)?.check_writable(&pki::new_secret()).await?;
                    }
                    Ok(())
                }))
            });
            let probed = timeout(probe_timeout, running_probe).await;
            probe.take_if(|_| probed.is_ok());
            handle.set_saves_backups(
                matches!(probed, Ok(Ok(()))) && !self.target_state.lock().has_failed,
            );
        }
    }

    /// Saves a backup if one is due and this member is the backup writer. Returns the time until
    /// the next backup, or `None` if it is overdue.
    async fn run_round(&self, services: Services) -> Result<Option<Duration>, BackupTaskError> {
        let (overview, own_newest) = self.inspect_target().await?;
        let newest = overview.newest();
        let waited = newest
            .map(|backup| (backup.clock().elapsed_ms, self.time_since_backup(backup)))
            .unwrap_or_default();
        let was_damaged = newest.is_some_and(|backup| {
            self.target_state.lock().damaged_chain == Some(backup.chain_number())
        });
        let due_in = own_newest.as_ref().and_then(|own_newest| {
            self.due_in(own_newest).or_else(|| self.full_backup_delay(own_newest))
        });
        if due_in.is_some() && !was_damaged || !is_backup_writer(&self.pilot).await {
            return Ok(due_in);
        }
        let outcome = self.save_and_maintain(services, own_newest, waited, was_damaged).await;
        self.target_state.lock().has_failed = outcome.is_err();
        outcome
    }

    /// Saves a backup, prunes and scrubs. Returns the time until the next backup, or `None` if it
    /// is overdue.
    ///
    /// `own_newest` is this cluster's newest backup. `waited` is the backup clock of the target's
    /// newest backup, and the time since this member first saw that value.
    async fn save_and_maintain(
        &self,
        services: Services,
        own_newest: Option<Manifest>,
        waited: (u64, Duration),
        was_damaged: bool,
    ) -> Result<Option<Duration>, BackupTaskError> {
        let scratch = scratch::prepare(&self.pilot, &self.config)?;
        let store = open(&self.config)?.with_scratch(scratch.clone());
        let saved = match scratch::check_space(&self.pilot, &self.config, &scratch) {
            Ok(()) => self.save(&store, &Client::over(services), waited, was_damaged).await,
            Err(error) if is_directory(&self.config) => Err(error),
            // Skip pruning, because pruning a bucket needs local disk space too.
            Err(error) => return Err(error),
        };
        let (overview, latest) = self.inspect_target().await?;
        let has_newer_backup =
            latest.as_ref().map(|backup| backup.number) > own_newest.map(|backup| backup.number);
        let saved = match (saved, latest) {
            (Ok(saved), _) => saved,
            // Another member or a manual backup won the race.
            (Err(_), Some(latest)) if has_newer_backup => return Ok(self.due_in(&latest)),
            (Err(error), latest) => {
                // Prune despite the failure, because expired chains may have filled the target.
                if let Some(latest) = latest {
                    self.prune(&store, &latest).await;
                }
                return Err(error);
            }
        };
        // Every kind other than `Changes` (an incremental backup) starts a new chain.
        if saved.kind != BackupKind::Changes {
            let problem = overview.problem(&as_argument(&self.config), &self.config.recipients);
            problem.inspect(|problem| problems::log(&self.pilot, problem));
        }
        self.prune(&store, &saved).await;
        let is_damaged = self.scrub(&store, &saved).await;
        // Replace a damaged chain at once, but not twice in a row. Otherwise a target that damages
        // every new file would cause a flood of full backups.
        Ok(self.due_in(&saved).filter(|_| !is_damaged || was_damaged))
    }

    /// Lists the target, and updates the metrics and the reported problems. Returns the overview of
    /// the target, and this cluster's newest backup.
    async fn inspect_target(&self) -> Result<(StoreOverview, Option<Manifest>), BackupTaskError> {
        let pilot = &self.pilot;
        let config = &self.config;
        let overview = overview(config).await?;
        if !overview.newest().is_some_and(Manifest::is_target_confirmed) {
            mounts::check_recorded_mount(pilot, config, as_argument(config))?;
        }
        // Catch up with the leader first, which `has_quorum` does as a side effect. A lagging
        // member may not have applied the ID of the newest backup, and would then attribute that
        // backup to another cluster.
        pilot.has_quorum().await;
        let own_newest = newest_own_backup(pilot, &overview)?.cloned();
        let problem = overview.problem(&as_argument(config), &config.recipients);
        problems::set(pilot, &problems::TARGET_PROBLEM_KINDS, problem);
        if own_newest.as_ref().map(|backup| backup.number)
            == overview.newest().map(|backup| backup.number)
        {
            problems::set(pilot, &[BackupProblemKind::Refused], None);
        }
        let Some(own_newest) = own_newest else { return Ok((overview, None)) };
        if own_newest.provenance().member != pilot.handle.identity().node.0 {
            problems::set(pilot, &[BackupProblemKind::PruneFailed], None);
        }
        if is_directory(config)
            && let Err(error) = mounts::record_mount_point(pilot, &config.target)
        {
            warn!("error" = %error, "failed to record the mount point of the backup target");
        }
        if let Some(time) = own_newest.scheduled_time() {
            let mut stats = self.stats.lock();
            stats.saved_at = time;
            stats.has_backup = true;
        }
        Ok((overview, Some(own_newest)))
    }

    /// Returns the monotonic time since this member first saw the backup clock value that `newest`
    /// records.
    fn time_since_backup(&self, newest: &Manifest) -> Duration {
        self.target_state.lock().timer.observe(newest.clock().elapsed_ms, self.started.elapsed())
    }

    /// Returns the time from now until the successor of `backup` is due, or `None` if it is
    /// overdue.
    fn due_in(&self, backup: &Manifest) -> Option<Duration> {
        self.config.interval.checked_sub(age(backup.scheduled_time()?))
    }

    /// Returns how long to delay an overdue backup, if that backup has to be a full one. The delay
    /// keeps full backups from running back to back.
    fn full_backup_delay(&self, newest: &Manifest) -> Option<Duration> {
        let compacted = self.pilot.keyspace.data.peek(|state| state.snapshot.compacted()).0;
        let pause = self.target_state.lock().full_backup_delay(
            self.started.elapsed(),
            newest.revision,
            compacted,
        )?;
        info!("delay" = ?pause, "delaying a full backup, because the last backup has just ended");
        Some(pause)
    }

    async fn save(
        &self,
        store: &BackupStore,
        client: &Client,
        waited: (u64, Duration),
        is_damaged: bool,
    ) -> Result<Manifest, BackupTaskError> {
        let was_overtaken = self.target_state.lock().was_overtaken;
        let options = SaveOptions {
            full_every: FULL_BACKUP_INTERVAL.min(self.config.keep_for),
            allow_new_cluster: false,
            scheduled: Some(ScheduledSave {
                waited,
                interval: self.config.interval,
                is_damaged,
                was_overtaken,
            }),
        };
        let started = self.started.elapsed();
        let saved = backup::save(client, store, options, |_| {}).await;
        self.target_state.lock().was_overtaken =
            saved.as_ref().is_err_and(backup::Error::is_overtaken);
        let refusal = saved.as_ref().err().filter(|error| error.is_refusal());
        self.set_problem(BackupProblemKind::Refused, refusal);
        let saved = saved?;
        self.target_state.lock().record_save(started..self.started.elapsed(), self.config.interval);
        let Manifest { number, revision, .. } = &saved.backup;
        let kind = saved.backup.describe_kind();
        info!("number" = number, "revision" = revision, "kind" = %kind, "saved a backup");
        let text = format!("backup {number} was saved, up to revision {revision}");
        self.pilot.handle.cluster().record_incident(&Incident::Backup(text), &kind);
        if let Some(reason) = saved.identity_error {
            warn!("error" = %reason, "failed to commit a backup's identity");
        }
        if let Some(reason) = saved.cleanup_error {
            warn!("error" = %reason, "failed to remove the files of an interrupted backup");
        }
        if saved.backup.kind == BackupKind::ChainIncomplete && !is_damaged {
            self.report_broken_chain(&format!(
                "a file before backup {number} is missing or damaged"
            ));
        }
        Ok(saved.backup)
    }

    async fn prune(&self, store: &BackupStore, newest: &Manifest) {
        let clock = Some(newest.clock().advanced_by(self.time_since_backup(newest)));
        if !self.target_state.lock().may_prune(self.started.elapsed()) {
            return;
        }
        let period = self.config.keep_for;
        let own_newest = Some(newest.number);
        let pruned =
            backup::prune(store, RetentionPolicy { chains: 1, period, own_newest, clock }).await;
        self.set_problem(BackupProblemKind::PruneFailed, pruned.as_ref().err());
        let mut target_state = self.target_state.lock();
        match pruned {
            Ok(_) => target_state.prune_succeeded(),
            Err(error) => {
                let pause = target_state.prune_failed(self.started.elapsed(), self.config.interval);
                warn!("error" = %error, "retry-in" = ?pause, "failed to delete expired backups");
            }
        }
    }

    fn set_problem(&self, kind: BackupProblemKind, error: Option<&backup::Error>) {
        let target = &as_argument(&self.config);
        let recipients = &self.config.recipients;
        let problem =
            error.map(|cause| backup::problem(kind, vec![cause.to_string()], (target, recipients)));
        problems::set(&self.pilot, &[kind], problem);
    }

    /// Reads back some backups in the chain of `saved`, and returns whether one is damaged.
    async fn scrub(&self, store: &BackupStore, saved: &Manifest) -> bool {
        let mut budget = self.target_state.lock().scrub;
        budget.set_interval(self.config.interval);
        let damage = backup::scrub(store, saved, &mut budget).await.unwrap_or_else(|error| {
            self.stats.lock().failures += 1;
            warn!("error" = %error, "failed to read a backup back");
            None
        });
        self.target_state.lock().scrub = budget;
        let Some(damage) = damage else { return false };
        self.target_state.lock().damaged_chain = Some(saved.chain_number());
        self.report_broken_chain(&damage.to_string());
        true
    }

    fn report_broken_chain(&self, reason: &str) {
        let summary = "the backup chain is broken, so a full backup replaces it";
        self.target_state.lock().broken_at = Some(self.started.elapsed());
        warn!("reason" = reason, "{summary}");
        self.pilot.handle.cluster().record_incident(&Incident::Backup(summary.to_owned()), reason);
    }
}

/// Returns the age of `time`. A time in the future counts as equally far in the past, so that a
/// single wrong timestamp does not stop all backups.
fn age(time: Timestamp) -> Duration {
    Timestamp::now().duration_since(time).unsigned_abs()
}
