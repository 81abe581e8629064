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

use crate::outbox::JournalOutbox;
use crate::peers::FollowerTracker;
use crate::timing::JournalTiming;

/// The most bytes in a batch, unless a single entry is larger. A database stores this much in a
/// small part of an election timeout.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The most read requests that wait for a write. A member has one at a time, and repeats it twice
/// in a second.
const PENDING_READS_MAX: usize = 4096;

/// A member that leads a term.
///
/// # Invariants
///
/// - `pending` holds the entries after `commit`, without gaps.
/// - `commit <= written <= last()`.
#[derive(Debug)]
pub(crate) struct JournalLeader {
    pub(crate) fence: Fence,
    pub(crate) peers: FollowerTracker,
    timing: JournalTiming,
    commit: Index,
    /// Where the journal probably ends. A wrong value only makes the next write fail.
    written: Index,
    pending: VecDeque<Entry>,
    pending_bytes: usize,
    /// The reads for the next write, each with the member that has requested it.
    queued_reads: Vec<(NodeId, ReadTicket)>,
    /// The reads that arrived before the write in flight was requested.
    in_flight_reads: Vec<(NodeId, ReadTicket)>,
    due: RequiredCall,
    /// The calls without progress since the last done write.
    failures: u32,
    retry_at: Time,
    requested_at: Time,
    succeeded_at: Time,
    /// Prolongs the tenure while the journal is slow.
    pub(crate) latency_allowance: Duration,
    transfer: Option<PendingLeaderTransfer>,
}

/// The call that the leader must make next, even if it has no new entries and no reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequiredCall {
    Nothing,
    Read,
    Write,
}

#[derive(Clone, Copy, Debug)]
struct PendingLeaderTransfer {
    to: NodeId,
    expires_at: Time,
    /// When to ask the successor next, once all entries are committed.
    send_at: Time,
}

