//! Hashes of the keyspace at revisions to which it was compacted.
//!
//! A compaction drops versions that a hash of its revision covers. The same question would get
//! another answer afterwards, and members that compact at different times would seem to differ. As
//! in etcd, a compaction therefore leaves the hash of the keyspace as it was before.
//! The member answers with it until the process ends.
//!
//! That hash reads the whole store. A large store gets one only if some voter may compare it.
//! Otherwise the member responds like an etcd that has restarted since the compaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use scheduler::Priority;
use state::{Published, read};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Notify, Semaphore, watch};
use units::{NodeId, Revision};
use upkeep::peer_rpc::Hashed;
use upkeep::{COMPACTION_HASHES_MAX, Checks};

use super::pace::Pace;
use crate::error::StopReason;
use crate::peers::PeerNetwork;
use crate::policy::ClusterPolicy;
use crate::shutdown::{Shutdown, catch_panic};

/// A store up to this size is hashed in any case. That costs little, and clients
/// that ask for the hash of a compacted revision get etcd's response.
const ALWAYS_HASHED_BYTES: u64 = 16 << 20;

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
    pub(crate) fn from_response(Hashed { hash, revision, compacted, newest }: Hashed) -> Self {
        let (revision, compacted) = (Revision(revision), Revision(compacted));
        Self { hash, revision, compacted, newest: Revision(newest) }
    }
}

/// Hashes by revision. A hash that is still being computed has an entry without a value.
pub(crate) struct CompactionHashes {
    by_revision: Mutex<BTreeMap<Revision, PendingHash>>,
    /// Held while a hash is computed. A stop waits for it.
    hashing: Arc<Semaphore>,
    /// Whether a call waits for that computation.
    is_awaited: Arc<AtomicBool>,
    pub(crate) pace: Arc<Pace>,
    /// Is notified when a compaction needs no hash.
    pub(super) skipped: Arc<Notify>,
    checks: Checks,
    peers: Arc<PeerNetwork>,
    shutdown: Arc<Shutdown>,
    runtime: Runtime,
}

type PendingHash = watch::Receiver<Option<Hashed>>;

impl CompactionHashes {
    pub(crate) fn new(
        pace: Arc<Pace>,
        checks: Checks,
        peers: Arc<PeerNetwork>,
        shutdown: Arc<Shutdown>,
        runtime: Runtime,
    ) -> Self {
        let (hashing, is_awaited) = (Arc::new(Semaphore::new(1)), Arc::default());
        let (by_revision, skipped) = Default::default();
        Self { by_revision, hashing, is_awaited, pace, skipped, checks, peers, shutdown, runtime }
    }

    /// Lets the running computation come before work that nothing waits for.
    pub(crate) fn raise_priority(&self) {
        self.is_awaited.store(true, Ordering::Relaxed);
    }

    fn insert(&self, at: Revision, hash: PendingHash) {
        let mut by_revision = self.by_revision.lock();
        by_revision.insert(at, hash);
        if by_revision.len() > COMPACTION_HASHES_MAX {
            by_revision.pop_first();
        }
    }

    /// Drops all hashes, because the data that they cover was replaced.
    pub(crate) fn clear(&self) {
        self.by_revision.lock().clear();
    }

    /// The hash that the compaction to this revision has left. Waits if it is being computed.
    pub(crate) async fn find(&self, at: Revision) -> Option<Hashed> {
        if self.pending(at)?.borrow().is_none() {
            self.raise_priority();
        }
        self.wait_for_hash(at).await
    }

    /// The same hash, for a caller that is not in a hurry. The future does not keep the member
    /// alive.
    pub(crate) fn wait_for_hash(
        &self,
        at: Revision,
    ) -> impl Future<Output = Option<Hashed>> + use<> {
        let pending = self.pending(at);
        async move {
            let mut pending = pending?;
            // An error means that the computation was given up.
            let hash = pending.wait_for(Option::is_some).await.ok()?;
            *hash
        }
    }

