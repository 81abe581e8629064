//! Saves a backup whenever this member is in charge and the newest one is too old.
//!
//! The target itself says when the next backup is due, so a new leader continues the rhythm. If a
//! former leader is still saving, the target accepts only one of both backups.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{BackupKind, Manifest, Retention, SaveOptions, ScheduledSave, Store, remove_drafts};
use client::Client;
use config::BackupConfig;
use home::{SpaceDemand, SpaceLimits};
use host::Incident;
use jiff::Timestamp;
use metrics::Page;
use parking_lot::Mutex;
use pki::MachineDir;
use recovery::TimelineRelation;
use services::Services;
use tokio::time::timeout;
use tracing::{info, warn};
use upkeep::question::{Answer, Question};

use super::target::{apart, is_directory, newest, open};
use super::target_state::TargetState;
use crate::pilot::Pilot;

/// The longest chain, as with `etcdctl backup save`. Retention deletes only whole chains.
const FULL_EVERY: Duration = Duration::from_secs(24 * 3_600);

/// The longest pause after a failure, and before a follower looks for an overdue backup again.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Another timeline has stopped saving if its newest backup is older than two intervals and this
/// time, which allows for an election.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(5);

/// This file in `member` has the member's timeline if it has seen another one save to its target.
const CONTESTED: &str = "backup-contested";

/// The backups of a member, and their metrics. Clones share them.
#[derive(Clone)]
pub(super) struct Schedule {
    config: BackupConfig,
    known: Arc<Mutex<Known>>,
    target: Arc<Mutex<TargetState>>,
    began: Instant,
}

#[derive(Clone, Copy)]
struct Known {
    /// The time of this cluster's newest backup; until one is seen, that of the member's start.
    saved: Timestamp,
    has_backup: bool,
    failures: u64,
}

impl Schedule {
    /// A schedule that has not looked into its target yet.
    pub(super) fn new(config: &BackupConfig) -> Self {
        let known = Known { saved: Timestamp::now(), has_backup: false, failures: 0 };
        Self {
            config: config.clone(),
            known: Arc::new(Mutex::new(known)),
            target: Arc::default(),
            began: Instant::now(),
        }
    }

    /// Adds the metrics to a page.
    pub(super) fn show(&self, page: &mut Page) {
        let Known { saved, has_backup, failures } = *self.known.lock();
        page.add("etcdd_backup_age_seconds", &[], age(saved).as_secs_f64());
        let is_broken = self.target.lock().is_broken(self.began.elapsed());
        page.add("etcdd_backup_chain_broken", &[], is_broken);
        page.add("etcdd_backup_exists", &[], has_backup);
        page.add("etcdd_backup_failures_total", &[], failures);
        page.add("etcdd_backup_interval_seconds", &[], self.config.interval.as_secs_f64());
    }

    /// Runs until it is dropped. The services must act as `root`.
    pub(super) async fn run(self, pilot: Pilot, services: Services) {
        let (mut leading, retry) =
            (pilot.handle.watch_leading(), RETRY_MAX.min(self.config.interval));
        loop {
            let leads = leading.borrow_and_update().ready;
            let (this, own, services) = (self.clone(), pilot.clone(), services.clone());
            let round = apart(async move || this.round(&own, services).await);
            let pause = match self.report_delays(&pilot, round).await {
                Ok(due_in) => due_in.unwrap_or(retry / 4),
                Err(error) => {
                    self.known.lock().failures += 1;
                    let what = if leads {
                        "failed to save a backup"
                    } else {
                        "failed to use --backup-target"
                    };
                    warn!("error" = error, "{what}");
                    let text = format!("member {} {what}", pilot.handle.identity().node);
                    pilot.handle.note(&Incident::Backup(text), &error);
                    retry
                }
            };
            drop(timeout(pause, leading.wait_for(|seen| seen.ready && !leads)).await);
        }
    }

