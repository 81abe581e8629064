//! Decides how much of the log is kept.
//!
//! Only peers that are behind need entries up to the engine's durable index. The log keeps as many
//! of them as a number of entries and a number of bytes allow. A leader keeps more for a peer that
//! is further behind, while that is cheaper than a snapshot and the disk has room.
//!
//! A trim ends at a *point*: a position whose configuration is remembered, because the log's marker
//! contains both.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::iter;

use consensus::{Marker, PeerStatus};
use units::{ConfState, Index, Position};

/// The most points that are remembered. Beyond it, every second one is dropped. There are many
/// points when the engine is far behind, and trims need not be precise then.
const POINTS_MAX: usize = 256;

/// The most bytes that a member without peers keeps. A new peer needs the whole log or a snapshot,
/// so these entries only serve a copy of the running member whose engine is older than its log.
const SINGLE_MEMBER_BYTES_MAX: u64 = 2 << 20;

/// The policy may keep so many bytes even if disk space is low. Otherwise a peer that is a moment
/// behind would need a snapshot, for which its disk may have no room.
const LOW_SPACE_BYTES_MAX: u64 = 64 << 20;

/// More than the default policy leaves on the disk.
const INITIAL_BYTES_MIN: u64 = 2 * LOW_SPACE_BYTES_MAX;

/// The most entries kept for a peer that lags. The log's index takes 48 MiB of memory for them.
const CATCH_UP_ENTRIES_MAX: u64 = 4 << 20;

/// What an entry takes on the disk besides its data, approximately.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// How much of the log is kept for peers that are behind, and how often it is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimPolicy {
    /// The most entries kept before the applied index (etcd: 5000).
    pub kept_entries_max: u64,
    /// The most bytes of entries kept before the applied index. A member without peers keeps at
    /// most 2 MiB.
    pub kept_bytes_max: u64,
    /// A trim needs a sync of the log, so it removes at least this many entries …
    pub step_entries: u64,
    /// … or this many bytes.
    pub step_bytes: u64,
}

/// Decides when and up to where the log is trimmed.
#[derive(Debug)]
pub(crate) struct LogTrimmer {
    policy: TrimPolicy,
    /// The points at which a trim may end, in ascending order.
    points: VecDeque<TrimPoint>,
    /// The applied position.
    applied: TrimPoint,
    /// The engine's durable index.
    durable: Index,
    /// The point of the last trim, or the log's beginning.
    trimmed: TrimPoint,
    /// The point of an unfinished trim.
    in_progress: Option<TrimPoint>,
    /// The free space at the last check of the disk, less the node's margin.
    pub(crate) free_bytes: u64,
    /// The last [`Event::CatchUpLimit`](crate::Event::CatchUpLimit), and the head's bytes then.
    catch_up_limit: Option<(u64, u64)>,
    /// See [`set_initial_size`](Self::set_initial_size).
    initial_bytes: u64,
    /// Where the log began when this member was last elected.
    trimmed_at_election: Index,
}

/// A position at which a trim may end.
#[derive(Clone, Debug)]
struct TrimPoint {
    position: Position,
    conf_state: Arc<ConfState>,
    /// The bytes of all entries that were applied from the start up to here.
    bytes: u64,
}

impl LogTrimmer {
    /// `applied` is the last applied position at the start, and `log` is the position before the
    /// log's first entry.
    pub(crate) fn new(policy: TrimPolicy, applied: Marker, log: Position) -> Self {
        let conf_state = Arc::new(applied.conf_state);
        let head = TrimPoint { position: applied.position, conf_state, bytes: 0 };
        let trimmed = TrimPoint { position: log, ..head.clone() };
        let points = VecDeque::from([head.clone()]);
        Self {
            policy,
            points,
            applied: head,
            durable: Index(0),
            trimmed,
            in_progress: None,
            free_bytes: u64::MAX,
            catch_up_limit: None,
            initial_bytes: 0,
            trimmed_at_election: log.index,
        }
    }

    /// Records the size of the log at the start. Only a log that was kept for a peer is counted,
    /// because the size includes files that are allocated but unused.
    pub(crate) fn set_initial_size(&mut self, bytes: u64) {
        if bytes > INITIAL_BYTES_MIN {
            (self.initial_bytes, self.applied.bytes) = (bytes, bytes);
            self.points = VecDeque::from([self.applied.clone()]);
        }
    }

    /// Records that entries with this many bytes were applied, up to the position.
    pub(crate) fn record_applied(
        &mut self,
        position: Position,
        bytes: u64,
        conf_state: &ConfState,
    ) {
        assert!(
            position.index > self.applied.position.index,
            "entry {} was applied twice",
            position.index
        );
        if *self.applied.conf_state != *conf_state {
            self.applied.conf_state = Arc::new(conf_state.clone());
        }
        self.applied.position = position;
        self.applied.bytes += bytes;
        // There are four points in a step, so a trim is late by at most a quarter of a step.
        let last = self.points.back().unwrap_or(&self.trimmed);
        if self.applied.is_beyond(last, self.policy.step_entries / 4, self.policy.step_bytes / 4) {
            self.points.push_back(self.applied.clone());
        }
        if self.points.len() > POINTS_MAX {
            let mut place = 0_usize;
            self.points.retain(|_| {
                place += 1;
                place.is_multiple_of(2)
            });
        }
    }

