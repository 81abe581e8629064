//! The backup schedule, which saves a backup whenever one is due and this member is the cluster's
//! backup writer (normally the leader).
//!
//! Each round inspects the backup target, saves a backup if one is due, prunes expired backups, and
//! reads some backups back to detect damage (*scrubbing*).
//!
//! The due time is derived from the backups in the target, so a new leader continues the same
//! schedule. A manual backup does not postpone the next scheduled one.
//!
//! Each backup also records a *backup clock*, a counter of elapsed time that the members advance
//! with their monotonic clocks. Pruning uses it so that a wrong wall clock cannot expire backups
//! early.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{
    BackupKind, BackupStore, Catalog, Manifest, RetentionPolicy, SaveOptions, SaveOutcome,
    ScheduledSave, ShortenedBackups,
};
use client::Client;
use config::BackupConfig;
use host::Incident;
use jiff::Timestamp;
use metrics::Page;
use parking_lot::Mutex;
use recovery::BackupProblemKind;
use recovery::ledger::BackupLedger;
use services::Services;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tracing::{info, warn};

use super::BackupTaskError;
use super::spool::RunningSpool;
use super::target::{as_argument, is_directory, last_saved, list, open, own_newest, run_on_thread};
use super::target_state::TargetState;
use super::writer::is_backup_writer;
use super::{mounts, problems, scratch};
use crate::pilot::Pilot;

/// The longest time between full backups, as with `etcdctl backup save`. Retention deletes only
/// whole chains.
const FULL_BACKUP_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The longest delay between rounds after a failure, and while a problem needs an operator.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// A prune lists the whole target, so it runs only this often in a retention period. Backups then
/// expire at most a hundredth of the period late.
const PRUNES_PER_PERIOD: u32 = 100;

/// The longest time between two listings of the whole target.
const SURVEY_INTERVAL: Duration = Duration::from_hours(1);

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

