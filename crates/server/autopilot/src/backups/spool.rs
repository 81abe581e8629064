//! Keeps a watch running between the scheduled backups, so that a compaction starts no chain.

use std::path::PathBuf;

use backup::ChangeSpool;
use client::Client;
use config::BackupConfig;
use services::Services;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::info;

use super::scratch::check_space;
use super::target::run_on_thread;
use crate::pilot::Pilot;

/// The size that a spool may always reach. Beyond it, a spool is limited to the size of the
/// database, because a full backup would be smaller.
const SPOOL_LIMIT_MIN_BYTES: u64 = 256 << 20;

/// A spool that is filled until this value is dropped.
pub(super) struct RunningSpool {
    pub(super) changes: ChangeSpool,
    task: JoinHandle<()>,
}

impl RunningSpool {
    /// Starts to watch at the current revision. The spool's files go into `scratch`, and leave room
    /// for a full backup.
    pub(super) fn start(
        runtime: &Handle,
        (pilot, config): (&Pilot, &BackupConfig),
        services: Services,
        scratch: PathBuf,
    ) -> Self {
        let pilot = pilot.clone();
        let config = config.clone();
        let changes = ChangeSpool::new(pilot.keyspace.data.peek(|it| it.snapshot.revision()).0);
        let spool = changes.clone();
        let fill = run_on_thread(async move || {
            let may_grow_to = |bytes| {
                bytes <= pilot.keyspace.data.peek(|state| state.size()).max(SPOOL_LIMIT_MIN_BYTES)
                    && check_space(&pilot, &config, &scratch).is_ok()
            };
            Ok(spool.fill(&Client::over(services), &scratch, may_grow_to).await?)
        });
        let task = runtime.spawn(async move {
            if let Err(error) = fill.await {
                info!("reason" = %error, "stopped keeping the changes for the next backup");
            }
        });
        Self { changes, task }
    }
}

impl Drop for RunningSpool {
    fn drop(&mut self) {
        self.task.abort();
    }
}