    /// Waits for a round. A thread that hangs cannot be ended, so no second one is started.
    async fn report_delays<T>(&self, pilot: &Pilot, round: impl Future<Output = T>) -> T {
        let (mut round, patience) =
            (pin!(round), self.config.interval.max(pilot.config.request_timeout()));
        loop {
            if let Ok(outcome) = timeout(patience, &mut round).await {
                return outcome;
            }
            let why = "the target hangs, or a backup takes longer than --backup-interval";
            warn!("reason" = why, "still waiting for --backup-target");
            let text = format!("member {} waits for the target", pilot.handle.identity().node);
            pilot.handle.note(&Incident::Backup(text), why);
        }
    }

    /// Retention never empties a directory, so an empty one with the same path is another one.
    fn check_unused(&self, pilot: &Pilot) -> Result<(), String> {
        let (target, note) = (&self.config.target, notes(pilot).file(MachineDir::USED_TARGET));
        if !pki::read(&note).is_ok_and(|used| used == *target) {
            return Ok(());
        }
        Err(format!(
            "{target} lacks the backups of this cluster: mount the disk that all members share; if \
             the backups are lost, run `etcdctl backup save` once"
        ))
    }

    /// Returns the time until the next backup; `None` if it is overdue.
    async fn round(&self, pilot: &Pilot, services: Services) -> Result<Option<Duration>, String> {
        let newest = newest(&self.config).await?;
        if newest.is_none() {
            self.check_unused(pilot)?;
        }
        let scheduled = newest.as_ref().map(|it| self.observe(pilot, it)).transpose()?;
        let scheduled = scheduled.unwrap_or(ScheduledSave {
            interval: self.config.interval,
            ..ScheduledSave::default()
        });
        let own = newest.filter(|newest| is_own(pilot, newest));
        let due_in = own
            .as_ref()
            .and_then(|newest| self.learn(pilot, newest).or_else(|| self.pause(pilot, newest)));
        if due_in.is_some() && !scheduled.is_damaged || !is_in_charge(pilot).await {
            return Ok(due_in);
        }
        let scratch = self.scratch(pilot)?;
        let store = open(&self.config)?.with_scratch(scratch.clone());
        let saved = match self.check_space(pilot, &scratch) {
            Ok(()) => self.save(pilot, &store, &Client::over(services), scheduled).await,
            Err(error) if is_directory(&self.config) => Err(error),
            // Pruning a bucket needs local space, too.
            Err(error) => return Err(error),
        };
        // After a failure too, because expired chains may be what fills the target.
        if let Some(newest) = saved.as_ref().ok().or(own.as_ref()) {
            self.prune(&store, newest).await;
        }
        let saved = saved?;
        let is_damaged = self.scrub(pilot, &store, &saved).await;
        // A target that damages each new file must not cause a flood of full backups.
        Ok(self.learn(pilot, &saved).filter(|_| !is_damaged || scheduled.is_damaged))
    }

    /// The time for which a backup has been the newest.
    fn waited(&self, newest: &Manifest) -> Duration {
        self.target.lock().timer.observe(newest.number, self.began.elapsed())
    }

    fn observe(&self, pilot: &Pilot, newest: &Manifest) -> Result<ScheduledSave, String> {
        let member = MachineDir(pilot.config.data_dir.join("member"));
        let timeline = pilot.timeline_report().timeline.to_string();
        let has_grown =
            *self.target.lock().first_seen.get_or_insert(newest.number) != newest.number;
        // A copy must not take over later, when the original has an outage and needs its backups.
        if has_grown && !is_own(pilot, newest) {
            member.set(CONTESTED, Some(&timeline))?;
        }
        let interval = self.config.interval;
        let silence =
            interval.max(newest.interval()).saturating_mul(2).saturating_add(TAKEOVER_MARGIN);
        let is_contested = age(newest.time) < silence;
        let has_seen_rival =
            pki::read(&member.file(CONTESTED)).is_ok_and(|noted| noted == timeline);
        let is_damaged = self.target.lock().damaged == Some(newest.number);
        Ok(ScheduledSave {
            interval,
            waited: (newest.number, self.waited(newest)),
            is_contested,
            has_seen_rival,
            is_damaged,
        })
    }

    /// Records a backup of this cluster, and returns the time until the next one.
    fn learn(&self, pilot: &Pilot, backup: &Manifest) -> Option<Duration> {
        let used = is_directory(&self.config).then_some(&*self.config.target);
        if let Err(error) = notes(pilot).set(MachineDir::USED_TARGET, used) {
            warn!("error" = %error, "failed to note that the target has backups");
        }
        let mut known = self.known.lock();
        (known.saved, known.has_backup) = (backup.time, true);
        self.config.interval.checked_sub(age(backup.time))
    }

