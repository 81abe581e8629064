//! Decides when to trim the Raft log (discard its oldest entries), and how much of it to retain.
//!
//! Entries up to the storage engine's durable index are needed only by lagging peers. The log
//! retains them up to a count limit and a size limit. A leader retains more for a peer that is
//! further behind, as long as that is cheaper than a snapshot and there is enough disk space.
//!
//! A trim always ends at a *trim point*: a position for which the cluster configuration was
//! recorded. The log replaces the trimmed entries with a [`Marker`], which stores that position and
//! configuration. A *step* is the minimum amount that a trim removes.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::iter;

use consensus::{Marker, PeerStatus};
use units::{ConfState, Entry, EntryKind, Index, Position};

/// Two trim points are at least the size of the log divided by this number apart. A trim is then
/// late by less than a percent, and even millions of entries need only a few thousand points.
const POINT_SPACING_DIVISOR: u64 = 256;

/// The maximum size of the retained log on a member without peers. A new peer needs the whole log
/// or a snapshot anyway. The retained entries matter only if the data directory is copied while the
/// member runs, because the copied engine may then be older than the copied log.
const SINGLE_MEMBER_BYTES_MAX: u64 = 2 << 20;

/// The log may retain this many bytes even if disk space is low. Otherwise a peer that lags only
/// briefly would need a snapshot, for which it may have no space.
const LOW_SPACE_BYTES_MAX: u64 = 64 << 20;

/// The maximum number of entries retained for a lagging peer. The log's in-memory index takes 48
/// MiB for this many.
const CATCH_UP_ENTRIES_MAX: u64 = 4 << 20;

/// The approximate disk overhead of an entry, in addition to its data.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// How much of the log is retained for lagging peers, and how often the log is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrimPolicy {
    /// The maximum number of entries retained before the applied index (etcd: 5000).
    pub kept_entries_max: u64,
    /// The maximum total size of the entries retained before the applied index. A member without
    /// peers retains at most 2 MiB.
    pub kept_bytes_max: u64,
    /// Each trim costs an fsync, so it waits until it can remove this many entries, or
    /// `step_bytes`.
    pub step_entries: u64,
    /// A trim also runs once it can remove this many bytes.
    pub step_bytes: u64,
}

/// Decides when to trim the log, and up to which entry.
#[derive(Debug)]
pub(crate) struct LogTrimmer {
    policy: TrimPolicy,
    /// The points at which a trim may end, in ascending order.
    points: VecDeque<TrimPoint>,
    /// The applied position.
    applied: TrimPoint,
    /// The engine's durable index.
    durable: Index,
    /// The end of the last trim, or the start of the log.
    trimmed: TrimPoint,
    /// The end of the trim that is in progress.
    in_progress: Option<TrimPoint>,
    /// The free space at the last check, minus the reserve at which space counts as low.
    pub(crate) free_bytes: u64,
    /// The limit from the last [`Event::CatchUpLimit`](crate::Event::CatchUpLimit), which caps the
    /// log that is retained for lagging peers, and the value of `applied.bytes` when it arrived.
    catch_up_limit: Option<(u64, u64)>,
    /// The start of the log when this member was last elected.
    trimmed_at_election: Index,
}

/// A position at which a trim may end.
#[derive(Clone, Debug)]
struct TrimPoint {
    position: Position,
    conf_state: Arc<ConfState>,
    /// The running total of applied bytes at this position. The difference between two points is
    /// the size of the entries between them.
    bytes: u64,
}

impl LogTrimmer {
    /// Creates a trimmer. `applied` is the last applied position at startup, and `log` is the
    /// position before the log's first entry.
    pub(crate) fn new(policy: TrimPolicy, applied: Marker, log: Position) -> Self {
        let conf_state = Arc::new(applied.conf_state);
        let applied_point = TrimPoint { position: applied.position, conf_state, bytes: 0 };
        let trimmed = TrimPoint { position: log, ..applied_point.clone() };
        let points = VecDeque::from([applied_point.clone()]);
        Self {
            policy,
            points,
            applied: applied_point,
            durable: Index(0),
            trimmed,
            in_progress: None,
            free_bytes: u64::MAX,
            catch_up_limit: None,
            trimmed_at_election: log.index,
        }
    }

