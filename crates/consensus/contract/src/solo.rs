//! The simplest [`Consensus`] implementation: a single-member cluster, which needs no elections.
//!
//! Use it for embedding, and as the baseline in benchmarks, because its only cost is the log's
//! fsync. Committed entries are as durable as the log.
//!
//! It supports only one member. At startup, the server rejects a configuration with more members. A
//! request to add a member or a learner fails with etcd's `not capable` error, and a leadership
//! transfer to another member is rejected too. The member can be restarted with another
//! implementation, using the same log.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use units::{ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term, Time};

use crate::{
    Change, Config, Consensus, Effect, Leadership, Limits, Marker, Message, ReadTicket, Refused,
    Role, Start, Status, WriteTicket,
};

/// Single-member consensus: an entry is committed as soon as it is durable.
///
/// The member is always the leader. Every restart begins a new term, so that entries from different
/// runs can be distinguished. It sends no messages and ignores received ones. Configuration changes
/// pass through its log but do not change the configuration.
///
/// # Invariants
///
/// - `applied <= delivered <= commit <= last`, and `commit` is the last durable entry.
/// - `cache` holds the newest entries up to `last`, without gaps. Older entries are read from the
///   log before they are delivered to the state machine.
pub struct Solo {
    id: NodeId,
    limits: Limits,
    hard_state: HardState,
    /// The hard state that was last written to the log.
    written_state: HardState,
    last: Position,
    /// The last entry that was included in a log write.
    submitted: Index,
    /// For each log write in flight: its ticket (sequence number), its last index and the size of
    /// its commands.
    writes_in_flight: VecDeque<(WriteTicket, Index, usize)>,
    next_ticket: WriteTicket,
    cache: VecDeque<Entry>,
    cached_bytes: usize,
    unwritten_bytes: usize,
    uncommitted_bytes: usize,
    delivered: Index,
    applied: Index,
    /// The last index and size in bytes of each batch that was delivered but is not applied yet.
    applies_in_flight: VecDeque<(Index, usize)>,
    /// The first index of the pending [`Effect::ReadLog`].
    pending_read: Option<Index>,
    effects: VecDeque<Effect>,
}

impl Solo {
    /// Creates an instance from the stored state of the log and the storage engine. It is the
    /// leader immediately. `start.marker` is the snapshot position after which the log begins.
    #[must_use]
    pub fn new(config: &Config, start: &Start) -> Self {
        assert!(
            start.marker.position.index <= start.applied && start.applied <= start.last.index,
            "the applied index {} must lie within the log, which spans {} to {}",
            start.applied,
            start.marker.position.index,
            start.last.index
        );
        let term = start.hard_state.term.max(start.last.term).next();
        let mut solo = Self {
            id: config.id,
            limits: config.limits,
            hard_state: HardState { term, vote: Some(config.id), commit: start.last.index },
            written_state: start.hard_state,
            last: start.last,
            submitted: start.last.index,
            writes_in_flight: VecDeque::new(),
            next_ticket: WriteTicket(1),
            cache: VecDeque::new(),
            cached_bytes: 0,
            unwritten_bytes: 0,
            uncommitted_bytes: 0,
            delivered: start.applied,
            applied: start.applied,
            applies_in_flight: VecDeque::new(),
            pending_read: None,
            effects: VecDeque::new(),
        };
        solo.effects.push_back(Effect::Changed(Leadership {
            term,
            leader: Some(config.id),
            role: Role::Leader,
        }));
        solo.push(EntryKind::Normal, Bytes::new());
        solo
    }

    fn push(&mut self, kind: EntryKind, data: Bytes) {
        let term = self.hard_state.term;
        self.last = Position { term, index: self.last.index.next() };
        self.unwritten_bytes += data.len();
        self.uncommitted_bytes += data.len();
        let entry = Entry { kind, term, index: self.last.index, data };
        self.cached_bytes += entry_size(&entry);
        self.cache.push_back(entry);
    }