    fn pending(&self, at: Revision) -> Option<PendingHash> {
        self.by_revision.lock().get(&at).cloned()
    }

    /// Waits for the running computation, if there is one. It keeps files open that a
    /// defragmentation has replaced.
    pub(crate) async fn wait_until_idle(&self) {
        self.raise_priority();
        drop(self.hashing.acquire().await);
    }

    /// Waits for the running computation. The member must have ended before, so that no other one
    /// begins.
    pub(crate) async fn close(&self) {
        debug_assert!(self.shutdown.has_stopped(), "hashing is closed while the member runs");
        self.wait_until_idle().await;
        self.hashing.close();
    }

    /// Begins to hash the keyspace as it was before the compaction that `published` has scheduled.
    /// The compaction before it went to `previous`, and is finished. Returns whether it has begun.
    pub(crate) fn hash_compaction(&self, published: &Published, previous: Revision) -> bool {
        let Ok(permit) = Arc::clone(&self.hashing).try_acquire_owned() else {
            // The hash of the previous compaction takes longer than the time between two
            // compactions. Members then compare other revisions.
            return false;
        };
        let is_awaited = Arc::clone(&self.is_awaited);
        is_awaited.store(false, Ordering::Relaxed);
        let (hash, pending) = watch::channel(None);
        // This entry exists before the compaction drops versions. A question for its revision then
        // waits for the hash, and does not read the changed keyspace.
        self.insert(published.snapshot.compacted(), pending);
        let shutdown = Arc::clone(&self.shutdown);
        let stopping = Arc::clone(&shutdown);
        let published = self.pace.paced_state(published, move || {
            let is_awaited = is_awaited.load(Ordering::Relaxed);
            let priority = if is_awaited { Priority::Awaited } else { Priority::Background };
            (!stopping.has_stopped()).then_some(priority)
        });
        let (is_needed, runtime) = (self.is_needed(&published), self.runtime.clone());
        let skipped = Arc::clone(&self.skipped);
        self.runtime.spawn_blocking(move || {
            if !runtime.block_on(is_needed) {
                skipped.notify_one();
                return drop(published);
            }
            let hashed = catch_panic(|| {
                read::hash_compaction(&published, previous).map_err(StopReason::Engine)
            });
            // The view is dropped before the permit, because `idle` waits for the permit until no
            // old files are open.
            drop(published);
            // If the member has ended, the scan may have stopped early, and the hash is wrong.
            if !shutdown.has_stopped() {
                match hashed {
                    Ok(Ok(hashed)) => {
                        // A client that receives this hash may compact again at once, and that
                        // compaction needs the permit.
                        drop(permit);
                        hash.send_replace(Some(Hashed::from(hashed)));
                    }
                    // The revision was compacted just now, so it can be read.
                    Ok(Err(refusal)) => {
                        tracing::warn!("error" = %refusal, "failed to hash a compaction")
                    }
                    Err(reason) => shutdown.stop(reason),
                }
            }
        });
        true
    }

    /// Whether a compaction of this state needs a hash. The leader's flags enable the check, and
    /// any voter can become the leader. A voter whose flags are unknown counts as checking.
    fn is_needed(&self, state: &Published) -> impl Future<Output = bool> + use<> {
        let is_always_needed = self.checks.compactions.is_some()
            || state.size() <= ALWAYS_HASHED_BYTES
            || ClusterPolicy::of(state).admitted_etcd.is_some();
        let mut voters: Vec<NodeId> = state.conf_state.voters.clone();
        voters.retain(|voter| !is_always_needed && *voter != self.peers.node);
        let peers = Arc::clone(&self.peers);
        async move {
            for voter in voters {
                let features = peers.features_of(voter).await;
                let features = features.unwrap_or_else(|_| peers.last_features_of(voter));
                if features.is_none_or(|it| it.checks_compactions) {
                    return true;
                }
            }
            is_always_needed
        }
    }
}
