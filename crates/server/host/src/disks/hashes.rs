//! Computes and caches the keyspace hash at each compaction, for HashKV and corruption checks.
//!
//! A compaction drops key versions that the hash at the compaction revision includes. The same
//! HashKV request would therefore get a different result afterwards, and members that compact at
//! different times would seem to diverge. As in etcd, each compaction saves the hash of the
//! keyspace from before the compaction. The member serves that hash until the process exits.
//!
//! Computing the hash reads the whole store, so a large store is hashed only if some voter may
//! compare the result. Otherwise the member responds like an etcd that has restarted since the
//! compaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use scheduler::Priority;
use state::{Published, read};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Notify, Semaphore, watch};
use units::{NodeId, Revision};
use upkeep::peer_rpc::HashReport;
use upkeep::{COMPACTION_HASHES_MAX, Checks};

use super::pace::Pace;
use crate::error::StopReason;
use crate::peers::PeerNetwork;
use crate::policy::ClusterPolicy;
use crate::shutdown::{Shutdown, catch_panic};

/// A store up to this size is always hashed. That is cheap, and clients that request the hash of a
/// compacted revision get the same response as from etcd.
const ALWAYS_HASHED_BYTES: u64 = 16 << 20;

/// A hash of a member's keyspace. Consistent members have equal hashes for the same revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyspaceHash {
    /// The hash.
    pub hash: u32,
    /// The newest revision that the hash covers.
    pub revision: Revision,
    /// The revision of the last compaction. The hash excludes the versions that this compaction
    /// dropped.
    pub compacted: Revision,
    /// The newest revision of the member.
    pub newest: Revision,
}

impl KeyspaceHash {
    pub(crate) fn from_response(
        HashReport { hash, revision, compacted, newest }: HashReport,
    ) -> Self {
        let revision = Revision(revision);
        let compacted = Revision(compacted);
        Self { hash, revision, compacted, newest: Revision(newest) }
    }
}

/// The hashes of recent compactions. A hash that is still being computed has an entry without a
/// value.
pub(crate) struct CompactionHashes {
    by_revision: Mutex<BTreeMap<Revision, PendingHash>>,
    /// Held while a hash is being computed. Shutdown waits for it.
    hashing_permit: Arc<Semaphore>,
    /// Whether a caller is waiting for the running computation, which raises its priority.
    is_awaited: Arc<AtomicBool>,
    /// Throttles the scan that computes a hash.
    pub(crate) pace: Arc<Pace>,
    /// Notified for each compaction. This starts a scrub, a slow read of the whole store that
    /// verifies its checksums.
    pub(super) compaction_started: Notify,
    checks: Checks,
    peers: Arc<PeerNetwork>,
    shutdown: Arc<Shutdown>,
    runtime: Runtime,
}

type PendingHash = watch::Receiver<Option<HashReport>>;

impl CompactionHashes {
    pub(crate) fn new(
        pace: Arc<Pace>,
        checks: Checks,
        peers: Arc<PeerNetwork>,
        shutdown: Arc<Shutdown>,
        runtime: Runtime,
    ) -> Self {
        let hashing_permit = Arc::new(Semaphore::new(1));
        let is_awaited = Arc::default();
        let (by_revision, compaction_started) = Default::default();
        Self {
            by_revision,
            hashing_permit,
            is_awaited,
            pace,
            compaction_started,
            checks,
            peers,
            shutdown,
            runtime,
        }
    }

    /// Gives the running computation priority over other background work.
    pub(crate) fn raise_priority(&self) {
        self.is_awaited.store(true, Ordering::Relaxed);
    }

    fn insert(&self, revision: Revision, hash: PendingHash) {
        let mut by_revision = self.by_revision.lock();
        by_revision.insert(revision, hash);
        if by_revision.len() > COMPACTION_HASHES_MAX {
            by_revision.pop_first();
        }
    }

    /// Drops all hashes, because the data that they cover was replaced.
    pub(crate) fn clear(&self) {
        self.by_revision.lock().clear();
    }

    /// Returns the hash saved by the compaction to revision `at`. If it is still being computed,
    /// raises its priority and waits.
    pub(crate) async fn find(&self, at: Revision) -> Option<HashReport> {
        if self.pending(at)?.borrow().is_none() {
            self.raise_priority();
        }
        self.wait_for_hash(at).await
    }