    /// The time for which an overdue backup still waits, because it would have to be a full one.
    fn pause(&self, pilot: &Pilot, newest: &Manifest) -> Option<Duration> {
        let compacted = pilot.handle.peek(|it| it.snapshot.compacted()).0;
        let pause = self.target.lock().pause(self.began.elapsed(), newest.revision, compacted)?;
        info!("delay" = ?pause, "delaying a full backup, because the last backup has just ended");
        Some(pause)
    }

    async fn save(
        &self,
        pilot: &Pilot,
        store: &Store,
        client: &Client,
        scheduled: ScheduledSave,
    ) -> Result<Manifest, String> {
        let full_every = FULL_EVERY.min(self.config.keep_for);
        let options =
            SaveOptions { full_every, allow_new_cluster: false, scheduled: Some(scheduled) };
        let began = self.began.elapsed();
        let saved = backup::save(client, store, options, |_| {}).await?;
        self.target.lock().saved(began..self.began.elapsed(), self.config.interval);
        let Manifest { number, revision, kind, .. } = saved.backup;
        info!("number" = number, "revision" = revision, "kind" = %kind, "saved a backup");
        let text = format!("backup {number} was saved, up to revision {revision}");
        pilot.handle.note(&Incident::Backup(text), &kind.to_string());
        if let Some(why) = saved.leftover {
            warn!("error" = %why, "failed to remove the files of an interrupted backup");
        }
        if kind == BackupKind::ChainIncomplete && !scheduled.is_damaged {
            self.report_broken(
                pilot,
                &format!("a file before backup {number} is missing or damaged"),
            );
        }
        Ok(saved.backup)
    }

    async fn prune(&self, store: &Store, newest: &Manifest) {
        let clock = Some(newest.clock().after(self.waited(newest)));
        if !self.target.lock().may_prune(self.began.elapsed()) {
            return;
        }
        let retention =
            Retention { chains: 1, period: self.config.keep_for, allow_new_cluster: false, clock };
        match backup::prune(store, retention).await {
            Ok(pruned) => {
                self.target.lock().prune_succeeded();
                if pruned.held > 0 && newest.kind != BackupKind::Changes {
                    warn!(
                        "backups" = pruned.held,
                        "remedy" = "`etcdctl backup prune --new-cluster` deletes them",
                        "keeping expired backups, because they may be of another history"
                    );
                }
            }
            Err(error) => {
                let pause =
                    self.target.lock().prune_failed(self.began.elapsed(), self.config.interval);
                warn!("error" = %error, "retry-in" = ?pause, "failed to delete expired backups");
            }
        }
    }

    /// Returns whether the chain of the saved backup is damaged.
    async fn scrub(&self, pilot: &Pilot, store: &Store, saved: &Manifest) -> bool {
        let mut budget = self.target.lock().scrub;
        let damage = backup::scrub(store, saved, &mut budget).await.unwrap_or_else(|error| {
            self.known.lock().failures += 1;
            warn!("error" = %error, "failed to read a backup back");
            None
        });
        self.target.lock().scrub = budget;
        let Some(damage) = damage else { return false };
        self.target.lock().damaged = Some(saved.number);
        self.report_broken(pilot, &damage.to_string());
        true
    }

    fn report_broken(&self, pilot: &Pilot, why: &str) {
        let what = "the backup chain is broken, so a full backup replaces it";
        self.target.lock().broken_at = Some(self.began.elapsed());
        warn!("reason" = why, "{what}");
        pilot.handle.note(&Incident::Backup(what.to_owned()), why);
    }

    /// A directory for temporary files.
    fn scratch(&self, pilot: &Pilot) -> Result<PathBuf, String> {
        let (usual, spill) = scratch_directories(pilot);
        for directory in [&usual].into_iter().chain(&spill) {
            remove_drafts(directory)?;
            pki::make_directory(directory)?;
        }
        let Some(spill) = spill else { return Ok(usual) };
        Ok(if self.check_space(pilot, &usual).is_ok() { usual } else { spill })
    }

