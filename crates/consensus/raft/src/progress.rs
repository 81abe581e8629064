//! The leader's replication progress and flow control for one peer.

use alloc::collections::VecDeque;

use consensus::{Limits, PeerState};
use units::{Index, Position};

/// A probe is retried one heartbeat later for each this many bytes that it carries. A 5 Mbit/s link
/// transfers this much in the default heartbeat interval, and would otherwise fill up with copies
/// of the probe.
const PROBE_BYTES_PER_HEARTBEAT: usize = 64 << 10;

/// The initial flow control window. It grows by a quarter of the acknowledged bytes. Encoding a
/// full window for a peer that reconnects would delay writes by tens of milliseconds, and on a slow
/// link it would starve the connections that the peer is still opening.
const FIRST_WINDOW_BYTES: usize = 2 << 20;

/// The leader's view of a peer's log (nextIndex and matchIndex in §3.5).
///
/// # Invariants
///
/// - `matched < next`.
/// - In [`ReplicationState::Replicate`], the entries between `matched` and `next` are those in
///   `inflight`. In the other states, `inflight` is empty.
/// - In [`ReplicationState::Installing`], `next` is the index after the snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The index up to which the peer's log is known to match durably.
    pub(crate) matched: Index,
    /// The index of the next entry to send.
    pub(crate) next: Index,
    /// Determines what the leader may send.
    pub(crate) mode: ReplicationState,
    /// The appends that were sent but not acknowledged.
    pub(crate) inflight: Inflights,
    /// Whether the leader has received a message from the peer since the last quorum check.
    pub(crate) active: bool,
    /// The commit index that the peer knows, assuming that no message was lost.
    pub(crate) commit_sent: Index,
    /// Whether to send an append even if there is nothing new, because the peer may have missed
    /// one.
    pub(crate) force_send: bool,
    /// Whether a read round has already triggered a probe retry in this heartbeat interval. A read
    /// round is an extra heartbeat that confirms leadership for linearizable reads.
    pub(crate) probed_by_read: bool,
    /// Whether a read round has already triggered an empty append in this heartbeat interval.
    pub(crate) forced_by_read: bool,
    /// The first index of a pending log read that fetches entries for this peer.
    pub(crate) log_read: Option<Index>,
    /// The latest read round that the peer has confirmed.
    pub(crate) read_round: u64,
    /// The number of heartbeats to wait before retrying the last probe.
    probe_delay: usize,
}

/// The replication state of a peer, which determines what the leader may send to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationState {
    /// The end of the peer's log is unknown. The leader sends one append, and then waits for a
    /// response.
    Probe {
        /// Whether that append was sent.
        waiting: bool,
    },
    /// The leader pipelines appends without waiting for acknowledgements (§10.2.2).
    Replicate,
    /// The peer needs a snapshot. Holds the position of the snapshot that is being sent, or `None`
    /// before the transfer starts.
    Snapshot(Option<Position>),
    /// The peer has received the snapshot. Installing it may take long, and the peer may not
    /// respond in the meantime. The leader sends empty appends to find out whether the peer's log
    /// continues after the snapshot. Until the peer accepts or rejects one, another snapshot would
    /// be useless.
    Installing {
        /// The position at which the snapshot was taken.
        at: Position,
        /// Whether such an append was sent.
        waiting: bool,
    },
}

impl Progress {
    /// Creates the progress of a peer whose log is unknown.
    pub(crate) fn new(next: Index, active: bool) -> Self {
        Self {
            matched: Index(0),
            next: next.max(Index(1)),
            mode: ReplicationState::Probe { waiting: false },
            inflight: Inflights::default(),
            active,
            commit_sent: Index(0),
            force_send: false,
            probed_by_read: false,
            forced_by_read: false,
            log_read: None,
            read_round: 0,
            probe_delay: 0,
        }
    }

    /// Handles an acknowledgement up to `matched`. Returns whether it covers new entries.
    pub(crate) fn handle_accepted(&mut self, matched: Index, log_head: Index) -> bool {
        let has_advanced = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(matched.next());
        match self.mode {
            // An index below `matched` responds to an older append, and says nothing about the
            // probe.
            ReplicationState::Probe { .. } if matched >= self.matched => self.become_replicate(),
            // The peer's log now connects to the leader's, with or without the snapshot, so appends
            // are enough from here on.
            ReplicationState::Snapshot(_) if has_advanced && self.matched >= log_head => {
                self.become_replicate()
            }
            ReplicationState::Installing { at, .. } if matched >= log_head.min(at.index) => {
                self.become_replicate()
            }
            ReplicationState::Replicate => self.inflight.free(matched),
            _ => {}
        }
        has_advanced
    }

