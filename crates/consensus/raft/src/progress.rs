//! The leader's replication progress and flow control for one peer, like `tracker.Progress` in
//! etcd's Raft. Each § refers to Ongaro's Raft dissertation.
//!
//! A *probe* is an append that looks for the point at which the peer's log matches the leader's.
//! Under load, read rounds (`reads.rs`) are far more frequent than regular heartbeats, so the
//! retries that they trigger are rate-limited.

use alloc::collections::VecDeque;

use consensus::{Limits, PeerState};
use units::{Index, Position};

/// Delays the retry of a large probe, by one heartbeat per this many bytes. A 5 Mbit/s link
/// transfers about this much in the default heartbeat interval. Without the delay, such a link
/// would fill up with copies of the probe.
const PROBE_BYTES_PER_HEARTBEAT: usize = 64 << 10;

/// The initial size of the flow control window, which then grows by a quarter of the acknowledged
/// bytes. It starts small for the sake of a peer that reconnects. Encoding a full window at once
/// would delay writes by tens of milliseconds. On a slow link, it would also starve the connections
/// that the peer is still opening.
const INITIAL_WINDOW_BYTES: usize = 2 << 20;

/// The leader's view of a peer's log (nextIndex and matchIndex in §3.5).
///
/// # Invariants
///
/// - `matched < next`.
/// - In [`ReplicationState::Replicate`], the entries between `matched` and `next` are those in
///   `inflight`. In the other states, `inflight` is empty.
/// - In [`ReplicationState::Installing`], `next` is the index after the snapshot.
#[derive(Clone, Debug)]
pub(crate) struct PeerProgress {
    /// The index up to which the peer's log is known to match durably.
    pub(crate) matched: Index,
    /// The index of the next entry to send.
    pub(crate) next: Index,
    /// Determines what the leader may send.
    pub(crate) state: ReplicationState,
    /// The appends that were sent but not acknowledged.
    pub(crate) inflight: Inflights,
    /// Whether the leader has received a message from the peer since the last quorum check.
    pub(crate) active: bool,
    /// The commit index that the peer knows, assuming that no message was lost.
    pub(crate) commit_sent: Index,
    /// Whether to send an append even if there is nothing new, because the peer may have missed
    /// one.
    pub(crate) force_send: bool,
    /// Whether a read round has already triggered a probe retry in this heartbeat interval.
    pub(crate) read_round_retried_probe: bool,
    /// Whether a read round has already triggered an empty append in this heartbeat interval.
    pub(crate) read_round_forced_send: bool,
    /// The first index of a pending log read that fetches entries for this peer.
    pub(crate) log_read: Option<Index>,
    /// The latest read round that the peer has confirmed.
    pub(crate) read_round: u64,
    /// The number of heartbeats to wait before retrying the last probe.
    probe_delay_heartbeats: usize,
}

/// The replication state of a peer, which determines what the leader may send to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationState {
    /// The end of the peer's log is unknown. The leader sends one append, and then waits for a
    /// response.
    Probe {
        /// Whether the append has been sent, and the leader is waiting for the response.
        waiting: bool,
    },
    /// The leader pipelines appends without waiting for acknowledgements (§10.2.2).
    Replicate,
    /// The peer needs a snapshot. Holds the position of the snapshot that is being sent, or `None`
    /// before the transfer starts.
    Snapshot(Option<Position>),
    /// The peer has received the snapshot. Installing it may take a long time, during which the
    /// peer may not respond. The leader sends empty appends that follow the snapshot's position, to
    /// find out whether the installation has finished. It sends no other snapshot until the peer
    /// has accepted or rejected one of them.
    Installing {
        /// The position at which the snapshot was taken.
        at: Position,
        /// Whether such an append has been sent, and the leader is waiting for the response.
        waiting: bool,
    },
}

impl PeerProgress {
    /// Creates the progress of a peer whose log is unknown.
    pub(crate) fn new(next: Index, active: bool) -> Self {
        Self {
            matched: Index(0),
            next: next.max(Index(1)),
            state: ReplicationState::Probe { waiting: false },
            inflight: Inflights::default(),
            active,
            commit_sent: Index(0),
            force_send: false,
            read_round_retried_probe: false,
            read_round_forced_send: false,
            log_read: None,
            read_round: 0,
            probe_delay_heartbeats: 0,
        }
    }