    /// Checks that a proposal of `bytes` fits the limit on uncommitted bytes. An empty proposal
    /// always fits, and so does any proposal when no bytes are uncommitted.
    fn admit(&self, bytes: usize) -> Result<(), Refused> {
        let uncommitted_bytes = self.uncommitted_bytes;
        if uncommitted_bytes > 0
            && bytes > 0
            && uncommitted_bytes + bytes > self.limits.uncommitted_bytes_max
        {
            return Err(Refused::TooMuchUncommitted);
        }
        Ok(())
    }

    fn first_cached_index(&self) -> Index {
        Index(self.last.index.0 + 1 - self.cache.len() as u64)
    }

    /// Returns the cached entries from `first` to `last` that fit in `bytes_max`, but at least one.
    fn cached_entries(&self, first: Index, last: Index, bytes_max: usize) -> Vec<Entry> {
        assert!(
            first >= self.first_cached_index(),
            "entry {first} is not cached; the cache starts at {}",
            self.first_cached_index()
        );
        let skip = (first.0 - self.first_cached_index().0) as usize;
        let mut bytes = 0;
        self.cache
            .iter()
            .skip(skip)
            .take_while(|entry| {
                let fits = bytes == 0 || bytes + entry_size(entry) <= bytes_max;
                bytes += entry_size(entry);
                entry.index <= last && fits
            })
            .cloned()
            .collect()
    }

    /// Removes the oldest durable entries from memory. They can be read from the log again.
    fn evict_durable(&mut self) {
        while self.cached_bytes > self.limits.cached_bytes_max
            && self.cache.front().is_some_and(|entry| entry.index <= self.hard_state.commit)
        {
            let entry = self
                .cache
                .pop_front()
                .expect("the loop condition ensures that the queue is not empty");
            self.cached_bytes -= entry_size(&entry);
        }
    }

    /// Queues one log write with all unwritten entries and hard state changes.
    fn write(&mut self) {
        if self.submitted == self.last.index && self.written_state == self.hard_state {
            return;
        }
        let entries = if self.submitted < self.last.index {
            self.cached_entries(self.submitted.next(), self.last.index, usize::MAX)
        } else {
            Vec::new()
        };
        let state = self.hard_state;
        let sync = !entries.is_empty() || (state.term, state.vote) != self.written_term_and_vote();
        let ticket = self.next_ticket;
        self.next_ticket = WriteTicket(ticket.0 + 1);
        self.writes_in_flight.push_back((ticket, self.last.index, self.unwritten_bytes));
        self.unwritten_bytes = 0;
        let hard_state = (state != self.written_state).then_some(state);
        self.effects.push_back(Effect::Append { ticket, entries, hard_state, sync });
        self.submitted = self.last.index;
        self.written_state = state;
    }

    fn written_term_and_vote(&self) -> (Term, Option<NodeId>) {
        (self.written_state.term, self.written_state.vote)
    }

    /// Delivers committed entries to the state machine while fewer than `apply_bytes_max` bytes
    /// wait to be applied.
    fn deliver_committed(&mut self) {
        let mut unapplied_bytes: usize =
            self.applies_in_flight.iter().map(|(_, bytes)| bytes).sum();
        while self.delivered < self.hard_state.commit
            && self.pending_read.is_none()
            && (self.applies_in_flight.is_empty() || unapplied_bytes < self.limits.apply_bytes_max)
        {
            let bytes_available =
                self.limits.apply_bytes_max - unapplied_bytes.min(self.limits.apply_bytes_max);
            let first = self.delivered.next();
            if first < self.first_cached_index() {
                let last = self.first_cached_index().previous().min(self.hard_state.commit);
                self.pending_read = Some(first);
                self.effects.push_back(Effect::ReadLog { first, last, bytes_max: bytes_available });
                return;
            }
            let entries = self.cached_entries(first, self.hard_state.commit, bytes_available);
            unapplied_bytes += self.apply(entries);
        }
    }