    /// Handles a rejection: the peer does not have the entry at `refused`, and the logs may match
    /// up to `hint`. Rejections of old appends are ignored.
    pub(crate) fn handle_rejected(&mut self, refused: Index, hint: Index) {
        // Either the rejection is stale, or the peer has lost entries. It would immediately reject
        // the same append again, so wait for the next heartbeat.
        if refused <= self.matched {
            return;
        }
        match self.mode {
            ReplicationState::Replicate if refused < self.next => {
                // The peer lacks some of the entries after `matched`, so the leader continues there
                // and needs no hint.
                self.become_probe(self.matched.next());
            }
            // A peer rejects the snapshot's position if it has restarted without installing the
            // snapshot.
            ReplicationState::Probe { .. } | ReplicationState::Installing { .. }
                if refused == self.next.previous() =>
            {
                // Each rejection moves `next` back even if the hint is wrong, but never to entries
                // that are known to match.
                let next = refused.min(hint.next()).max(self.matched.next());
                self.become_probe(next);
            }
            _ => {}
        }
    }

    /// Handles a heartbeat response, which allows retrying an append that got no response. `round`
    /// is the read round that the response confirms.
    pub(crate) fn handle_heartbeat_response(&mut self, last: Index, round: Option<u64>) {
        match &mut self.mode {
            // A peer with a stalled disk responds to every read round, but to no probe. A probe can
            // be a full-sized append, so read rounds retry it only once per heartbeat interval.
            ReplicationState::Probe { waiting } if *waiting && round.is_some() => {
                *waiting = core::mem::replace(&mut self.probed_by_read, true);
            }
            ReplicationState::Probe { waiting } | ReplicationState::Installing { waiting, .. } => {
                *waiting = false
            }
            ReplicationState::Replicate | ReplicationState::Snapshot(_) => {}
        }
        if self.mode == (ReplicationState::Probe { waiting: false }) && self.probe_delay > 0 {
            self.mode = ReplicationState::Probe { waiting: true };
            self.probe_delay -= 1;
        }
        // Under write load, nearly every read round finds unacknowledged entries. One empty append
        // per heartbeat interval is enough to detect whether they were lost.
        let is_behind = self.matched < last;
        let is_throttled =
            is_behind && round.is_some() && core::mem::replace(&mut self.forced_by_read, true);
        if !is_throttled {
            self.force_send = is_behind;
        }
        self.force_send |= matches!(self.mode, ReplicationState::Probe { .. });
    }

    /// Handles a lost message. The leader must probe for the end of the peer's log again.
    pub(crate) fn handle_unreachable(&mut self) {
        self.probe_delay = 0;
        if self.mode == ReplicationState::Replicate {
            self.become_probe(self.matched.next());
        }
    }

    /// Handles the end of a snapshot transfer. Whether or not it succeeded, the leader waits for a
    /// message from the peer before it sends more.
    pub(crate) fn snapshot_ended(&mut self, arrived: bool) {
        let ReplicationState::Snapshot(taken_at) = self.mode else { return };
        let arrived_at = taken_at.filter(|at| arrived && at.index > self.matched);
        self.become_probe(arrived_at.map_or(self.matched, |at| at.index).next());
        self.mode = match arrived_at {
            Some(at) => ReplicationState::Installing { at, waiting: true },
            None => ReplicationState::Probe { waiting: true },
        };
    }

    /// Records that the peer needs a snapshot, because the entries that it lacks were trimmed.
    pub(crate) fn need_snapshot(&mut self) {
        self.reset();
        self.mode = ReplicationState::Snapshot(None);
    }

    /// Records that an append with `entries` entries and this commit index was sent.
    pub(crate) fn record_sent(&mut self, entries: usize, bytes: usize, commit: Index) {
        debug_assert!(
            self.matched < self.next,
            "matched is {}, next is {}",
            self.matched,
            self.next
        );
        let last = Index(self.next.0 + entries as u64 - 1);
        match &mut self.mode {
            ReplicationState::Probe { waiting } | ReplicationState::Installing { waiting, .. } => {
                (*waiting, self.probe_delay) = (true, bytes / PROBE_BYTES_PER_HEARTBEAT);
            }
            ReplicationState::Replicate if entries > 0 => {
                self.next = last.next();
                self.inflight.add(last, bytes);
            }
            ReplicationState::Replicate => {}
            ReplicationState::Snapshot(_) => {
                unreachable!("no entries are sent while a snapshot is sent")
            }
        }
        // A follower never commits beyond the last entry of the append.
        self.commit_sent = self.commit_sent.max(commit.min(last));
        debug_assert!(
            self.mode == ReplicationState::Replicate || self.inflight.messages.is_empty(),
            "appends are in flight in {:?}",
            self.mode
        );
        self.force_send = false;
    }

