//! The simplest [`Consensus`] implementation: a single-member cluster, which needs no elections.
//!
//! Use it for embedding, and as the baseline in benchmarks, because its only cost is the log's
//! fsync. Committed entries are as durable as the log.
//!
//! It supports only one member. At startup, the server rejects a configuration with more members.
//! Adding a member or a learner is rejected (`not capable`), and so is a leadership transfer to
//! another member. Another implementation can take over its log.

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
/// - `recent` caches the newest entries up to `last`, without gaps. Older entries are read from the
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
    /// The ticket, last index and command bytes of each write in flight.
    writes: VecDeque<(WriteTicket, Index, usize)>,
    next_ticket: WriteTicket,
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    unwritten_bytes: usize,
    uncommitted_bytes: usize,
    delivered: Index,
    applied: Index,
    /// The last index and size in bytes of each batch that was delivered but is not applied yet.
    applying: VecDeque<(Index, usize)>,
    /// The first index of the pending [`Effect::ReadLog`].
    pending_read: Option<Index>,
    effects: VecDeque<Effect>,
}

impl Solo {
    /// Creates an instance from the stored state of the log and engine. It is the leader
    /// immediately.
    #[must_use]
    pub fn new(config: &Config, start: &Start) -> Self {
        assert!(
            start.marker.position.index <= start.applied && start.applied <= start.last.index,
            "the engine has applied {} of a log from {} to {}",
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
            writes: VecDeque::new(),
            next_ticket: WriteTicket(1),
            recent: VecDeque::new(),
            recent_bytes: 0,
            unwritten_bytes: 0,
            uncommitted_bytes: 0,
            delivered: start.applied,
            applied: start.applied,
            applying: VecDeque::new(),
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
        self.recent_bytes += weight(&entry);
        self.recent.push_back(entry);
    }

    /// Checks that a proposal of `bytes` fits the limit on uncommitted bytes. An empty proposal
    /// always fits, and so does any proposal when no bytes are uncommitted.
    fn admit(&self, bytes: usize) -> Result<(), Refused> {
        let waiting = self.uncommitted_bytes;
        if waiting > 0 && bytes > 0 && waiting + bytes > self.limits.uncommitted_bytes_max {
            return Err(Refused::TooMuchUncommitted);
        }
        Ok(())
    }

    fn recent_first(&self) -> Index {
        Index(self.last.index.0 + 1 - self.recent.len() as u64)
    }

    /// Returns the cached entries from `first` to `last` that fit in `bytes_max`, but at least one.
    fn recent_slice(&self, first: Index, last: Index, bytes_max: usize) -> Vec<Entry> {
        assert!(
            first >= self.recent_first(),
            "entry {first} is not cached; the cache starts at {}",
            self.recent_first()
        );
        let skip = (first.0 - self.recent_first().0) as usize;
        let mut bytes = 0;
        self.recent
            .iter()
            .skip(skip)
            .take_while(|entry| {
                let fits = bytes == 0 || bytes + weight(entry) <= bytes_max;
                bytes += weight(entry);
                entry.index <= last && fits
            })
            .cloned()
            .collect()
    }

    /// Removes the oldest durable entries from memory. They can be read from the log again.
    fn evict_durable(&mut self) {
        while self.recent_bytes > self.limits.cached_bytes_max
            && self.recent.front().is_some_and(|entry| entry.index <= self.hard_state.commit)
        {
            let entry = self.recent.pop_front().expect("the loop has checked the front");
            self.recent_bytes -= weight(&entry);
        }
    }

    /// Queues one log write with all unwritten entries and hard state changes.
    fn write(&mut self) {
        if self.submitted == self.last.index && self.written_state == self.hard_state {
            return;
        }
        let entries = if self.submitted < self.last.index {
            self.recent_slice(self.submitted.next(), self.last.index, usize::MAX)
        } else {
            Vec::new()
        };
        let state = self.hard_state;
        let sync = !entries.is_empty() || (state.term, state.vote) != self.written_vote();
        let ticket = self.next_ticket;
        self.next_ticket = WriteTicket(ticket.0 + 1);
        self.writes.push_back((ticket, self.last.index, self.unwritten_bytes));
        self.unwritten_bytes = 0;
        let hard_state = (state != self.written_state).then_some(state);
        self.effects.push_back(Effect::Append { ticket, entries, hard_state, sync });
        self.submitted = self.last.index;
        self.written_state = state;
    }

    fn written_vote(&self) -> (Term, Option<NodeId>) {
        (self.written_state.term, self.written_state.vote)
    }

    /// Delivers committed entries to the state machine while fewer than `apply_bytes_max` bytes
    /// wait to be applied.
    fn deliver_committed(&mut self) {
        let mut waiting: usize = self.applying.iter().map(|(_, bytes)| bytes).sum();
        while self.delivered < self.hard_state.commit
            && self.pending_read.is_none()
            && (self.applying.is_empty() || waiting < self.limits.apply_bytes_max)
        {
            let bytes_available =
                self.limits.apply_bytes_max - waiting.min(self.limits.apply_bytes_max);
            let first = self.delivered.next();
            if first < self.recent_first() {
                let last = self.recent_first().previous().min(self.hard_state.commit);
                self.pending_read = Some(first);
                self.effects.push_back(Effect::ReadLog { first, last, bytes_max: bytes_available });
                return;
            }
            let entries = self.recent_slice(first, self.hard_state.commit, bytes_available);
            waiting += self.apply(entries);
        }
    }

    /// Queues an [`Effect::Apply`] for the entries, and returns their size in bytes.
    fn apply(&mut self, entries: Vec<Entry>) -> usize {
        let last = entries.last().expect("a slice of committed entries has at least one").index;
        let bytes = entries.iter().map(weight).sum();
        assert_eq!(entries[0].index, self.delivered.next(), "entries are delivered without gaps");
        self.delivered = last;
        self.applying.push_back((last, bytes));
        self.effects.push_back(Effect::Apply { entries });
        bytes
    }
}

/// Returns the entry's size in memory.
fn weight(entry: &Entry) -> usize {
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
        assert!(ticket < self.next_ticket, "{ticket:?} is durable, but it was never used");
        while self.writes.front().is_some_and(|(written, ..)| *written <= ticket) {
            let (_, last, bytes) = self.writes.pop_front().expect("the loop has checked the front");
            assert!(
                last >= self.hard_state.commit,
                "commit index went from {} to {last}",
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
            "entry {index} is applied, but only {} was handed out",
            self.delivered
        );
        self.applied = self.applied.max(index);
        while self.applying.front().is_some_and(|(last, _)| *last <= index) {
            self.applying.pop_front();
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