    /// Queues an [`Effect::Apply`] for the entries, and returns their size in bytes.
    fn apply(&mut self, entries: Vec<Entry>) -> usize {
        let last = entries.last().expect("callers pass at least one entry").index;
        let bytes = entries.iter().map(entry_size).sum();
        assert_eq!(entries[0].index, self.delivered.next(), "entries are delivered without gaps");
        self.delivered = last;
        self.applies_in_flight.push_back((last, bytes));
        self.effects.push_back(Effect::Apply { entries });
        bytes
    }
}

/// Returns the entry's size in memory.
fn entry_size(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len()
}

impl Consensus for Solo {
    fn step(&mut self, _now: Time, _message: Message) {}

    fn propose(&mut self, _now: Time, commands: Vec<Bytes>) -> Result<(), Refused> {
        self.admit(commands.iter().map(Bytes::len).sum())?;
        for command in commands {
            self.push(EntryKind::Normal, command);
        }
        Ok(())
    }

    fn propose_change(&mut self, _now: Time, kind: EntryKind, data: Bytes) -> Result<(), Refused> {
        self.admit(data.len())?;
        self.push(kind, data);
        Ok(())
    }

    fn apply_change(&mut self, _now: Time, _change: &Change) -> ConfState {
        self.status().conf_state
    }

    fn read_index(&mut self, _now: Time, ticket: ReadTicket) -> Result<(), Refused> {
        let index = self.hard_state.commit;
        self.effects.push_back(Effect::ReadReady { ticket, index });
        Ok(())
    }

    fn transfer(&mut self, _now: Time, to: NodeId) -> Result<(), Refused> {
        if to == self.id { Ok(()) } else { Err(Refused::BadTransferee) }
    }

    fn persisted(&mut self, _now: Time, ticket: WriteTicket) {
        assert!(ticket < self.next_ticket, "{ticket:?} was reported as durable, but never issued");
        while self.writes_in_flight.front().is_some_and(|(written, ..)| *written <= ticket) {
            let (_, last, bytes) = self
                .writes_in_flight
                .pop_front()
                .expect("the loop condition ensures that the queue is not empty");
            assert!(
                last >= self.hard_state.commit,
                "the commit index must not decrease, but went from {} to {last}",
                self.hard_state.commit
            );
            self.hard_state.commit = last;
            self.uncommitted_bytes -= bytes;
        }
        self.evict_durable();
    }

    fn entries_read(&mut self, _now: Time, first: Index, entries: Vec<Entry>) {
        if self.pending_read != Some(first) {
            return;
        }
        self.pending_read = None;
        if entries.first().is_some_and(|entry| entry.index == self.delivered.next()) {
            self.apply(entries);
        }
    }

    fn applied(&mut self, _now: Time, index: Index) {
        assert!(
            index <= self.delivered,
            "entry {index} was reported as applied, but entries were delivered only up to {}",
            self.delivered
        );
        self.applied = self.applied.max(index);
        while self.applies_in_flight.front().is_some_and(|(last, _)| *last <= index) {
            self.applies_in_flight.pop_front();
        }
    }

    fn trimmed(&mut self, _marker: &Marker) {}

    fn snapshot_started(&mut self, _to: NodeId, _marker: &Marker) {}

    fn snapshot_ended(&mut self, _now: Time, _to: NodeId, _arrived: bool) {}

    fn snapshot_installed(&mut self, _now: Time, _marker: &Marker) {}

    fn unreachable(&mut self, _peer: NodeId) {}

    fn hasten_election(&mut self, _now: Time, _by: Duration) {}

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn handle_timeout(&mut self, _now: Time) {}

    fn poll(&mut self) -> Option<Effect> {
        if self.effects.is_empty() {
            self.write();
            self.deliver_committed();
        }
        self.effects.pop_front()
    }

    fn status(&self) -> Status {
        Status {
            id: self.id,
            term: self.hard_state.term,
            vote: self.hard_state.vote,
            leader: Some(self.id),
            role: Role::Leader,
            commit: self.hard_state.commit,
            applied: self.applied,
            last: self.last,
            persisted: self.hard_state.commit,
            conf_state: ConfState { voters: vec![self.id], ..ConfState::default() },
            transferee: None,
            peers: Vec::new(),
        }
    }
}