    /// Handles an acknowledgement up to `matched`. Returns whether it covers new entries.
    /// `log_head` is the index up to which the leader's log has been trimmed.
    pub(crate) fn handle_accepted(&mut self, matched: Index, log_head: Index) -> bool {
        let has_advanced = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(matched.next());
        match self.state {
            // An acknowledgement below `self.matched` belongs to an older append, so it does not
            // complete the probe.
            ReplicationState::Probe { .. } if matched >= self.matched => self.become_replicate(),
            // The peer has caught up to the start of the leader's log, with or without the
            // snapshot. Appends are enough from here on.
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
        match self.state {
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

    /// Handles a heartbeat response, which allows retrying an append that got no response. `last`
    /// is the leader's last index, and `round` is the read round that the response confirms, if
    /// any.
    pub(crate) fn handle_heartbeat_response(&mut self, last: Index, round: Option<u64>) {
        match &mut self.state {
            // A peer with a stalled disk responds to every read round, but not to probes. A probe
            // can be a full-sized append, so read rounds retry it only once per heartbeat interval.
            ReplicationState::Probe { waiting } if *waiting && round.is_some() => {
                *waiting = core::mem::replace(&mut self.read_round_retried_probe, true);
            }
            ReplicationState::Probe { waiting } | ReplicationState::Installing { waiting, .. } => {
                *waiting = false
            }
            ReplicationState::Replicate | ReplicationState::Snapshot(_) => {}
        }
        if self.state == (ReplicationState::Probe { waiting: false })
            && self.probe_delay_heartbeats > 0
        {
            self.state = ReplicationState::Probe { waiting: true };
            self.probe_delay_heartbeats -= 1;
        }
        // Under write load, nearly every read round finds unacknowledged entries. One empty append
        // per heartbeat interval is enough to detect whether they were lost.
        let is_behind = self.matched < last;
        let is_throttled = is_behind
            && round.is_some()
            && core::mem::replace(&mut self.read_round_forced_send, true);
        if !is_throttled {
            self.force_send = is_behind;
        }
        self.force_send |= matches!(self.state, ReplicationState::Probe { .. });
    }

    /// Handles a lost message. The leader must probe for the end of the peer's log again.
    pub(crate) fn handle_unreachable(&mut self) {
        self.probe_delay_heartbeats = 0;
        if self.state == ReplicationState::Replicate {
            self.become_probe(self.matched.next());
        }
    }

    /// Handles the end of a snapshot transfer. `arrived` is whether it succeeded. In either case,
    /// the leader waits for a message from the peer before it sends more.
    pub(crate) fn snapshot_ended(&mut self, arrived: bool) {
        let ReplicationState::Snapshot(taken_at) = self.state else { return };
        let arrived_at = taken_at.filter(|at| arrived && at.index > self.matched);
        self.become_probe(arrived_at.map_or(self.matched, |at| at.index).next());
        self.state = match arrived_at {
            Some(at) => ReplicationState::Installing { at, waiting: true },
            None => ReplicationState::Probe { waiting: true },
        };
    }

    /// Records that the peer needs a snapshot, because the entries that it lacks were trimmed.
    pub(crate) fn need_snapshot(&mut self) {
        self.reset();
        self.state = ReplicationState::Snapshot(None);
    }

    /// Records that an append was sent, with `entry_count` entries and the commit index `commit`.
    pub(crate) fn record_sent(&mut self, entry_count: usize, bytes: usize, commit: Index) {
        debug_assert!(
            self.matched < self.next,
            "matched is {}, next is {}",
            self.matched,
            self.next
        );
        let last = Index(self.next.0 + entry_count as u64 - 1);
        match &mut self.state {
            ReplicationState::Probe { waiting } | ReplicationState::Installing { waiting, .. } => {
                *waiting = true;
                self.probe_delay_heartbeats = bytes / PROBE_BYTES_PER_HEARTBEAT;
            }
            ReplicationState::Replicate if entry_count > 0 => {
                self.next = last.next();
                self.inflight.add(last, bytes);
            }
            ReplicationState::Replicate => {}
            ReplicationState::Snapshot(_) => {
                unreachable!("no append is sent to a peer that is waiting for a snapshot")
            }
        }
        // A follower never commits beyond the last entry of the append.
        self.commit_sent = self.commit_sent.max(commit.min(last));
        debug_assert!(
            self.state == ReplicationState::Replicate || self.inflight.messages.is_empty(),
            "appends must not be in flight in state {:?}",
            self.state
        );
        self.force_send = false;
    }

    /// Returns whether an empty append would advance the peer's commit index.
    pub(crate) fn needs_commit_update(&self, commit: Index) -> bool {
        self.commit_sent < commit.min(self.next.previous())
    }

    /// Returns the state to report in [`Status`](consensus::Status).
    pub(crate) fn reported_state(&self) -> PeerState {
        match self.state {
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
        self.state = ReplicationState::Replicate;
    }

    fn become_probe(&mut self, next: Index) {
        self.reset();
        self.next = next;
        // The peer may lack the entries from `next` on, so it cannot know that they are committed.
        self.commit_sent = self.commit_sent.min(next.previous());
        self.state = ReplicationState::Probe { waiting: false };
    }

    fn reset(&mut self) {
        self.inflight = Inflights::default();
        self.log_read = None;
        self.probe_delay_heartbeats = 0;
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
        let window_bytes = INITIAL_WINDOW_BYTES + self.acknowledged_bytes / 4;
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
            let (_, bytes) = self.messages.pop_front().expect("the queue is not empty");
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
            let mut peer = PeerProgress::new(Index(2), true);
            peer.record_sent(1, 1 << 20, Index(1));
            if is_lost {
                peer.handle_unreachable();
            }
            let heartbeats = (1..100).find(|_| {
                peer.handle_heartbeat_response(Index(2), None);
                peer.state == ReplicationState::Probe { waiting: false }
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
        let mut peer = PeerProgress::new(Index(2), true);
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
    fn read_rounds_force_only_one_empty_append_per_heartbeat_interval() {
        let mut peer = PeerProgress::new(Index(2), true);
        peer.handle_accepted(Index(1), Index(0));
        peer.record_sent(1, 100, Index(1));
        let force_sends = [Some(1), Some(2), None].map(|round| {
            peer.handle_heartbeat_response(Index(2), round);
            core::mem::take(&mut peer.force_send)
        });
        assert_eq!(force_sends, [true, false, true]);
    }
}
