//! Tracks the snapshots that a leader sends to peers, the log entries that those peers then need to
//! catch up, and the snapshot that this member is installing.

use alloc::collections::{BTreeMap, VecDeque};
use core::mem;
use core::time::Duration;

use consensus::PeerStatus;
use units::{Index, NodeId, Time};

use crate::SpoolTicket;

/// The maximum number of concurrent snapshot transfers. Each one reads the whole engine and
/// saturates a network connection, so more would slow all of them down. etcd allows 16.
pub const SNAPSHOTS_SENDING_MAX: usize = 4;

/// The minimum time for which the log is retained for a peer that has received a snapshot, but has
/// not confirmed its installation (etcd's value).
const INSTALL_GRACE_MIN: Duration = Duration::from_secs(30);

/// How long the log is retained for a peer that has installed its snapshot, but whose lag is not
/// shrinking. A peer that cannot keep up with the writes must not fill the leader's disk.
const NO_PROGRESS_MAX: Duration = Duration::from_secs(30);

/// The state of all outgoing snapshots, and of the incoming one.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTracker {
    /// The peers that are waiting for a snapshot, without duplicates.
    queued: VecDeque<NodeId>,
    /// The peers whose snapshot is being taken (`None`) or sent.
    sending: BTreeMap<NodeId, Option<SnapshotInFlight>>,
    /// The peers that have received a snapshot, and must install it and catch up.
    catching_up: BTreeMap<NodeId, PeerCatchUp>,
    /// The ID of the received snapshot that is being installed.
    installing: Option<SpoolTicket>,
}

/// A snapshot that is being sent.
#[derive(Clone, Copy, Debug)]
struct SnapshotInFlight {
    index: Index,
    taken_at: Time,
}

/// The progress of a peer that has received a snapshot.
#[derive(Clone, Copy, Debug)]
struct PeerCatchUp {
    /// The peer needs the entries after this index.
    index: Index,
    /// The peer's smallest lag, in entries, since it installed the snapshot.
    lag_min: u64,
    /// The time until which the log is retained for the peer. Installing a snapshot takes about as
    /// long as sending it, so the peer initially gets that much time. With a fixed timeout, a peer
    /// could never catch up with a large store under load.
    retain_until: Time,
}

impl SnapshotTracker {
    /// Records that the peer needs a snapshot.
    pub(crate) fn enqueue(&mut self, to: NodeId) {
        if !self.queued.contains(&to) && !self.sending.contains_key(&to) {
            self.queued.push_back(to);
        }
    }

    /// Returns the next peer for which to take a snapshot, unless the concurrency limit is reached.
    pub(crate) fn start_next(&mut self) -> Option<NodeId> {
        if self.sending.len() >= SNAPSHOTS_SENDING_MAX {
            return None;
        }
        let to = self.queued.pop_front()?;
        // If the peer was catching up after an earlier snapshot, that attempt has failed.
        self.catching_up.remove(&to);
        debug_assert!(!self.sending.contains_key(&to), "a snapshot is already being sent to {to}");
        self.sending.insert(to, None);
        Some(to)
    }

    /// Records that a snapshot was taken for the peer.
    ///
    /// # Panics
    ///
    /// Panics if no snapshot was requested for the peer.
    pub(crate) fn record_taken(&mut self, now: Time, to: NodeId, index: Index) {
        let transfer = self.sending.get_mut(&to);
        *transfer.expect("`start_next` must have requested this snapshot") =
            Some(SnapshotInFlight { index, taken_at: now });
    }

    /// Records the end of a transfer. Returns whether this node had started such a transfer.
    pub(crate) fn finish_transfer(&mut self, now: Time, to: NodeId, is_delivered: bool) -> bool {
        let Some(transfer) = self.sending.remove(&to) else { return false };
        if let Some(SnapshotInFlight { index, taken_at }) = transfer.filter(|_| is_delivered) {
            let retain_until = now + INSTALL_GRACE_MIN.max(now.0.saturating_sub(taken_at.0));
            self.catching_up.insert(to, PeerCatchUp { index, lag_min: u64::MAX, retain_until });
        }
        true
    }

    /// Removes and returns the queued peers, because only a leader sends snapshots. Also stops
    /// retaining the log for peers that are catching up, because they now replicate from another
    /// leader.
    pub(crate) fn leadership_lost(&mut self) -> VecDeque<NodeId> {
        // `sending` stays, because the end of each transfer is still reported.
        self.catching_up.clear();
        mem::take(&mut self.queued)
    }

    /// Stops retaining the log for peers that have timed out or were removed. A peer that has
    /// installed its snapshot still lacks all later writes, so its deadline is extended as long as
    /// its lag behind `applied` shrinks.
    pub(crate) fn update_catch_up(&mut self, now: Time, applied: Index, peers: &[PeerStatus]) {
        self.catching_up.retain(|to, catch_up| {
            let Some(peer) = peers.iter().find(|peer| peer.id == *to) else { return false };
            let lag = applied.0.saturating_sub(peer.matched.0);
            if peer.matched >= catch_up.index && lag < catch_up.lag_min {
                catch_up.lag_min = lag;
                catch_up.retain_until = now + NO_PROGRESS_MAX;
            }
            catch_up.index = catch_up.index.max(peer.matched);
            now < catch_up.retain_until
        });
    }

    /// Returns the index after which the log must be retained for the receivers of snapshots.
    /// Without those entries, they would immediately need another snapshot. Peers that are behind
    /// `oldest` are ignored.
    pub(crate) fn lowest_needed(&self, oldest: Index) -> Option<Index> {
        let sending = self.sending.values().flatten().map(|snapshot| snapshot.index);
        sending
            .chain(self.catching_up.values().map(|catch_up| catch_up.index))
            .filter(|index| *index >= oldest)
            .min()
    }

    /// Records that a received snapshot is being installed.
    pub(crate) fn begin_install(&mut self, spool: SpoolTicket) {
        assert!(self.installing.is_none(), "two snapshots cannot be installed at once");
        self.installing = Some(spool);
    }

    /// Returns whether a snapshot is being installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Records that the snapshot is installed.
    pub(crate) fn finish_install(&mut self) {
        assert!(self.installing.is_some(), "`finish_install` must follow `begin_install`");
        self.installing = None;
    }

    /// Returns the number of outgoing snapshots, in progress or queued.
    pub(crate) fn len(&self) -> usize {
        self.sending.len() + self.queued.len()
    }
}
