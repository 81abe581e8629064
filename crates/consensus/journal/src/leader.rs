//! The leader's writes to the journal, the cluster's log in an external database. Each write
//! appends a batch of proposals, and confirms the linearizable reads that arrived before it.
//!
//! A write is fenced if the leader's term or last index does not match the journal's head.
//!
//! ```text
//!   write ──► success ──► its entries and all earlier ones are committed
//!     ├─────► unknown ──► retry with the same entries at the same indexes
//!     └─────► fenced ───► read the journal's head ──► another term: step down
//!                                              └────► this term: continue from the journal's end
//! ```

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use bytes::Bytes;
use consensus::kit::{fitting, weight};
use consensus::{Body, Effect, ReadTicket, Refused};
use journal::{Batch, Fence, Head};
use units::{Entry, EntryKind, Index, NodeId, Position, Time, injected_bug};

use crate::outbox::JournalOutbox;
use crate::peers::FollowerTracker;
use crate::timing::JournalTiming;

/// The maximum size of a batch, unless a single entry is larger. A database stores this much in a
/// small fraction of an election timeout.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The maximum number of read index requests that wait for a write. Each member has one in flight
/// at a time, and retries it twice per second.
const PENDING_READS_MAX: usize = 4096;

/// The state of a member while it is the leader.
///
/// # Invariants
///
/// - `pending` holds the entries after `commit`, without gaps.
/// - `commit <= written <= last()`.
#[derive(Debug)]
pub(crate) struct JournalLeader {
    /// The fencing token for this leader's writes: the cluster ID, its term and its own ID.
    pub(crate) fence: Fence,
    pub(crate) peers: FollowerTracker,
    timing: JournalTiming,
    commit: Index,
    /// The index at which the journal probably ends. If this is wrong, the next write is fenced,
    /// which is harmless.
    written: Index,
    pending: VecDeque<Entry>,
    pending_bytes: usize,
    /// The read index requests that the next write will confirm, each with the requesting member.
    queued_reads: Vec<(NodeId, ReadTicket)>,
    /// The read index requests that arrived before the write in flight was started.
    in_flight_reads: Vec<(NodeId, ReadTicket)>,
    required_call: RequiredCall,
    /// The number of calls without progress since the last successful write.
    failures: u32,
    /// The earliest time at which a failed call may be retried.
    retry_at: Time,
    write_started_at: Time,
    write_succeeded_at: Time,
    /// Extra time before the leader steps down, granted while the journal is slow.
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
    /// When to send the next `TimeoutNow` to the transferee, once all entries are committed.
    send_at: Time,
}