/// What the rounds of a running schedule share.
#[derive(Clone)]
struct RoundContext {
    /// The member's API, as the `root` user.
    services: Services,
    /// The member's runtime, which outlives that of a round.
    runtime: Handle,
    spool: Arc<Mutex<Option<RunningSpool>>>,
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
        let context = RoundContext { services, runtime: Handle::current(), spool: Arc::default() };
        loop {
            let is_leader = leader_status.borrow_and_update().ready;
            let scheduler = self.clone();
            let context = context.clone();
            let outcome = self
                .supervise(run_on_thread(async move || scheduler.run_round(&context).await))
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
                    last_saved(&config).await?;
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
    async fn run_round(&self, context: &RoundContext) -> Result<Option<Duration>, BackupTaskError> {
        let store = open(&self.config)?;
        let (catalog, newest) = self.inspect_target(&store).await?;
        let previous = match &newest {
            Some(newest) => Some(newest.clone()),
            None => catalog.last_saved().await?,
        };
        let waited = previous.map(|it| (it.clock().elapsed_ms, self.time_since_backup(&it)));
        let was_damaged = newest.as_ref().is_some_and(|backup| {
            self.target_state.lock().damaged_chain == Some(backup.chain_number())
        });
        let due_in = newest.as_ref().and_then(|newest| self.due_in(newest));
        let is_due = due_in.is_none() || was_damaged;
        if (is_due || context.spool.lock().is_some()) && !is_backup_writer(&self.pilot).await {
            *context.spool.lock() = None;
            return Ok(due_in);
        }
        if !is_due {
            return Ok(due_in);
        }
        let schedule = ScheduledSave {
            waited: waited.unwrap_or_default(),
            interval: self.config.interval,
            is_damaged: was_damaged,
            spool: None,
        };
        let outcome = self.save_and_maintain(context, newest, schedule).await;
        self.target_state.lock().has_failed = outcome.is_err();
        outcome
    }

    /// Saves a backup, prunes and scrubs. Returns the time until the next backup, or `None` if it
    /// is overdue. `newest` is this cluster's newest backup.
    async fn save_and_maintain(
        &self,
        context: &RoundContext,
        newest: Option<Manifest>,
        schedule: ScheduledSave<'_>,
    ) -> Result<Option<Duration>, BackupTaskError> {
        let scratch = scratch::prepare(&self.pilot, &self.config)?;
        let store = open(&self.config)?.with_scratch(scratch.clone());
        let saved = match scratch::check_space(&self.pilot, &self.config, &scratch) {
            Ok(()) => self.save_with_spool(context, &store, schedule, scratch).await,
            Err(error) if is_directory(&self.config) => Err(error),
            // Skip pruning, because pruning a bucket needs local disk space too.
            Err(error) => return Err(error),
        };
        let (catalog, latest) = self.inspect_target(&store).await?;
        // Prune despite a failure, because expired chains may have filled the target.
        if let Some(latest) = &latest {
            self.prune(&store, latest).await;
        }
        let has_newer = |latest: &Manifest| newest.is_none_or(|it| it.number < latest.number);
        let saved = match (saved, latest.filter(has_newer)) {
            (Ok(saved), _) => saved,
            // In the flat format, another member or a manual backup can win the race for a number.
            (Err(_), Some(latest)) => return Ok(self.due_in(&latest)),
            (Err(error), None) => return Err(error),
        };
        let is_damaged = self.scrub(&catalog, &saved).await;
        // Replace a damaged chain at once, but not twice in a row. Otherwise a target that damages
        // every new file would cause a flood of full backups.
        Ok(self.due_in(&saved).filter(|_| !is_damaged || schedule.is_damaged))
    }

    /// Lists the target, and updates the metrics and the reported problems. Also returns this
    /// cluster's newest backup.
    async fn inspect_target<'a>(
        &self,
        store: &'a BackupStore,
    ) -> Result<(Catalog<'a>, Option<Manifest>), BackupTaskError> {
        let pilot = &self.pilot;
        let config = &self.config;
        let catalog = self.list_target(store).await?;
        // Catch up with the leader first, which `has_quorum` does as a side effect. A lagging
        // member may not have applied the ID of the newest backup, and would then attribute that
        // backup to another cluster.
        pilot.has_quorum().await;
        let newest = own_newest(pilot, &catalog).await?;
        let is_confirmed = Manifest::is_target_confirmed;
        if !newest.as_ref().is_some_and(is_confirmed)
            && !catalog.last_saved().await?.as_ref().is_some_and(is_confirmed)
        {
            mounts::check_recorded_mount(pilot, config, as_argument(config))?;
        }
        let problem = catalog.problem(&as_argument(config), &config.recipients).await;
        problems::set(pilot, &problems::TIP_PROBLEM_KINDS, problem);
        let Some(newest) = newest else { return Ok((catalog, None)) };
        if newest.member() != pilot.handle.identity().node.0 && self.due_in(&newest).is_some() {
            problems::set(
                pilot,
                &[BackupProblemKind::Refused, BackupProblemKind::PruneFailed],
                None,
            );
        }
        if is_directory(config)
            && let Err(error) = mounts::record_mount_point(pilot, &config.target)
        {
            warn!("error" = %error, "failed to record the mount point of the backup target");
        }
        if let Some(time) = newest.scheduled_time() {
            let mut stats = self.stats.lock();
            stats.saved_at = time;
            stats.has_backup = true;
        }
        Ok((catalog, Some(newest)))
    }