    /// Records the engine's durable index.
    pub(crate) fn durable(&mut self, index: Index) {
        self.durable = self.durable.max(index);
    }

    /// Whether a trim is due, if no peer needs the entries.
    pub(crate) fn is_due(&self) -> bool {
        self.next_point(self.durable).is_some()
    }

    /// The lowest index after which the log may be kept for a peer. Those entries take at most half
    /// as much space as is still free, so that one slow peer does not stop the cluster's writes.
    pub(crate) fn oldest_affordable(&self) -> Index {
        let fits = |point: &&TrimPoint| self.applied.bytes - point.bytes <= self.free_bytes / 2;
        let oldest = iter::once(&self.trimmed).chain(&self.points).find(fits);
        oldest.unwrap_or(&self.applied).position.index
    }

    pub(crate) fn set_catch_up_limit(&mut self, bytes: u64) {
        self.catch_up_limit = (bytes > 0).then_some((bytes, self.applied.bytes));
    }

    /// Records that this member has become the leader.
    pub(crate) fn record_election(&mut self) {
        self.trimmed_at_election =
            self.in_progress.as_ref().unwrap_or(&self.trimmed).position.index;
    }

    /// The index after which a leader keeps the log for the peers that can catch up from it.
    pub(crate) fn needed_by(&self, peers: &[PeerStatus]) -> Option<Index> {
        // The entries since the last report may have enlarged the store by their own size.
        let (limit, reported_at) = self.catch_up_limit?;
        let bytes_max =
            limit.saturating_add(self.applied.bytes - reported_at).min(self.free_bytes / 2);
        let fits = |point: &&TrimPoint| {
            let entries = self.applied.position.index.0 - point.position.index.0;
            let bytes = self.applied.bytes - point.bytes + entries * ENTRY_OVERHEAD_BYTES;
            entries <= CATCH_UP_ENTRIES_MAX && bytes <= bytes_max
        };
        let oldest = iter::once(&self.trimmed).chain(&self.points).find(fits)?.position.index;
        // A peer that has not responded in this term may need any entry. This is usually the former
        // leader, while it restarts.
        let needed = peers.iter().map(|peer| match peer.matched {
            Index(0) => self.trimmed_at_election,
            matched => matched,
        });
        needed.filter(|index| *index >= oldest).min()
    }

    /// The marker for a trim, if one is due. It is not above `limit`.
    pub(crate) fn start_trim(&mut self, limit: Option<Index>) -> Option<Marker> {
        let limit = limit.map_or(self.durable, |limit| self.durable.min(limit));
        let point = self.next_point(limit)?;
        assert!(point.position.index <= self.durable, "a trim beyond the engine's durable index");
        debug_assert!(
            point.position.index > self.trimmed.position.index,
            "a trim to {:?} does not advance beyond {:?}",
            point.position,
            self.trimmed.position
        );
        let marker = point.marker();
        self.in_progress = Some(point.clone());
        Some(marker)
    }

    /// The last point that is not above the limit, if a trim to it removes enough.
    fn next_point(&self, limit: Index) -> Option<&TrimPoint> {
        if self.in_progress.is_some() {
            return None;
        }
        let (policy, kept_bytes) = (self.policy, self.kept_bytes_max());
        let point = self.points.iter().rev().find(|point| {
            // The inherited log has no points, so a disk that needs its space gets all of it.
            let must_reclaim = point.bytes == self.initial_bytes && point.bytes > self.free_bytes;
            point.position.index <= limit
                && (must_reclaim
                    || self.applied.is_beyond(point, policy.kept_entries_max, kept_bytes))
        })?;
        let is_large_enough =
            point.is_beyond(&self.trimmed, policy.step_entries, policy.step_bytes);
        is_large_enough.then_some(point)
    }

    fn kept_bytes_max(&self) -> u64 {
        let members = &self.applied.conf_state;
        if members.voters.len() == 1 && members.learners.is_empty() && !members.is_joint() {
            self.policy.kept_bytes_max.min(SINGLE_MEMBER_BYTES_MAX)
        } else {
            self.policy.kept_bytes_max.min(LOW_SPACE_BYTES_MAX.max(self.free_bytes / 2))
        }
    }

