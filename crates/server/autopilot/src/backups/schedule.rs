//! Saves a backup whenever this member is in charge and the newest one is too old.
//!
//! The target itself says when the next backup is due, so a new leader continues the rhythm. If a
//! former leader is still saving, the target accepts only one of both backups.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use backup::{BackupKind, Manifest, Retention, SaveOptions, Store};
use client::Client;
use config::BackupConfig;
use home::SpaceLimits;
use host::Incident;
use jiff::Timestamp;
use metrics::Page;
use parking_lot::Mutex;
use pki::MachineDir;
use services::Services;
use tokio::time::timeout;
use tracing::{info, warn};
use upkeep::question::{Answer, Question};

use super::target::{apart, clear, is_directory, newest, open};
use crate::pilot::Pilot;

/// The longest chain, as with `etcdctl backup save`. Retention deletes only whole chains.
const FULL_EVERY: Duration = Duration::from_secs(24 * 3_600);

/// The longest pause after a failure, and before a follower looks for an overdue backup again.
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The backups of a member, and their metrics. Clones share them.
#[derive(Clone)]
pub struct Schedule {
    config: BackupConfig,
    known: Arc<Mutex<Known>>,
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
    #[must_use]
    pub fn new(config: &BackupConfig) -> Self {
        let known = Known { saved: Timestamp::now(), has_backup: false, failures: 0 };
        Self { config: config.clone(), known: Arc::new(Mutex::new(known)) }
    }

    /// Adds the metrics to a page.
    pub fn show(&self, page: &mut Page) {
        let Known { saved, has_backup, failures } = *self.known.lock();
        page.add("etcdd_backup_age_seconds", &[], age(saved).as_secs_f64());
        page.add("etcdd_backup_exists", &[], has_backup);
        page.add("etcdd_backup_failures_total", &[], failures);
        page.add("etcdd_backup_interval_seconds", &[], self.config.interval.as_secs_f64());
    }

    /// Runs until it is dropped. The services must act as `root`.
    pub async fn run(self, pilot: Pilot, services: Services) {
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
        let scratch = pilot.config.data_dir.join("member/backup");
        let store = open(&self.config)?.with_scratch(scratch.clone());
        let newest = newest(&self.config).await?;
        if newest.is_none() {
            self.check_unused(pilot)?;
        }
        let due_in = newest.and_then(|newest| self.learn(pilot, &newest));
        if due_in.is_some() || !is_in_charge(pilot).await {
            return Ok(due_in);
        }
        clear(&scratch)?;
        self.check_space(pilot, &scratch)?;
        let saved = self.save(pilot, &store, &Client::over(services)).await?;
        Ok(self.learn(pilot, &saved))
    }

    /// Records a backup of this cluster, and returns the time until the next one.
    fn learn(&self, pilot: &Pilot, backup: &Manifest) -> Option<Duration> {
        let names =
            [pilot.cluster().0.history.clone(), pilot.handle.identity().cluster.to_string()];
        names.iter().find(|name| *name == backup.history())?;
        let used = is_directory(&self.config).then_some(&*self.config.target);
        if let Err(error) = notes(pilot).set(MachineDir::USED_TARGET, used) {
            warn!("error" = %error, "failed to note that the target has backups");
        }
        let mut known = self.known.lock();
        (known.saved, known.has_backup) = (backup.time, true);
        self.config.interval.checked_sub(age(backup.time))
    }

    async fn save(
        &self,
        pilot: &Pilot,
        store: &Store,
        client: &Client,
    ) -> Result<Manifest, String> {
        let period = self.config.keep_for;
        let full_every = FULL_EVERY.min(period);
        let options = SaveOptions { full_every, allow_new_cluster: false, is_unattended: true };
        let saved = backup::save(client, store, options, |_| {}).await?;
        let Manifest { number, revision, kind, .. } = saved.backup;
        info!("number" = number, "revision" = revision, "kind" = %kind, "saved a backup");
        let text = format!("backup {number} was saved, up to revision {revision}");
        pilot.handle.note(&Incident::Backup(text), &kind.to_string());
        if let Some(why) = saved.leftover {
            warn!("error" = %why, "failed to remove the files of an interrupted backup");
        }
        match backup::prune(store, Retention { chains: 1, period, allow_new_cluster: false }).await
        {
            Ok(pruned) if pruned.held > 0 && kind != BackupKind::Changes => warn!(
                "backups" = pruned.held,
                "remedy" = "`etcdctl backup prune --new-cluster` deletes them",
                "keeping expired backups, because they may be of another history"
            ),
            Ok(_) => {}
            Err(error) => warn!("error" = %error, "failed to delete expired backups"),
        }
        Ok(saved.backup)
    }

    /// A backup must not take the space that the member needs for its clients.
    fn check_space(&self, pilot: &Pilot, scratch: &Path) -> Result<(), String> {
        let disk = rustix::fs::statvfs(scratch).map_err(|error| error.to_string())?;
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks * disk.f_frsize);
        let device = |path: &Path| Some(path.metadata().ok()?.dev());
        // The second copy is the ciphertext for a bucket, or the backup itself.
        let is_elsewhere =
            device(self.config.target.as_ref()).is_some_and(|it| Some(it) != device(scratch));
        // A snapshot is not compressed, and its pages are not full.
        let copy = pilot.handle.peek(|state| state.size()) * 2;
        let needed = SpaceLimits::of(total).ample + copy * if is_elsewhere { 1 } else { 2 };
        let why =
            || format!("the data directory has {free} free bytes, and a backup needs {needed}");
        (free >= needed).then_some(()).ok_or_else(why)
    }
}

/// The leader saves the backups. If it has no target, the first member with one does. Voters come
/// first, because they have the keys of the authorities.
async fn is_in_charge(pilot: &Pilot) -> bool {
    let (leading, question) = (pilot.handle.leading(), Question::Candidacy(()));
    let Some(leader) = leading.leadership.leader.filter(|_| !leading.ready) else {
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