    /// Lists the cluster's own chain and the newer ones. Lists the whole target if they have
    /// branches, if a new chain has started, or if a survey is due.
    async fn list_target<'a>(
        &self,
        store: &'a BackupStore,
    ) -> Result<Catalog<'a>, BackupTaskError> {
        let now = self.started.elapsed();
        let TargetState { next_survey_at, surveyed_chain, .. } = *self.target_state.lock();
        if now < next_survey_at {
            let ledger = self.pilot.keyspace.data.published().backup_ledger()?;
            let recent = list(&self.config, store, &ledger).await?;
            if !recent.has_branches() && recent.newest_chain() == surveyed_chain {
                return Ok(recent);
            }
        }
        let all = list(&self.config, store, &BackupLedger::default()).await?;
        let pause = if all.has_branches() { Duration::ZERO } else { SURVEY_INTERVAL };
        let mut target_state = self.target_state.lock();
        target_state.next_survey_at = now + pause;
        target_state.surveyed_chain = all.newest_chain();
        Ok(all)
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

    /// Saves a backup with the changes in the spool, and then a full one if that is due. Starts the
    /// spool if it is not running.
    async fn save_with_spool(
        &self,
        context: &RoundContext,
        store: &BackupStore,
        schedule: ScheduledSave<'_>,
        scratch: PathBuf,
    ) -> Result<Manifest, BackupTaskError> {
        let RoundContext { services, runtime, spool } = context;
        spool.lock().take_if(|spool| spool.changes.has_ended());
        let start =
            || RunningSpool::start(runtime, (&self.pilot, &self.config), services.clone(), scratch);
        let spool = spool.lock().get_or_insert_with(start).changes.clone();
        let client = Client::over(services.clone());
        let mut saved =
            self.save(store, &client, ScheduledSave { spool: Some(&spool), ..schedule }).await?;
        spool.discard_up_to(saved.backup.revision);
        if saved.is_full_due {
            // The first backup has counted the wait.
            let schedule = ScheduledSave { waited: Default::default(), ..schedule };
            saved = self.save(store, &client, schedule).await?;
        }
        Ok(saved.backup)
    }

    async fn save(
        &self,
        store: &BackupStore,
        client: &Client,
        schedule: ScheduledSave<'_>,
    ) -> Result<SaveOutcome, BackupTaskError> {
        let options = SaveOptions {
            full_every: FULL_BACKUP_INTERVAL.min(self.config.keep_for),
            keep_for: self.config.keep_for,
            keep_chains: None,
            confirms_target: false,
            scheduled: Some(schedule),
        };
        let saved = backup::save(client, store, options, |_| {}).await;
        let refusal = saved.as_ref().err().filter(|error| error.is_refusal());
        self.set_problem(BackupProblemKind::Refused, refusal);
        let saved = saved?;
        let Manifest { number, revision, .. } = &saved.backup;
        let kind = saved.backup.describe_kind();
        info!("number" = number, "revision" = revision, "kind" = %kind, "saved a backup");
        let text = format!("backup {number} was saved, up to revision {revision}");
        self.pilot.handle.cluster().record_incident(&Incident::Backup(text), &kind);
        if let Some(reason) = &saved.cleanup_error {
            warn!("error" = %reason, "failed to remove the files of an interrupted backup");
        }
        if saved.backup.kind == BackupKind::ChainIncomplete && !schedule.is_damaged {
            self.report_broken_chain(&format!(
                "a file before backup {number} is missing or damaged"
            ));
        }
        Ok(saved)
    }

    async fn prune(&self, store: &BackupStore, newest: &Manifest) {
        let clock = Some(newest.clock().advanced_by(self.time_since_backup(newest)));
        if !self.target_state.lock().may_prune(self.started.elapsed()) {
            return;
        }
        let period = self.config.keep_for;
        // An operator has confirmed a shared setting, with a list of the backups that it deletes.
        let is_confirmed = (self.pilot.handle.cluster())
            .peek(|state| state.registry().settings.contains_key("backup-keep-for"));
        let shortens =
            if is_confirmed { ShortenedBackups::Scheduled } else { ShortenedBackups::None };
        let own_newest = Some(newest);
        let policy = RetentionPolicy { chains: None, period, shortens, own_newest, clock };
        let pruned = backup::prune(store, policy).await;
        self.set_problem(BackupProblemKind::PruneFailed, pruned.as_ref().err());
        let mut target_state = self.target_state.lock();
        match pruned {
            Ok(_) => {
                let pause = (period / PRUNES_PER_PERIOD).min(SURVEY_INTERVAL);
                target_state.prune_succeeded(self.started.elapsed(), pause);
            }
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
    async fn scrub(&self, catalog: &Catalog<'_>, saved: &Manifest) -> bool {
        let mut budget = self.target_state.lock().scrub;
        budget.set_interval(self.config.interval);
        let damage = catalog.scrub(saved, &mut budget).await.unwrap_or_else(|error| {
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