    /// Returns whether an empty append would advance the peer's commit index.
    pub(crate) fn needs_commit_update(&self, commit: Index) -> bool {
        self.commit_sent < commit.min(self.next.previous())
    }

    /// Returns the state to report in [`Status`](consensus::Status).
    pub(crate) fn state(&self) -> PeerState {
        match self.mode {
            ReplicationState::Probe { .. } => PeerState::Probe,
            ReplicationState::Replicate => PeerState::Replicate,
            ReplicationState::Snapshot(_) | ReplicationState::Installing { .. } => {
                PeerState::Snapshot
            }
        }
    }

    fn become_replicate(&mut self) {
        self.reset();
        self.next = self.matched.next();
        self.mode = ReplicationState::Replicate;
    }

    fn become_probe(&mut self, next: Index) {
        self.reset();
        self.next = next;
        // The peer may lack the entries from `next` on, so it cannot know that they are committed.
        self.commit_sent = self.commit_sent.min(next.previous());
        self.mode = ReplicationState::Probe { waiting: false };
    }

    fn reset(&mut self) {
        self.inflight = Inflights::default();
        self.log_read = None;
        self.probe_delay = 0;
    }
}

/// The non-empty appends that the peer has not acknowledged.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inflights {
    /// The last index and the size of each append.
    messages: VecDeque<(Index, usize)>,
    bytes: usize,
    acknowledged_bytes: usize,
}

impl Inflights {
    /// Returns whether the flow control window is full. One append is always allowed.
    pub(crate) fn is_full(&self, limits: &Limits) -> bool {
        let window_bytes = FIRST_WINDOW_BYTES + self.acknowledged_bytes / 4;
        !self.messages.is_empty()
            && (self.messages.len() >= limits.inflight_messages_max
                || self.bytes >= limits.inflight_bytes_max.min(window_bytes))
    }

    fn add(&mut self, last: Index, bytes: usize) {
        debug_assert!(
            self.messages.back().is_none_or(|(newest, _)| *newest < last),
            "the entries up to {last} are already in flight"
        );
        self.messages.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn free(&mut self, matched: Index) {
        while self.messages.front().is_some_and(|(last, _)| *last <= matched) {
            let (_, bytes) = self.messages.pop_front().expect("the loop has checked the front");
            self.bytes -= bytes;
            self.acknowledged_bytes = self.acknowledged_bytes.saturating_add(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_probe_is_retried_late_unless_it_is_known_to_be_lost() {
        for (is_lost, expected) in [(false, 17), (true, 1)] {
            let mut peer = Progress::new(Index(2), true);
            peer.record_sent(1, 1 << 20, Index(1));
            if is_lost {
                peer.handle_unreachable();
            }
            let heartbeats = (1..100).find(|_| {
                peer.handle_heartbeat_response(Index(2), None);
                peer.mode == ReplicationState::Probe { waiting: false }
            });
            assert_eq!(heartbeats, Some(expected));
        }
    }

    #[test]
    fn the_window_grows_with_acknowledgements_up_to_its_limit() {
        let limits = Limits {
            message_bytes_max: 1 << 20,
            inflight_messages_max: 100,
            inflight_bytes_max: 8 << 20,
            uncommitted_bytes_max: 0,
            cached_bytes_max: 0,
            apply_bytes_max: 0,
        };
        let mut peer = Progress::new(Index(2), true);
        let messages: [usize; 9] = core::array::from_fn(|_| {
            peer.handle_accepted(peer.next.previous(), Index(0));
            while !peer.inflight.is_full(&limits) {
                peer.record_sent(1, limits.message_bytes_max, Index(1));
            }
            peer.inflight.messages.len()
        });
        assert_eq!(messages, [2, 3, 4, 5, 6, 7, 8, 8, 8]);
    }

    #[test]
    fn read_rounds_share_one_empty_append_but_other_heartbeats_do_not() {
        let mut peer = Progress::new(Index(2), true);
        peer.handle_accepted(Index(1), Index(0));
        peer.record_sent(1, 100, Index(1));
        let is_sent = [Some(1), Some(2), None].map(|round| {
            peer.handle_heartbeat_response(Index(2), round);
            core::mem::take(&mut peer.force_send)
        });
        assert_eq!(is_sent, [true, false, true]);
    }
}
