//! The leader's writes: batches of proposals, and the reads that they confirm.
//!
//! ```text
//!   write ──► done ─────► its entries and all earlier ones are committed
//!     ├─────► unknown ──► write the same entries at the same indexes again
//!     └─────► fenced ───► read the head ──► another term: step down
//!                                    └────► this term: write on from the journal's end
//! ```

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use bytes::Bytes;
use consensus::kit::{fitting, weight};
use consensus::{Body, Effect, ReadTicket, Refused};
use journal::{Batch, Fence, Head};
use units::{Entry, EntryKind, Index, NodeId, Position, Time, planted};

use crate::outbox::Outbox;
use crate::peers::Peers;
use crate::timing::Timing;

/// The most bytes in a batch, unless a single entry is larger. A database stores this much in a
/// small part of an election timeout.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The most read requests that wait for a write. A member has one at a time, and repeats it twice
/// in a second.
const READS_MAX: usize = 4096;

/// A member that leads a term.
///
/// # Invariants
///
/// - `pending` holds the entries after `commit`, without gaps.
/// - `commit <= written <= last()`.
#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) fence: Fence,
    pub(crate) peers: Peers,
    timing: Timing,
    commit: Index,
    /// Where the journal probably ends. A wrong value only makes the next write fail.
    written: Index,
    pending: VecDeque<Entry>,
    pending_bytes: usize,
    /// The reads for the next write, each with the member that has requested it.
    waiting: Vec<(NodeId, ReadTicket)>,
    /// The reads that arrived before the write in flight was requested.
    confirming: Vec<(NodeId, ReadTicket)>,
    due: Due,
    /// The calls without progress since the last done write.
    failures: u32,
    retry_at: Time,
    requested_at: Time,
    done_at: Time,
    /// Prolongs the tenure while the journal is slow.
    pub(crate) allowance: Duration,
    transfer: Option<Transfer>,
}

/// The call that the leader must make next, even if it has no new entries and no reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    Nothing,
    Read,
    Write,
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    to: NodeId,
    give_up_at: Time,
    /// When to ask the successor next, once all entries are committed.
    invite_at: Time,
}

impl Leader {
    /// A leader whose reign begins with the committed entry `first`.
    pub(crate) fn new(now: Time, timing: Timing, fence: Fence, first: Index, peers: Peers) -> Self {
        Self {
            fence,
            peers,
            timing,
            commit: first,
            written: first,
            pending: VecDeque::new(),
            pending_bytes: 0,
            waiting: Vec::new(),
            confirming: Vec::new(),
            due: Due::Write,
            failures: 0,
            retry_at: now,
            requested_at: now,
            done_at: now,
            allowance: Duration::ZERO,
            transfer: None,
        }
    }

    /// The last entry, committed or not.
    pub(crate) fn last(&self) -> Position {
        Position { term: self.fence.term, index: Index(self.commit.0 + self.pending.len() as u64) }
    }

    /// Gives all proposals an index, or none. They may exceed `bytes_max` if no other entry waits.
    pub(crate) fn propose(
        &mut self,
        proposals: impl Iterator<Item = (EntryKind, Bytes)>,
        bytes_max: usize,
    ) -> Result<(), Refused> {
        if self.transfer.is_some() {
            return Err(Refused::Transferring);
        }
        let (count, bytes) = (self.pending.len(), self.pending_bytes);
        for (kind, data) in proposals {
            self.push(kind, data);
        }
        if count > 0 && self.pending_bytes > bytes_max {
            self.pending.truncate(count);
            self.pending_bytes = bytes;
            return Err(Refused::TooMuchUncommitted);
        }
        Ok(())
    }

    /// Lets the next write confirm a read request of this member or of a peer.
    pub(crate) fn read(
        &mut self,
        from: NodeId,
        ticket: ReadTicket,
        out: &mut Outbox,
    ) -> Result<(), Refused> {
        if planted!(ReadUnconfirmed) {
            self.answer(from, ticket, out);
        } else if self.waiting.len() + self.confirming.len() < READS_MAX {
            self.waiting.push((from, ticket));
        } else {
            return Err(Refused::TooMuchUncommitted);
        }
        Ok(())
    }