    /// Records entries that were applied before startup, and that are still in the log. The calls
    /// must cover all of them, in order.
    pub(crate) fn record_retained(&mut self, entries: &[Entry]) {
        let conf_state = Arc::clone(&self.applied.conf_state);
        for entry in entries {
            if entry.index == self.trimmed.position.index.next() {
                self.applied = self.trimmed.clone();
                self.points.clear();
            }
            // Only the latest configuration is known, so no trim may end before a change.
            if entry.kind != EntryKind::Normal {
                self.points.clear();
            }
            let position = Position { term: entry.term, index: entry.index };
            self.record_applied(position, entry.data.len() as u64, &conf_state);
        }
    }

    /// Records that the entries up to `position` were applied. `bytes` is their total size.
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
        // With four points per step, a trim is late by at most a quarter of a step.
        let spacing = |step: u64, log: u64| (step / 4).max(log / POINT_SPACING_DIVISOR);
        let entries =
            spacing(self.policy.step_entries, position.index.0 - self.trimmed.position.index.0);
        let bytes = spacing(self.policy.step_bytes, self.applied.bytes - self.trimmed.bytes);
        if self.applied.is_beyond(self.points.back().unwrap_or(&self.trimmed), entries, bytes) {
            self.points.push_back(self.applied.clone());
        }
    }

    /// Records the engine's durable index.
    pub(crate) fn durable(&mut self, index: Index) {
        self.durable = self.durable.max(index);
    }

    /// Returns whether a trim would be due if no peer needed the entries.
    pub(crate) fn is_due(&self) -> bool {
        self.next_point(self.durable).is_some()
    }

    /// Returns the oldest index from which the log may be retained for a peer. The entries after it
    /// may take at most half as much space as is free, so that one slow peer cannot fill the disk
    /// and block the cluster's writes.
    pub(crate) fn oldest_retainable(&self) -> Index {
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

    /// Returns the lowest index that a lagging peer has matched; the leader retains the entries
    /// after it. Peers that are too far behind to catch up from the log within the limits are
    /// ignored.
    pub(crate) fn lowest_needed_by(&self, peers: &[PeerStatus]) -> Option<Index> {
        // The limit estimates the size of a snapshot. The entries applied since it was reported may
        // have grown the store by their own size.
        let (limit, applied_bytes_at_report) = self.catch_up_limit?;
        let bytes_max = limit
            .saturating_add(self.applied.bytes - applied_bytes_at_report)
            .min(self.free_bytes / 2);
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

    /// Starts a trim that ends at or below `limit`, if one is due, and returns its marker.
    pub(crate) fn start_trim(&mut self, limit: Option<Index>) -> Option<Marker> {
        let limit = limit.map_or(self.durable, |limit| self.durable.min(limit));
        let point = self.next_point(limit)?;
        assert!(
            point.position.index <= self.durable,
            "a trim must not go beyond the engine's durable index"
        );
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

    /// Returns the last trimmable point at or below `limit`, if trimming to it removes at least one
    /// step.
    fn next_point(&self, limit: Index) -> Option<&TrimPoint> {
        if self.in_progress.is_some() {
            return None;
        }
        let policy = self.policy;
        let kept_bytes = self.kept_bytes_max();
        let point = self.points.iter().rev().find(|point| {
            point.position.index <= limit
                && self.applied.is_beyond(point, policy.kept_entries_max, kept_bytes)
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
            "the log must be trimmed to the requested position"
        );
        while self
            .points
            .pop_front_if(|stored| stored.position.index <= point.position.index)
            .is_some()
        {}
        self.trimmed = point;
    }

    /// Resets the state after a snapshot has replaced the contents of the engine and the log.
    pub(crate) fn reset_to_snapshot(&mut self, marker: &Marker) {
        *self = Self::new(self.policy, marker.clone(), marker.position);
        self.durable(marker.position.index);
    }
}

impl TrimPoint {
    /// Returns whether this point is at least `entries` entries or `bytes` bytes after `other`.
    fn is_beyond(&self, other: &Self, entries: u64, bytes: u64) -> bool {
        let entries_between = self.position.index.0.saturating_sub(other.position.index.0);
        let bytes_between = self.bytes.saturating_sub(other.bytes);
        entries_between > 0 && (entries_between >= entries || bytes_between >= bytes)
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

    /// Returns a trimmer for a log with 100 entries of 1 MiB.
    fn trimmer_with_entries(voters: Vec<NodeId>, learners: Vec<NodeId>) -> LogTrimmer {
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
        trimmer_with_entries(voters, learners).start_trim(None).map(|marker| marker.position.index)
    }

    fn peer(matched: u64) -> PeerStatus {
        let matched = Index(matched);
        let state = consensus::PeerState::Probe;
        PeerStatus { id: NodeId(2), matched, next: matched, state, active: false, learner: false }
    }

    #[test]
    fn the_log_is_kept_for_the_slowest_peer_within_the_limit_and_the_free_space() {
        let mut trim = trimmer_with_entries(vec![NodeId(1), NodeId(2)], vec![]);
        let mut needed = |limit_mib: u64, free_mib: u64| {
            trim.set_catch_up_limit(limit_mib << 20);
            trim.free_bytes = free_mib << 20;
            trim.lowest_needed_by(&[10, 20].map(peer)).map(|index| index.0)
        };
        assert_eq!([95, 85, 75].map(|limit| needed(limit, 1_000)), [Some(10), Some(20), None]);
        assert_eq!([190, 170, 150].map(|free| needed(1_000, free)), [Some(10), Some(20), None]);
    }

    #[test]
    fn the_log_is_retained_for_a_silent_peer_only_once_per_term() {
        let mut trim = trimmer_with_entries(vec![NodeId(1), NodeId(2)], vec![]);
        trim.set_catch_up_limit(u64::MAX);
        assert_eq!(trim.lowest_needed_by(&[peer(0)]), Some(Index(0)));
        let marker = trim.start_trim(None).expect("the log exceeds the policy");
        trim.trimmed(&marker);
        assert_eq!(trim.lowest_needed_by(&[peer(0)]), None);
        trim.record_election();
        assert_eq!(trim.lowest_needed_by(&[peer(0)]), Some(Index(36)));
    }

    /// Restarts with the log of [`trimmer_with_entries`], in which the entry at `change` is a
    /// configuration change. Returns the end of the first trim.
    fn trimmed_after_restart(change: u64) -> Option<Index> {
        let before = trimmer_with_entries(vec![NodeId(1), NodeId(2)], vec![]);
        let mut trim = LogTrimmer::new(before.policy, before.applied.marker(), Position::default());
        let data = bytes::Bytes::from(vec![0; 1 << 20]);
        for index in 1..=100 {
            let kind = if index == change { EntryKind::ConfChange } else { EntryKind::Normal };
            let term = Term(1);
            let index = Index(index);
            let data = data.clone();
            trim.record_retained(&[Entry { kind, term, index, data }]);
        }
        trim.durable(Index(100));
        trim.start_trim(None).map(|marker| marker.position.index)
    }

    #[test]
    fn the_log_from_before_a_restart_is_trimmed_where_its_configuration_is_known() {
        assert_eq!(
            [1, 36, 37].map(trimmed_after_restart),
            [Some(Index(36)), Some(Index(36)), None]
        );
    }

    #[test]
    fn a_log_that_retains_thousands_of_steps_is_trimmed() {
        let mut trim = trimmer_with_entries(vec![NodeId(1), NodeId(2)], vec![]);
        trim.policy.step_entries = 5;
        trim.policy.kept_bytes_max = u64::MAX;
        let members = Arc::clone(&trim.applied.conf_state);
        for index in (101..=10_000).map(Index) {
            trim.record_applied(Position { term: Term(1), index }, 1, &members);
        }
        trim.durable(Index(10_000));
        let end = trim.start_trim(None).expect("the log exceeds the policy").position.index;
        assert!((4_950..=5_000).contains(&end.0), "{end}");
    }

    #[test]
    fn a_full_disk_overrides_a_policy_without_a_byte_limit() {
        let mut trim = trimmer_with_entries(vec![NodeId(1), NodeId(2)], vec![]);
        trim.policy.kept_bytes_max = u64::MAX;
        assert!(!trim.is_due());
        trim.free_bytes = 0;
        assert_eq!(trim.start_trim(None).map(|marker| marker.position.index), Some(Index(36)));
    }

    #[test]
    fn a_member_without_peers_retains_a_smaller_log() {
        let one = NodeId(1);
        let two = NodeId(2);
        assert_eq!(trimmed_to(vec![one], vec![]), Some(Index(98)));
        assert_eq!(trimmed_to(vec![one], vec![two]), Some(Index(36)));
        assert_eq!(trimmed_to(vec![one, two], vec![]), Some(Index(36)));
    }
}