impl JournalLeader {
    /// A leader whose reign begins with the committed entry `first`.
    pub(crate) fn new(
        now: Time,
        timing: JournalTiming,
        fence: Fence,
        first: Index,
        peers: FollowerTracker,
    ) -> Self {
        Self {
            fence,
            peers,
            timing,
            commit: first,
            written: first,
            pending: VecDeque::new(),
            pending_bytes: 0,
            queued_reads: Vec::new(),
            in_flight_reads: Vec::new(),
            due: RequiredCall::Write,
            failures: 0,
            retry_at: now,
            requested_at: now,
            succeeded_at: now,
            latency_allowance: Duration::ZERO,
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
    pub(crate) fn queue_read(
        &mut self,
        from: NodeId,
        ticket: ReadTicket,
        out: &mut JournalOutbox,
    ) -> Result<(), Refused> {
        if planted!(ReadUnconfirmed) {
            self.respond_to_read(from, ticket, out);
        } else if self.queued_reads.len() + self.in_flight_reads.len() < PENDING_READS_MAX {
            self.queued_reads.push((from, ticket));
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
        self.due == RequiredCall::Read
    }

    /// When the next call is due, if it is a write with entries.
    pub(crate) fn batch_at(&self) -> Time {
        self.retry_at
    }

    /// When the next call is due, if it has no entries.
    pub(crate) fn empty_call_at(&self) -> Time {
        // Each write makes the successor's acquisition fail, so reads wait for a regular one.
        let has_reads = !self.queued_reads.is_empty() && self.transfer.is_none();
        if self.due != RequiredCall::Nothing || has_reads {
            return self.retry_at;
        }
        let soon = self.requested_at + self.timing.heartbeat;
        let regular = self.requested_at + self.timing.idle_write;
        if self.peers.needs_fast_writes(soon) { soon.min(regular) } else { regular }
    }

    /// The next write, with the unwritten entries that fit.
    pub(crate) fn next_batch(&mut self, now: Time) -> Batch {
        assert!(self.commit <= self.written, "commit {} is above {}", self.commit, self.written);
        let unwritten = self.pending.range((self.written.0 - self.commit.0) as usize..);
        let (entries, _) = fitting(unwritten, BATCH_BYTES_MAX);
        Batch { entries, ..self.next_empty_batch(now) }
    }

    /// The next write, without entries.
    pub(crate) fn next_empty_batch(&mut self, now: Time) -> Batch {
        self.requested_at = now;
        self.in_flight_reads.append(&mut self.queued_reads);
        Batch { after: self.written, commit: self.commit, entries: Vec::new() }
    }

    /// Handles a done write after which the journal ends at `last`. Returns the entries that it has
    /// committed.
    pub(crate) fn handle_write_success(
        &mut self,
        now: Time,
        last: Index,
        out: &mut JournalOutbox,
    ) -> Vec<Entry> {
        // The reads began before this write, so they need not wait until its entries are applied.
        for (from, ticket) in mem::take(&mut self.in_flight_reads) {
            self.respond_to_read(from, ticket, out);
        }
        assert!(last >= self.commit, "the commit index went from {} back to {last}", self.commit);
        let entries: Vec<_> = self.pending.drain(..(last.0 - self.commit.0) as usize).collect();
        self.pending_bytes -= entries.iter().map(weight).sum::<usize>();
        (self.commit, self.written) = (last, last);
        (self.due, self.failures, self.succeeded_at) = (RequiredCall::Nothing, 0, now);
        entries
    }

    /// Handles a fenced write. An earlier copy of its batch may have taken effect.
    pub(crate) fn handle_fenced(&mut self) {
        self.due = RequiredCall::Read;
    }

    /// Handles a call that has failed. The first retry is immediate, because the usual cause is a
    /// connection that has broken while it was idle.
    pub(crate) fn handle_fault(&mut self, now: Time) {
        if self.due == RequiredCall::Nothing {
            self.due = RequiredCall::Write;
        }
        if self.failures > 0 {
            self.retry_at = now + self.timing.heartbeat;
        }
        self.failures += 1;
    }

    /// Continues at the end of the journal. Entries that it has there are committed by the next
    /// done write. Returns `false` if the term is over.
    pub(crate) fn resume(&mut self, now: Time, head: &Head) -> bool {
        let is_current = (head.term, head.leader) == (self.fence.term, Some(self.fence.leader));
        if !is_current || !(self.commit..=self.last().index).contains(&head.last) {
            return false;
        }
        if planted!(FencedBatchRepeated) {
            let stored = |entry: &&Entry| self.written < entry.index && entry.index <= head.last;
            let again: Vec<_> = self.pending.iter().filter(stored).cloned().collect();
            again.into_iter().for_each(|entry| self.push(entry.kind, entry.data));
        }
        if head.last == self.written {
            self.handle_fault(now);
        }
        (self.written, self.due) = (head.last, RequiredCall::Write);
        true
    }

    /// Starts a transfer. A transfer to the leader itself cancels the current one.
    pub(crate) fn transfer(&mut self, now: Time, to: NodeId) {
        if to == self.fence.leader {
            self.transfer = None;
        } else if self.transferee() != Some(to) {
            let expires_at = now + self.timing.election;
            self.transfer = Some(PendingLeaderTransfer { to, expires_at, send_at: now });
        }
    }

    pub(crate) fn transferee(&self) -> Option<NodeId> {
        self.transfer.map(|transfer| transfer.to)
    }

    /// Asks the successor to acquire a term, once no proposal can be lost by that.
    pub(crate) fn send_timeout_now(&mut self, now: Time, out: &mut JournalOutbox) {
        if let Some(transfer) = &mut self.transfer
            && self.pending.is_empty()
            && transfer.send_at <= now
        {
            transfer.send_at = now + self.timing.heartbeat;
            out.send(transfer.to, Some(self.fence.term), Body::TimeoutNow);
        }
    }

    /// Gives up a transfer that has taken too long. Returns `false` if the leader must step down,
    /// because no write was done for too long.
    pub(crate) fn handle_timeout(&mut self, now: Time) -> bool {
        self.transfer = self.transfer.filter(|transfer| now < transfer.expires_at);
        now < self.step_down_at()
    }

    /// The next timer, apart from that of calls.
    pub(crate) fn deadline(&self) -> Time {
        let timers = [self.peers.deadline(), self.transfer.map(|transfer| transfer.expires_at)];
        timers.into_iter().flatten().fold(self.step_down_at(), Ord::min)
    }

    /// Ends the term for this member. A pending entry is committed if the next reign follows it.
    pub(crate) fn step_down(&self, out: &mut JournalOutbox) {
        for &(from, ticket) in self.in_flight_reads.iter().chain(&self.queued_reads) {
            if from == self.fence.leader {
                out.push(Effect::ReadLost { ticket });
            }
        }
    }

    fn step_down_at(&self) -> Time {
        self.succeeded_at + self.timing.leader_timeout + self.latency_allowance
    }

    fn push(&mut self, kind: EntryKind, data: Bytes) {
        let entry = Entry { kind, term: self.fence.term, index: self.last().index.next(), data };
        self.pending_bytes += weight(&entry);
        self.pending.push_back(entry);
    }

    fn respond_to_read(&self, to: NodeId, ticket: ReadTicket, out: &mut JournalOutbox) {
        let index = self.commit;
        if to == self.fence.leader {
            out.push(Effect::ReadReady { ticket, index });
        } else {
            out.send(to, Some(self.fence.term), Body::ReadIndexAnswer { ticket, index });
        }
    }
}
