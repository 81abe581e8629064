//! Hashes of the keyspace at revisions to which it was compacted.
//!
//! A compaction drops versions that a hash of its revision covers. The same question would get
//! another answer afterwards, and members that compact at different times would seem to differ. As
//! in etcd, each compaction therefore leaves the hash of the keyspace as it was before.
//! The member answers with it until the process ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use parking_lot::Mutex;
use state::{Published, read};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, watch};
use units::Revision;
use upkeep::COMPACTION_HASHES_MAX;
use upkeep::question::Hashed;

use super::Pace;
use crate::error::StopReason;
use crate::shutdown::{Shutdown, catch_panic};

/// While no call waits for the hash of a compaction, it rests this many times as long as other
/// hashes, because the compaction needs a processor at the same time.
const UNAWAITED_SLOWNESS: u32 = 3;

/// A hash of a member's keyspace. Equal members have equal hashes for the same revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceHash {
    /// The hash.
    pub hash: u32,
    /// The newest revision that the hash covers.
    pub revision: Revision,
    /// The revision of the last compaction. The hash does not cover the versions that it dropped.
    pub compacted: Revision,
    /// The newest revision of the member.
    pub newest: Revision,
}

impl KeyspaceHash {
    pub(crate) fn of(Hashed { hash, revision, compacted, newest }: Hashed) -> Self {
        let (revision, compacted) = (Revision(revision), Revision(compacted));
        Self { hash, revision, compacted, newest: Revision(newest) }
    }
}

/// Hashes by revision. A hash that is still being computed has an entry without a value.
pub(crate) struct CompactionHashes {
    kept: Mutex<BTreeMap<Revision, PendingHash>>,
    /// Held while a hash is computed. A stop waits for it.
    hashing: Arc<Semaphore>,
    /// How many times longer that computation rests.
    slowness: Arc<AtomicU32>,
    shutdown: Arc<Shutdown>,
    runtime: Runtime,
}

type PendingHash = watch::Receiver<Option<Hashed>>;

impl CompactionHashes {
    pub(crate) fn new(shutdown: Arc<Shutdown>, runtime: Runtime) -> Self {
        let (hashing, slowness) = (Arc::new(Semaphore::new(1)), Arc::new(AtomicU32::new(1)));
        Self { kept: Mutex::default(), hashing, slowness, shutdown, runtime }
    }

    /// Lets the running computation go on at the pace of other hashes.
    pub(crate) fn hurry(&self) {
        self.slowness.store(1, Ordering::Relaxed);
    }

    fn keep(&self, at: Revision, hash: PendingHash) {
        let mut kept = self.kept.lock();
        kept.insert(at, hash);
        if kept.len() > COMPACTION_HASHES_MAX {
            kept.pop_first();
        }
    }

    /// Drops all hashes, because the data that they cover was replaced.
    pub(crate) fn forget(&self) {
        self.kept.lock().clear();
    }

    /// The hash that the compaction to this revision has left. Waits if it is being computed.
    pub(crate) async fn find(&self, at: Revision) -> Option<Hashed> {
        if self.pending(at)?.borrow().is_none() {
            self.hurry();
        }
        self.computed(at).await
    }

    /// The same hash, for a caller that is not in a hurry. The future does not keep the member
    /// alive.
    pub(crate) fn computed(&self, at: Revision) -> impl Future<Output = Option<Hashed>> + use<> {
        let pending = self.pending(at);
        async move {
            let mut pending = pending?;
            // An error means that the computation was given up.
            let hash = pending.wait_for(Option::is_some).await.ok()?;
            *hash
        }
    }

    fn pending(&self, at: Revision) -> Option<PendingHash> {
        self.kept.lock().get(&at).cloned()
    }

    /// Waits for the running computation, if there is one. It keeps files open that a
    /// defragmentation has replaced.
    pub(crate) async fn idle(&self) {
        self.hurry();
        drop(self.hashing.acquire().await);
    }

    /// Waits for the running computation. The member must have ended before, so that no other one
    /// begins.
    pub(crate) async fn close(&self) {
        self.idle().await;
        self.hashing.close();
    }

    /// Begins to hash the keyspace as it was before the compaction that `published` has scheduled.
    /// The compaction before it went to `former`, and is finished. Returns whether it has begun.
    pub(crate) fn hash_compaction(&self, published: &Published, former: Revision) -> bool {
        let Ok(permit) = Arc::clone(&self.hashing).try_acquire_owned() else {
            // The hash of the previous compaction takes longer than the time between two
            // compactions. Members then compare other revisions.
            return false;
        };
        let slowness = Arc::clone(&self.slowness);
        slowness.store(UNAWAITED_SLOWNESS, Ordering::Relaxed);
        let (hash, pending) = watch::channel(None);
        // This entry exists before the compaction drops versions. A question for its revision then
        // waits for the hash, and does not read the changed keyspace.
        self.keep(published.snapshot.compacted(), pending);
        let shutdown = Arc::clone(&self.shutdown);
        let published = slowed(published, Arc::clone(&shutdown), slowness);
        self.runtime.spawn_blocking(move || {
            let hashed = catch_panic(|| {
                read::hash_compaction(&published, former).map_err(StopReason::Engine)
            });
            // The view is dropped before the permit, because `idle` waits for the permit until no
            // old files are open.
            drop(published);
            // If the member has ended, the scan may have stopped early, and the hash is wrong.
            if !shutdown.has_stopped() {
                match hashed {
                    Ok(Ok(hashed)) => drop(hash.send(Some(Hashed::from(hashed)))),
                    // The revision was compacted just now, so it can be read.
                    Ok(Err(refusal)) => {
                        tracing::warn!("error" = %refusal, "failed to hash a compaction")
                    }
                    Err(reason) => shutdown.stop(reason),
                }
            }
            drop(permit);
        });
        true
    }
}

/// The same state, read through a [`PacedView`] view.
pub(crate) fn paced(published: &Published, shutdown: Arc<Shutdown>) -> Published {
    slowed(published, shutdown, Arc::new(AtomicU32::new(1)))
}

fn slowed(published: &Published, shutdown: Arc<Shutdown>, slowness: Arc<AtomicU32>) -> Published {
    let view = Arc::clone(published.snapshot.view());
    published.with_view(Arc::new(PacedView { view, shutdown, slowness }))
}

/// A view whose scans rest between short stretches of work, and stop when the member has ended.
struct PacedView {
    view: Arc<dyn View>,
    shutdown: Arc<Shutdown>,
    slowness: Arc<AtomicU32>,
}

impl View for PacedView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.view.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let (mut pace, mut is_running) = (Pace::begin(), true);
        self.view.scan(table, bounds, direction, projection, &mut |key, value| {
            pace.slow_down(self.slowness.load(Ordering::Relaxed));
            pace.worked(key.len() + value.len(), || {
                is_running = !self.shutdown.has_stopped();
                is_running
            });
            if is_running { visit(key, value) } else { Step::Stop }
        })
    }
}