    /// Like [`find`](Self::find), but does not raise the priority. The future does not keep the
    /// member alive.
    pub(crate) fn wait_for_hash(
        &self,
        at: Revision,
    ) -> impl Future<Output = Option<HashReport>> + use<> {
        let pending = self.pending(at);
        async move {
            let mut pending = pending?;
            // An error means that the computation was abandoned.
            let hash = pending.wait_for(Option::is_some).await.ok()?;
            *hash
        }
    }

    fn pending(&self, at: Revision) -> Option<PendingHash> {
        self.by_revision.lock().get(&at).cloned()
    }

    /// Waits for the running computation, if there is one. A defragmentation calls this, because
    /// the computation keeps the engine's old files open.
    pub(crate) async fn wait_until_idle(&self) {
        self.raise_priority();
        drop(self.hashing_permit.acquire().await);
    }

    /// Waits for the running computation. The member must have stopped, so that no new one starts.
    pub(crate) async fn close(&self) {
        debug_assert!(self.shutdown.has_stopped(), "the member must stop before hashing is closed");
        self.wait_until_idle().await;
        self.hashing_permit.close();
    }

    /// Starts hashing the keyspace for a compaction that was just scheduled. `published` is the
    /// applied state at that moment, before any version is dropped. `previous` is the revision of
    /// the preceding compaction, which has finished. Returns whether hashing has started.
    pub(crate) fn hash_compaction(&self, published: &Published, previous: Revision) -> bool {
        self.compaction_started.notify_one();
        let Ok(permit) = Arc::clone(&self.hashing_permit).try_acquire_owned() else {
            // The previous compaction's hash is still being computed, so skip this one. Members
            // then compare other revisions.
            return false;
        };
        let is_awaited = Arc::clone(&self.is_awaited);
        is_awaited.store(false, Ordering::Relaxed);
        let (hash, pending) = watch::channel(None);
        // Insert the entry before the compaction drops any version. A request for this revision
        // then waits for the hash, instead of reading the changed keyspace.
        self.insert(published.snapshot.compacted(), pending);
        let shutdown = Arc::clone(&self.shutdown);
        let stopping = Arc::clone(&shutdown);
        let published = self.pace.paced_state(published, move || {
            let is_awaited = is_awaited.load(Ordering::Relaxed);
            let priority = if is_awaited { Priority::Awaited } else { Priority::Background };
            (!stopping.has_stopped()).then_some(priority)
        });
        let is_needed = self.is_hash_needed(&published);
        let runtime = self.runtime.clone();
        self.runtime.spawn_blocking(move || {
            if !runtime.block_on(is_needed) {
                return drop(published);
            }
            let hashed = catch_panic(|| {
                read::hash_compaction(&published, previous).map_err(StopReason::Engine)
            });
            // Drop the state before releasing the permit, because `wait_until_idle` assumes that no
            // old files are open once the permit is free.
            drop(published);
            // If the member has stopped, the scan may have been cut short, and the hash is wrong.
            if !shutdown.has_stopped() {
                match hashed {
                    Ok(Ok(hashed)) => {
                        // Release the permit first. A client that receives this hash may compact
                        // again immediately, and that compaction needs the permit.
                        drop(permit);
                        hash.send_replace(Some(HashReport::from(hashed)));
                    }
                    // Not expected: the compaction has only just been scheduled, so its revision is
                    // readable.
                    Ok(Err(refusal)) => {
                        tracing::warn!("error" = %refusal, "failed to hash a compaction")
                    }
                    Err(reason) => shutdown.stop(reason),
                }
            }
        });
        true
    }

    /// Whether a compaction of this state must be hashed. Hashes are compared if the leader has the
    /// compaction hash check enabled. Any voter can become the leader, so this queries all of them.
    /// A voter whose setting is unknown is assumed to have the check enabled.
    ///
    /// A small store is always hashed, and so is the store of a mixed cluster.
    fn is_hash_needed(&self, state: &Published) -> impl Future<Output = bool> + use<> {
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
                if features.is_none_or(|reported| reported.checks_compactions) {
                    return true;
                }
            }
            is_always_needed
        }
    }
}