    /// A backup must not take the space that the member needs for its clients.
    fn check_space(&self, pilot: &Pilot, scratch: &Path) -> Result<(), String> {
        let disk = rustix::fs::statvfs(scratch).map_err(|error| error.to_string())?;
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks * disk.f_frsize);
        let device = |path: &Path| Some(path.metadata().ok()?.dev());
        // The second copy is the ciphertext for a bucket, or the backup itself.
        let is_elsewhere =
            device(self.config.target.as_ref()).is_some_and(|it| Some(it) != device(scratch));
        // A snapshot is not compressed, and up to a tenth of its pages is padding.
        let copy = pilot.handle.peek(|state| state.size()) / 5 * 6;
        let copies = if is_elsewhere || backup::can_drain(scratch) { 1 } else { 2 };
        let demand = SpaceDemand::of_data(pilot.handle.engine_stats().disk_bytes);
        let needed = SpaceLimits::new(total, demand).ample + copy * copies;
        let why = || {
            let place = scratch.display();
            format!(
                "{place} has {free} free bytes, and a backup needs {needed}; see \
                 --backup-spill-dir; the Raft log also grows while a member is down"
            )
        };
        (free >= needed).then_some(()).ok_or_else(why)
    }
}

/// The usual directory for temporary files, and the one in `--backup-spill-dir`.
fn scratch_directories(pilot: &Pilot) -> (PathBuf, Option<PathBuf>) {
    let name = format!("etcdd-backup-{}", pilot.handle.identity().node);
    let spill = pilot.config.cluster.autopilot.backup_spill_dir.as_ref();
    (pilot.config.data_dir.join("member/backup"), spill.map(|spill| spill.join(name)))
}

/// Removes what an interrupted backup has left. It can be as large as the store, and is not
/// encrypted.
pub(super) async fn remove_scratch(pilot: &Pilot) {
    let (usual, spill) = scratch_directories(pilot);
    let removed = apart(async move || {
        Ok([usual].iter().chain(&spill).try_for_each(|it| remove_drafts(it))?)
    });
    if let Err(error) = removed.await {
        warn!("error" = error, "failed to remove the files of an interrupted backup");
    }
}

/// Whether this cluster has saved the backup.
pub(super) fn is_own(pilot: &Pilot, backup: &Manifest) -> bool {
    match pilot.timeline_report().timeline.compare(backup.timeline()) {
        TimelineRelation::Unknown => {
            backup.history() == pilot.cluster().0.history
                || backup.history() == pilot.handle.identity().cluster.to_string()
        }
        relation => !relation.differs(),
    }
}

/// The leader saves the backups. If it has no target, the first member with one does. Voters come
/// first, because they have the keys of the authorities.
async fn is_in_charge(pilot: &Pilot) -> bool {
    let (leading, question) = (pilot.handle.leading(), Question::Candidacy(()));
    let is_shared = pilot.cluster().0.settings.contains_key("backup-target");
    let Some(leader) = leading.leadership.leader.filter(|_| !leading.ready && !is_shared) else {
        return leading.ready;
    };
    let saves = |answer: &Answer| match answer {
        Answer::Candidacy(candidacy) => Some(candidacy.saves_backups),
        _ => None,
    };
    if pilot.handle.ask(leader, question).await.as_ref().and_then(saves) != Some(false) {
        return false;
    }
    let (answers, (_, members)) = (pilot.ask_all(question).await, pilot.cluster());
    let able =
        members.current.iter().filter(|(id, _)| answers.get(id).and_then(saves) == Some(true));
    able.min_by_key(|(_, it)| it.is_learner)
        .is_some_and(|(id, _)| *id == pilot.handle.identity().node)
}

/// Where the member notes its target. The directory of a machine outlives the data.
fn notes(pilot: &Pilot) -> MachineDir {
    pilot.machine_dir().unwrap_or_else(|_| MachineDir(pilot.config.data_dir.join("member")))
}

/// A time in the future counts by its distance, so that one wrong clock does not end all backups.
fn age(time: Timestamp) -> Duration {
    Timestamp::now().duration_since(time).unsigned_abs()
}
