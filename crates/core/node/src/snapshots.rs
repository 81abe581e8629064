//! Snapshots that are sent to peers, and the one that this member installs.

use alloc::collections::{BTreeMap, VecDeque};
use core::mem;
use core::time::Duration;

use consensus::PeerStatus;
use units::{Index, NodeId, Time};

use crate::SpoolTicket;

/// The most snapshots that are sent at once. Each one reads the whole engine and fills a network
/// connection, so more would make all of them slower. etcd allows 16.
pub const SNAPSHOTS_SENDING_MAX: usize = 4;

/// How long the log is kept at least for a peer that has received a snapshot and has not confirmed
/// its installation (etcd's number).
const INSTALLING_MIN: Duration = Duration::from_secs(30);

/// How long the log is kept after the installation for a peer whose lag does not shrink. A peer
/// that is slower than the writes must not fill the leader's disk.
const STAGNATION_MAX: Duration = Duration::from_secs(30);

/// The state of all snapshots.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// The peers that need a snapshot and must wait, each once.
    wanted: VecDeque<NodeId>,
    /// The peers for which a snapshot is being taken or sent.
    sending: BTreeMap<NodeId, Option<Taken>>,
    /// The peers that have received a snapshot, and must install it and catch up.
    arrived: BTreeMap<NodeId, Arrived>,
    installing: Option<SpoolTicket>,
}

/// A snapshot that is being sent.
#[derive(Clone, Copy, Debug)]
struct Taken {
    at: Index,
    when: Time,
}

/// A snapshot that a peer has received.
#[derive(Clone, Copy, Debug)]
struct Arrived {
    /// The peer needs the entries after this index.
    at: Index,
    /// The fewest entries that the peer has lacked since it installed the snapshot.
    lag_min: u64,
    /// Until when the log is kept for the peer. Installing a snapshot takes about as long as
    /// sending it, so the peer has that much time. With a fixed time, a peer could never catch up
    /// with a large state under load.
    until: Time,
}

impl Snapshots {
    /// Records that the peer needs a snapshot.
    pub(crate) fn want(&mut self, to: NodeId) {
        if !self.wanted.contains(&to) && !self.sending.contains_key(&to) {
            self.wanted.push_back(to);
        }
    }

    /// The next peer for which to take a snapshot, if fewer than the maximum are being sent.
    pub(crate) fn start(&mut self) -> Option<NodeId> {
        if self.sending.len() >= SNAPSHOTS_SENDING_MAX {
            return None;
        }
        let to = self.wanted.pop_front()?;
        // An earlier snapshot was not enough for this peer.
        self.arrived.remove(&to);
        debug_assert!(!self.sending.contains_key(&to), "a snapshot is already being sent to {to}");
        self.sending.insert(to, None);
        Some(to)
    }

    /// Records that a snapshot was taken for the peer.
    ///
    /// # Panics
    ///
    /// If no snapshot was requested for the peer.
    pub(crate) fn taken(&mut self, now: Time, to: NodeId, at: Index) {
        let place = self.sending.get_mut(&to);
        *place.expect("a snapshot is taken only on request") = Some(Taken { at, when: now });
    }

    /// Records the end of a transfer. Returns whether this node has started it.
    pub(crate) fn ended(&mut self, now: Time, to: NodeId, arrived: bool) -> bool {
        let Some(place) = self.sending.remove(&to) else { return false };
        if let Some(Taken { at, when }) = place.filter(|_| arrived) {
            let until = now + INSTALLING_MIN.max(now.0.saturating_sub(when.0));
            self.arrived.insert(to, Arrived { at, lag_min: u64::MAX, until });
        }
        true
    }

    /// Returns the waiting peers and drops them, because only a leader sends snapshots. Peers that
    /// install one no longer depend on this member's log.
    pub(crate) fn leadership_lost(&mut self) -> VecDeque<NodeId> {
        // `sending` stays, because the end of each transfer is still reported.
        self.arrived.clear();
        mem::take(&mut self.wanted)
    }

    /// Stops keeping the log for peers that have run out of time or were removed. A peer that has
    /// installed its snapshot still lacks all writes since, so it gets more time while it gains on
    /// the `applied` index.
    pub(crate) fn settle(&mut self, now: Time, applied: Index, peers: &[PeerStatus]) {
        self.arrived.retain(|to, arrived| {
            let Some(peer) = peers.iter().find(|peer| peer.id == *to) else { return false };
            let lag = applied.0.saturating_sub(peer.matched.0);
            if peer.matched >= arrived.at && lag < arrived.lag_min {
                (arrived.lag_min, arrived.until) = (lag, now + STAGNATION_MAX);
            }
            arrived.at = arrived.at.max(peer.matched);
            now < arrived.until
        });
    }

    /// The index after which the log must be kept for the receivers of snapshots, or they would
    /// need another snapshot at once. Those that are behind `oldest` do not count.
    pub(crate) fn lowest(&self, oldest: Index) -> Option<Index> {
        let sending = self.sending.values().flatten().map(|taken| taken.at);
        sending
            .chain(self.arrived.values().map(|arrived| arrived.at))
            .filter(|at| *at >= oldest)
            .min()
    }

    /// Records that a received snapshot is being installed.
    pub(crate) fn install(&mut self, spool: SpoolTicket) {
        assert!(self.installing.is_none(), "two snapshots cannot be installed at once");
        self.installing = Some(spool);
    }

    /// Whether a snapshot is being installed.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Records that the snapshot is installed.
    pub(crate) fn installed(&mut self) {
        assert!(self.installing.is_some(), "a snapshot was installed without a request");
        self.installing = None;
    }

    /// The number of snapshots that are being sent or wait to be sent.
    pub(crate) fn len(&self) -> usize {
        self.sending.len() + self.wanted.len()
    }
}