    /// Whether entries wait that the journal does not have.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.written < self.last().index
    }

    /// Whether the next call must read the head.
    pub(crate) fn must_read(&self) -> bool {
        self.due == Due::Read
    }

    /// When the next call is due, if it is a write with entries.
    pub(crate) fn batch_at(&self) -> Time {
        self.retry_at
    }

    /// When the next call is due, if it has no entries.
    pub(crate) fn beat_at(&self) -> Time {
        // Each write makes the successor's acquisition fail, so reads wait for a regular one.
        let has_reads = !self.waiting.is_empty() && self.transfer.is_none();
        if self.due != Due::Nothing || has_reads {
            return self.retry_at;
        }
        let soon = self.requested_at + self.timing.heartbeat;
        let regular = self.requested_at + self.timing.beat;
        if self.peers.need_haste(soon) { soon.min(regular) } else { regular }
    }

    /// The next write, with the unwritten entries that fit.
    pub(crate) fn batch(&mut self, now: Time) -> Batch {
        assert!(self.commit <= self.written, "commit {} is above {}", self.commit, self.written);
        let unwritten = self.pending.range((self.written.0 - self.commit.0) as usize..);
        let (entries, _) = fitting(unwritten, BATCH_BYTES_MAX);
        Batch { entries, ..self.beat(now) }
    }

    /// The next write, without entries.
    pub(crate) fn beat(&mut self, now: Time) -> Batch {
        self.requested_at = now;
        self.confirming.append(&mut self.waiting);
        Batch { after: self.written, commit: self.commit, entries: Vec::new() }
    }

    /// Handles a done write after which the journal ends at `last`. Returns the entries that it has
    /// committed.
    pub(crate) fn done(&mut self, now: Time, last: Index, out: &mut Outbox) -> Vec<Entry> {
        // The reads began before this write, so they need not wait until its entries are applied.
        for (from, ticket) in mem::take(&mut self.confirming) {
            self.answer(from, ticket, out);
        }
        assert!(last >= self.commit, "the commit index went from {} back to {last}", self.commit);
        let entries: Vec<_> = self.pending.drain(..(last.0 - self.commit.0) as usize).collect();
        self.pending_bytes -= entries.iter().map(weight).sum::<usize>();
        (self.commit, self.written) = (last, last);
        (self.due, self.failures, self.done_at) = (Due::Nothing, 0, now);
        entries
    }

    /// Handles a fenced write. An earlier copy of its batch may have taken effect.
    pub(crate) fn fenced(&mut self) {
        self.due = Due::Read;
    }

    /// Handles a call that has failed. The first retry is immediate, because the usual cause is a
    /// connection that has broken while it was idle.
    pub(crate) fn failed(&mut self, now: Time) {
        if self.due == Due::Nothing {
            self.due = Due::Write;
        }
        if self.failures > 0 {
            self.retry_at = now + self.timing.heartbeat;
        }
        self.failures += 1;
    }

    /// Continues at the end of the journal. Entries that it has there are committed by the next
    /// done write. Returns `false` if the term is over.
    pub(crate) fn resume(&mut self, now: Time, head: &Head) -> bool {
        let holds = (head.term, head.leader) == (self.fence.term, Some(self.fence.leader));
        if !holds || !(self.commit..=self.last().index).contains(&head.last) {
            return false;
        }
        if planted!(FencedBatchRepeated) {
            let stored = |entry: &&Entry| self.written < entry.index && entry.index <= head.last;
            let again: Vec<_> = self.pending.iter().filter(stored).cloned().collect();
            again.into_iter().for_each(|entry| self.push(entry.kind, entry.data));
        }
        if head.last == self.written {
            self.failed(now);
        }
        (self.written, self.due) = (head.last, Due::Write);
        true
    }

    /// Starts a transfer. A transfer to the leader itself cancels the current one.
    pub(crate) fn transfer(&mut self, now: Time, to: NodeId) {
        if to == self.fence.leader {
            self.transfer = None;
        } else if self.transferee() != Some(to) {
            let give_up_at = now + self.timing.election;
            self.transfer = Some(Transfer { to, give_up_at, invite_at: now });
        }
    }

    pub(crate) fn transferee(&self) -> Option<NodeId> {
        self.transfer.map(|transfer| transfer.to)
    }

    /// Asks the successor to acquire a term, once no proposal can be lost by that.
    pub(crate) fn invite(&mut self, now: Time, out: &mut Outbox) {
        if let Some(transfer) = &mut self.transfer
            && self.pending.is_empty()
            && transfer.invite_at <= now
        {
            transfer.invite_at = now + self.timing.heartbeat;
            out.send(transfer.to, Some(self.fence.term), Body::TimeoutNow);
        }
    }

    /// Gives up a transfer that has taken too long. Returns `false` if the leader must step down,
    /// because no write was done for too long.
    pub(crate) fn handle_timeout(&mut self, now: Time) -> bool {
        self.transfer = self.transfer.filter(|transfer| now < transfer.give_up_at);
        now < self.tenure_end()
    }

    /// The next timer, apart from that of calls.
    pub(crate) fn deadline(&self) -> Time {
        let timers = [self.peers.deadline(), self.transfer.map(|transfer| transfer.give_up_at)];
        timers.into_iter().flatten().fold(self.tenure_end(), Ord::min)
    }

    /// Ends the term for this member. A pending entry is committed if the next reign follows it.
    pub(crate) fn step_down(&self, out: &mut Outbox) {
        for &(from, ticket) in self.confirming.iter().chain(&self.waiting) {
            if from == self.fence.leader {
                out.push(Effect::ReadLost { ticket });
            }
        }
    }

    fn tenure_end(&self) -> Time {
        self.done_at + self.timing.tenure + self.allowance
    }

    fn push(&mut self, kind: EntryKind, data: Bytes) {
        let entry = Entry { kind, term: self.fence.term, index: self.last().index.next(), data };
        self.pending_bytes += weight(&entry);
        self.pending.push_back(entry);
    }

    fn answer(&self, to: NodeId, ticket: ReadTicket, out: &mut Outbox) {
        let index = self.commit;
        if to == self.fence.leader {
            out.push(Effect::ReadReady { ticket, index });
        } else {
            out.send(to, Some(self.fence.term), Body::ReadIndexAnswer { ticket, index });
        }
    }
}
