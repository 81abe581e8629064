//! Implements the Defragment RPC, which returns the space of compacted history to the file system.

use std::sync::Arc;

use backend::Fault;
use tokio::runtime::Handle as Runtime;
use tokio::sync::Mutex;

use super::{CompactionHashes, SharedStores};
use crate::error::Error;
use crate::latest::LatestState;
use crate::shutdown::Shutdown;

/// The outcome of a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defragmented {
    /// The engine's files hold little more than the live data.
    Done,
    /// The disk has no space for new copies of the files. Nothing has changed.
    DiskFull,
}

/// Defragments the engine.
pub(crate) struct Defragmenter {
    pub(crate) latest: Arc<LatestState>,
    pub(crate) hashes: Arc<CompactionHashes>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) runtime: Runtime,
    /// Held while the engine is defragmented.
    pub(crate) lock: Arc<Mutex<()>>,
}

impl Defragmenter {
    /// Waits for the running compaction to finish, then makes the engine release the freed space.
    /// Concurrent calls are serialized, so that they never occupy more than one thread.
    pub(crate) async fn defragment(&self) -> Result<Defragmented, Error> {
        let mut published = self.latest.watch_published();
        let guard = Arc::clone(&self.lock).lock_owned().await;
        self.hashes.raise_priority();
        let priority_guard = self.stores.pace.await_compaction();
        let compacted = async { published.wait_for(|state| !state.is_compacting()).await.is_ok() };
        if self.shutdown.unless_stopped(compacted).await != Some(true) {
            return Err(Error::Stopped);
        }
        drop(priority_guard);
        // Each compaction starts a scan that hashes the keyspace. Wait for that scan too, because
        // it keeps the old files open, and the engine cannot remove them until it ends.
        self.hashes.wait_until_idle().await;
        let stores = Arc::clone(&self.stores);
        let defragmenting = self.runtime.spawn_blocking(move || {
            // The defragmentation continues if the caller is cancelled. This thread holds the lock,
            // so that the next call waits for it.
            let _guard = guard;
            stores.with(|open| open.backend.defragment())
        });
        match defragmenting.await {
            Ok(Some(Ok(()))) => Ok(Defragmented::Done),
            Ok(Some(Err(Fault::Full { .. }))) => Ok(Defragmented::DiskFull),
            Ok(Some(Err(fault))) => Err(self.shutdown.fail(fault)),
            Ok(None) => Err(Error::Stopped),
            Err(error) => Err(self.shutdown.on_join_error(error)),
        }
    }
}