    /// Records that the trim is finished.
    pub(crate) fn trimmed(&mut self, marker: &Marker) {
        let Some(point) = self.in_progress.take() else {
            panic!("the log was trimmed to {} without a request", marker.position.index);
        };
        assert_eq!(
            point.position, marker.position,
            "the log was trimmed to another position than requested"
        );
        while self.points.pop_front_if(|held| held.position.index <= point.position.index).is_some()
        {
        }
        self.trimmed = point;
    }

    /// Starts again after a snapshot has replaced the content of engine and log.
    pub(crate) fn installed(&mut self, marker: &Marker) {
        *self = Self::new(self.policy, marker.clone(), marker.position);
        self.durable(marker.position.index);
    }
}

impl TrimPoint {
    /// Whether this point is at least this many entries or this many bytes after the other one.
    fn is_beyond(&self, other: &Self, entries: u64, bytes: u64) -> bool {
        let gained = self.position.index.0.saturating_sub(other.position.index.0);
        let grown = self.bytes.saturating_sub(other.bytes);
        gained > 0 && (gained >= entries || grown >= bytes)
    }

    fn marker(&self) -> Marker {
        Marker { position: self.position, conf_state: (*self.conf_state).clone() }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use units::{NodeId, Term};

    use super::*;

    /// A log with 100 entries of 1 MiB.
    fn filled_log(voters: Vec<NodeId>, learners: Vec<NodeId>) -> LogTrimmer {
        let policy = TrimPolicy {
            kept_entries_max: 5000,
            kept_bytes_max: 64 << 20,
            step_entries: 1000,
            step_bytes: 1 << 20,
        };
        let members = ConfState { voters, learners, ..ConfState::default() };
        let mut trim = LogTrimmer::new(policy, Marker::default(), Position::default());
        for index in 1..=100 {
            trim.record_applied(Position { term: Term(1), index: Index(index) }, 1 << 20, &members);
        }
        trim.durable(Index(100));
        trim
    }

    fn trimmed_to(voters: Vec<NodeId>, learners: Vec<NodeId>) -> Option<Index> {
        filled_log(voters, learners).start_trim(None).map(|marker| marker.position.index)
    }

    fn peer(matched: u64) -> PeerStatus {
        let (matched, state) = (Index(matched), consensus::PeerState::Probe);
        PeerStatus { id: NodeId(2), matched, next: matched, state, active: false, learner: false }
    }

    #[test]
    fn the_log_is_kept_for_the_slowest_peer_within_the_limit_and_the_free_space() {
        let mut trim = filled_log(vec![NodeId(1), NodeId(2)], vec![]);
        let mut needed = |limit_mib: u64, free_mib: u64| {
            trim.set_catch_up_limit(limit_mib << 20);
            trim.free_bytes = free_mib << 20;
            trim.needed_by(&[10, 20].map(peer)).map(|index| index.0)
        };
        assert_eq!([95, 85, 75].map(|limit| needed(limit, 1_000)), [Some(10), Some(20), None]);
        assert_eq!([190, 170, 150].map(|free| needed(1_000, free)), [Some(10), Some(20), None]);
    }

    #[test]
    fn the_log_is_retained_for_a_silent_peer_only_once_per_term() {
        let mut trim = filled_log(vec![NodeId(1), NodeId(2)], vec![]);
        trim.set_catch_up_limit(u64::MAX);
        assert_eq!(trim.needed_by(&[peer(0)]), Some(Index(0)));
        let marker = trim.start_trim(None).expect("the log exceeds the policy");
        trim.trimmed(&marker);
        assert_eq!(trim.needed_by(&[peer(0)]), None);
        trim.record_election();
        assert_eq!(trim.needed_by(&[peer(0)]), Some(Index(36)));
    }

    #[test]
    fn a_large_log_from_before_startup_is_trimmed_without_further_writes() {
        let before = filled_log(vec![NodeId(1), NodeId(2)], vec![]);
        let mut trim = LogTrimmer::new(before.policy, before.applied.marker(), Position::default());
        trim.set_initial_size(1 << 30);
        trim.durable(Index(100));
        assert!(!trim.is_due());
        trim.free_bytes = 1 << 29;
        assert_eq!(trim.start_trim(None), Some(before.applied.marker()));
    }

    #[test]
    fn a_full_disk_overrides_a_policy_without_a_byte_limit() {
        let mut trim = filled_log(vec![NodeId(1), NodeId(2)], vec![]);
        trim.policy.kept_bytes_max = u64::MAX;
        assert!(!trim.is_due());
        trim.free_bytes = 0;
        assert_eq!(trim.start_trim(None).map(|marker| marker.position.index), Some(Index(36)));
    }

    #[test]
    fn only_a_member_with_peers_keeps_many_bytes() {
        let (one, two) = (NodeId(1), NodeId(2));
        assert_eq!(trimmed_to(vec![one], vec![]), Some(Index(98)));
        assert_eq!(trimmed_to(vec![one], vec![two]), Some(Index(36)));
        assert_eq!(trimmed_to(vec![one, two], vec![]), Some(Index(36)));
    }
}
