//! Runs the backup schedule, and restarts it whenever the cluster's shared backup settings change.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use backup::Manifest;
use config::BackupConfig;
use metrics::Page;
use parking_lot::Mutex;
use recovery::BackupProblemKind;
use services::Services;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tracing::{info, warn};

use super::BackupTaskError;
use super::problems;
use super::schedule::BackupScheduler;
use super::scratch::remove_scratch;
use super::target::{inspect_within, last_saved, open, own_newest, run_on_thread};
use crate::pilot::Pilot;

/// The member's backup schedule, if a backup target is currently configured. Clones share the
/// schedule.
#[derive(Clone)]
pub struct CurrentSchedule {
    schedule: Arc<Mutex<Option<BackupScheduler>>>,
    cleanup: Arc<OnceCell<()>>,
}

impl CurrentSchedule {
    /// Creates the schedule, without starting it.
    #[must_use]
    pub fn new(pilot: &Pilot) -> Self {
        let schedule =
            effective_backup_config(pilot).map(|config| BackupScheduler::new(pilot, config));
        Self { schedule: Arc::new(Mutex::new(schedule)), cleanup: Arc::default() }
    }

    /// Removes the temporary files of an interrupted backup, because the member may need that disk
    /// space to catch up with the leader. Only the first call has an effect.
    pub async fn clean_up(self, pilot: Pilot) {
        self.cleanup.get_or_init(|| remove_scratch(&pilot)).await;
    }

    /// Adds the backup metrics to `page`.
    pub fn write_metrics(&self, page: &mut Page) {
        self.schedule.lock().iter().for_each(|schedule| schedule.write_metrics(page));
    }

    /// Runs the schedule until the future is dropped. `services` must act as the `root` user.
    pub async fn run(self, pilot: Pilot, services: Services) {
        // Access to the temporary directory may hang. Continue after a timeout, because the
        // schedule then reports the problem.
        _ = timeout(pilot.config.request_timeout(), self.clone().clean_up(pilot.clone())).await;
        let mut changes = pilot.handle.cluster().watch_changes();
        loop {
            let config = effective_backup_config(&pilot);
            let schedule = config.clone().map(|config| BackupScheduler::new(&pilot, config));
            problems::set(&pilot, &BackupProblemKind::ALL, None);
            pilot.handle.set_saves_backups(schedule.is_some());
            self.schedule.lock().clone_from(&schedule);
            let run_schedule = async {
                match schedule {
                    Some(schedule) => schedule.run(services.clone()).await,
                    None => pending().await,
                }
            };
            let settings_changed = async {
                while effective_backup_config(&pilot) == config {
                    changes.changed().await.expect("the sender lives as long as the pilot");
                }
            };
            tokio::select! {
                () = run_schedule => return,
                () = settings_changed => info!("using changed backup settings"),
            }
        }
    }
}

/// Checks that this member could save its next backup with the settings in `config`.
///
/// Fails if the new settings would add unencrypted backups to encrypted ones, or if the target is
/// not writable.
pub(crate) async fn check_new_target(
    pilot: &Pilot,
    config: BackupConfig,
) -> Result<(), BackupTaskError> {
    let time_limit = pilot.config.request_timeout();
    let check = run_on_thread(async move || {
        let is_encrypted = last_saved(&config).await?.is_some_and(|it| !it.recipients().is_empty());
        if is_encrypted && config.recipients.is_empty() {
            return Err(BackupTaskError::EncryptedBackups(config.target));
        }
        Ok(open(&config)?.check_writable(&pki::new_secret()).await?)
    });
    timeout(time_limit, check).await.map_err(|_| BackupTaskError::TargetTimeout)?
}

/// Returns the backups in `target` that a retention period of `period` would delete.
pub(crate) async fn backups_older_than(
    pilot: &Pilot,
    target: &str,
    period: Duration,
) -> Result<Vec<Manifest>, BackupTaskError> {
    let settings = [("backup-target".to_owned(), target.to_owned())].into();
    let config = pilot.config.with_live_settings(&settings)?.autopilot.backups;
    let config = config.ok_or(BackupTaskError::EmptyTarget)?;
    let owner = pilot.clone();
    inspect_within(pilot.config.request_timeout(), config, async move |catalog| {
        let Some(newest) = own_newest(&owner, catalog).await? else { return Ok(Vec::new()) };
        Ok(catalog.older_than(&newest, period).await)
    })
    .await
}

/// Returns the backup settings in effect, or `None` if this member does not save backups.
fn effective_backup_config(pilot: &Pilot) -> Option<BackupConfig> {
    let config = pilot.effective_config().unwrap_or_else(|error| {
        warn!("error" = %error, "ignoring the shared backup settings");
        (*pilot.config).clone()
    });
    config.autopilot.backups.filter(|backups| backups.saves)
}