impl JournalLeader {
    /// Creates a leader whose term starts with the committed entry at index `first`.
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
            required_call: RequiredCall::Write,
            failures: 0,
            retry_at: now,
            write_started_at: now,
            write_succeeded_at: now,
            latency_allowance: Duration::ZERO,
            transfer: None,
        }
    }

    /// Returns the position of the last entry, committed or not.
    pub(crate) fn last(&self) -> Position {
        Position { term: self.fence.term, index: Index(self.commit.0 + self.pending.len() as u64) }
    }

    /// Queues either all of the proposals or none of them. The pending entries may exceed
    /// `bytes_max` only if the queue was empty before.
    pub(crate) fn propose(
        &mut self,
        proposals: impl Iterator<Item = (EntryKind, Bytes)>,
        bytes_max: usize,
    ) -> Result<(), Refused> {
        if self.transfer.is_some() {
            return Err(Refused::Transferring);
        }
        let count = self.pending.len();
        let bytes = self.pending_bytes;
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

    /// Queues a read index request from this member or a peer. The next write confirms it.
    pub(crate) fn queue_read(
        &mut self,
        from: NodeId,
        ticket: ReadTicket,
        out: &mut JournalOutbox,
    ) -> Result<(), Refused> {
        if injected_bug!(ReadUnconfirmed) {
            self.respond_to_read(from, ticket, out);
        } else if self.queued_reads.len() + self.in_flight_reads.len() < PENDING_READS_MAX {
            self.queued_reads.push((from, ticket));
        } else {
            return Err(Refused::TooMuchUncommitted);
        }
        Ok(())
    }

    /// Returns whether some pending entries are not in the journal yet.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.written < self.last().index
    }

    /// Returns whether the next call must read the journal's head.
    pub(crate) fn must_read(&self) -> bool {
        self.required_call == RequiredCall::Read
    }

    /// Returns when the next call is due, if it is a write with entries.
    pub(crate) fn batch_at(&self) -> Time {
        self.retry_at
    }

    /// Returns when the next call is due, if it carries no entries.
    pub(crate) fn empty_call_at(&self) -> Time {
        // During a transfer, queued reads do not trigger a write, and wait for the next periodic
        // one. Each write changes the head, which makes the transferee's attempt to acquire a term
        // fail.
        let has_reads = !self.queued_reads.is_empty() && self.transfer.is_none();
        if self.required_call != RequiredCall::Nothing || has_reads {
            return self.retry_at;
        }
        let fast_write_at = self.write_started_at + self.timing.heartbeat;
        let idle_write_at = self.write_started_at + self.timing.idle_write;
        if self.peers.needs_fast_writes(fast_write_at) {
            fast_write_at.min(idle_write_at)
        } else {
            idle_write_at
        }
    }

    /// Starts a write, and returns a batch with as many unwritten entries as fit.
    pub(crate) fn next_batch(&mut self, now: Time) -> Batch {
        assert!(self.commit <= self.written, "commit {} is above {}", self.commit, self.written);
        let unwritten = self.pending.range((self.written.0 - self.commit.0) as usize..);
        let (entries, _) = fitting(unwritten, BATCH_BYTES_MAX);
        Batch { entries, ..self.next_empty_batch(now) }
    }

    /// Starts a write, and returns a batch without entries.
    pub(crate) fn next_empty_batch(&mut self, now: Time) -> Batch {
        self.write_started_at = now;
        self.in_flight_reads.append(&mut self.queued_reads);
        Batch { after: self.written, commit: self.commit, entries: Vec::new() }
    }

    /// Handles a successful write after which the journal ends at `last`. Returns the newly
    /// committed entries.
    pub(crate) fn handle_write_success(
        &mut self,
        now: Time,
        last: Index,
        out: &mut JournalOutbox,
    ) -> Vec<Entry> {
        // These reads arrived before this write, so they get the previous commit index, and need
        // not wait for the write's entries to be applied.
        for (from, ticket) in mem::take(&mut self.in_flight_reads) {
            self.respond_to_read(from, ticket, out);
        }
        assert!(last >= self.commit, "the commit index went from {} back to {last}", self.commit);
        let entries: Vec<_> = self.pending.drain(..(last.0 - self.commit.0) as usize).collect();
        self.pending_bytes -= entries.iter().map(weight).sum::<usize>();
        self.commit = last;
        self.written = last;
        self.required_call = RequiredCall::Nothing;
        self.failures = 0;
        self.write_succeeded_at = now;
        entries
    }

    /// Handles a fenced write by scheduling a read of the head. The term may not be over: an
    /// earlier attempt at the same batch may have taken effect, and moved the journal's end.
    pub(crate) fn handle_fenced(&mut self) {
        self.required_call = RequiredCall::Read;
    }

    /// Handles a failed call. The first retry is immediate, because the usual cause is a connection
    /// that broke while it was idle.
    pub(crate) fn handle_call_failure(&mut self, now: Time) {
        if self.required_call == RequiredCall::Nothing {
            self.required_call = RequiredCall::Write;
        }
        if self.failures > 0 {
            self.retry_at = now + self.timing.heartbeat;
        }
        self.failures += 1;
    }

    /// Resumes writing at the journal's actual end. Pending entries that the journal already has
    /// are committed by the next successful write. Returns `false` if this leader's term is over.
    pub(crate) fn resume(&mut self, now: Time, head: &Head) -> bool {
        let is_current = (head.term, head.leader) == (self.fence.term, Some(self.fence.leader));
        if !is_current || !(self.commit..=self.last().index).contains(&head.last) {
            return false;
        }
        if injected_bug!(FencedBatchRepeated) {
            let is_stored = |entry: &&Entry| self.written < entry.index && entry.index <= head.last;
            let duplicates: Vec<_> = self.pending.iter().filter(is_stored).cloned().collect();
            duplicates.into_iter().for_each(|entry| self.push(entry.kind, entry.data));
        }
        // The journal's end has not moved, so the fenced write counts as a call without progress.
        if head.last == self.written {
            self.handle_call_failure(now);
        }
        self.written = head.last;
        self.required_call = RequiredCall::Write;
        true
    }

    /// Starts a leadership transfer. A transfer to the leader itself cancels the current one.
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

    /// Asks the transferee to acquire a term. This waits until all pending proposals are committed,
    /// so that the transfer loses none of them.
    pub(crate) fn send_timeout_now(&mut self, now: Time, out: &mut JournalOutbox) {
        if let Some(transfer) = &mut self.transfer
            && self.pending.is_empty()
            && transfer.send_at <= now
        {
            transfer.send_at = now + self.timing.heartbeat;
            out.send(transfer.to, Some(self.fence.term), Body::TimeoutNow);
        }
    }

    /// Abandons a transfer that has timed out. Returns `false` if the leader must step down,
    /// because no write has succeeded for too long.
    pub(crate) fn handle_timeout(&mut self, now: Time) -> bool {
        self.transfer = self.transfer.filter(|transfer| now < transfer.expires_at);
        now < self.step_down_at()
    }

    /// Returns the earliest timer, not counting the next journal call.
    pub(crate) fn deadline(&self) -> Time {
        let timers = [self.peers.deadline(), self.transfer.map(|transfer| transfer.expires_at)];
        timers.into_iter().flatten().fold(self.step_down_at(), Ord::min)
    }

    /// Reports this member's own unconfirmed reads as lost. Pending entries are not reported as
    /// failed, because they are still committed if the next leader's term starts after them.
    pub(crate) fn step_down(&self, out: &mut JournalOutbox) {
        for &(from, ticket) in self.in_flight_reads.iter().chain(&self.queued_reads) {
            if from == self.fence.leader {
                out.push(Effect::ReadLost { ticket });
            }
        }
    }

    fn step_down_at(&self) -> Time {
        self.write_succeeded_at + self.timing.leader_timeout + self.latency_allowance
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
