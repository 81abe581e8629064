//! Decides how much of the log is kept.
//!
//! Only peers that are behind need entries up to the engine's durable index. The log keeps as many
//! of them as a number of entries and a number of bytes allow. A peer that is further behind
//! receives a snapshot.
//!
//! A trim ends at a *point*: a position whose configuration is remembered, because the log's marker
//! contains both.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::iter;

use consensus::Marker;
use units::{ConfState, Index, Position};

/// The most points that are remembered. Beyond it, every second one is dropped. There are many
/// points when the engine is far behind, and trims need not be precise then.
const POINTS_MAX: usize = 256;

/// The most bytes that a member without peers keeps. A new peer needs the whole log or a snapshot,
/// so these entries only serve a copy of the running member whose engine is older than its log.
const ALONE_BYTES_MAX: u64 = 2 << 20;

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
pub(crate) struct Trim {
    policy: TrimPolicy,
    /// The points at which a trim may end, in ascending order.
    points: VecDeque<Point>,
    /// The applied position.
    head: Point,
    /// The engine's durable index.
    durable: Index,
    /// The point of the last trim, or the log's beginning.
    trimmed: Point,
    /// The point of an unfinished trim.
    running: Option<Point>,
    /// The free space at the last check of the disk, less the node's margin.
    pub(crate) free_bytes: u64,
    /// Whether the receiver of a snapshot limited the last attempt to trim.
    pub(crate) waits_for_peer: bool,
}

/// A position at which a trim may end.
#[derive(Clone, Debug)]
struct Point {
    position: Position,
    conf_state: Arc<ConfState>,
    /// The bytes of all entries that were applied from the start up to here.
    bytes: u64,
}

impl Trim {
    /// `applied` is the last applied position at the start, and `log` is the position before the
    /// log's first entry.
    pub(crate) fn new(policy: TrimPolicy, applied: Marker, log: Position) -> Self {
        let conf_state = Arc::new(applied.conf_state);
        let head = Point { position: applied.position, conf_state, bytes: 0 };
        let trimmed = Point { position: log, ..head.clone() };
        let points = VecDeque::from([head.clone()]);
        Self {
            policy,
            points,
            head,
            durable: Index(0),
            trimmed,
            running: None,
            free_bytes: u64::MAX,
            waits_for_peer: false,
        }
    }

    /// Records that entries with this many bytes were applied, up to the position.
    pub(crate) fn applied(&mut self, position: Position, bytes: u64, conf_state: &ConfState) {
        assert!(
            position.index > self.head.position.index,
            "entry {} was applied twice",
            position.index
        );
        if *self.head.conf_state != *conf_state {
            self.head.conf_state = Arc::new(conf_state.clone());
        }
        self.head.position = position;
        self.head.bytes += bytes;
        // There are four points in a step, so a trim is late by at most a quarter of a step.
        let last = self.points.back().unwrap_or(&self.trimmed);
        if self.head.is_beyond(last, self.policy.step_entries / 4, self.policy.step_bytes / 4) {
            self.points.push_back(self.head.clone());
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
        self.next(self.durable).is_some()
    }

    /// The lowest index after which the log may be kept for a peer. Those entries take at most half
    /// as much space as is still free, so that one slow peer does not stop the cluster's writes.
    pub(crate) fn oldest_affordable(&self) -> Index {
        let fits = |point: &&Point| self.head.bytes - point.bytes <= self.free_bytes / 2;
        let oldest = iter::once(&self.trimmed).chain(&self.points).find(fits);
        oldest.unwrap_or(&self.head).position.index
    }

    /// The marker for a trim, if one is due. It is not above `limit`.
    pub(crate) fn due(&mut self, limit: Option<Index>) -> Option<Marker> {
        let limit = limit.map_or(self.durable, |limit| self.durable.min(limit));
        let point = self.next(limit)?;
        assert!(point.position.index <= self.durable, "a trim beyond the engine's durable index");
        let marker = point.marker();
        self.running = Some(point.clone());
        Some(marker)
    }

    /// The last point that is not above the limit, if a trim to it removes enough.
    fn next(&self, limit: Index) -> Option<&Point> {
        if self.running.is_some() {
            return None;
        }
        let (policy, kept_bytes) = (self.policy, self.kept_bytes_max());
        let point = self.points.iter().rev().find(|point| {
            point.position.index <= limit
                && self.head.is_beyond(point, policy.kept_entries_max, kept_bytes)
        })?;
        let worth_it = point.is_beyond(&self.trimmed, policy.step_entries, policy.step_bytes);
        worth_it.then_some(point)
    }

    fn kept_bytes_max(&self) -> u64 {
        let members = &self.head.conf_state;
        if members.voters.len() == 1 && members.learners.is_empty() && !members.is_joint() {
            self.policy.kept_bytes_max.min(ALONE_BYTES_MAX)
        } else {
            self.policy.kept_bytes_max
        }
    }

    /// Records that the trim is finished.
    pub(crate) fn trimmed(&mut self, marker: &Marker) {
        let Some(point) = self.running.take() else {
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

impl Point {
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

    /// Where the log is trimmed after 100 entries of 1 MiB.
    fn trimmed_to(voters: Vec<NodeId>, learners: Vec<NodeId>) -> Option<Index> {
        let policy = TrimPolicy {
            kept_entries_max: 5000,
            kept_bytes_max: 64 << 20,
            step_entries: 1000,
            step_bytes: 1 << 20,
        };
        let members = ConfState { voters, learners, ..ConfState::default() };
        let mut trim = Trim::new(policy, Marker::default(), Position::default());
        for index in 1..=100 {
            trim.applied(Position { term: Term(1), index: Index(index) }, 1 << 20, &members);
        }
        trim.durable(Index(100));
        trim.due(None).map(|marker| marker.position.index)
    }

    #[test]
    fn only_a_member_with_peers_keeps_many_bytes() {
        let (one, two) = (NodeId(1), NodeId(2));
        assert_eq!(trimmed_to(vec![one], vec![]), Some(Index(98)));
        assert_eq!(trimmed_to(vec![one], vec![two]), Some(Index(36)));
        assert_eq!(trimmed_to(vec![one, two], vec![]), Some(Index(36)));
    }
}
