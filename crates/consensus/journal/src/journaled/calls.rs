//! Decides which call to the journal is due, and handles its response.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, JournalEffect, Loss};
use journal::{Batch, Error, Fence, Head, JournalResponse, Page, Request, RequestTicket};
use units::{Entry, EntryKind, Index, Position, Term, Time, injected_bug};

use super::{CheckpointFetch, InFlightJournalCall, JournalConsensus, JournalRole};
use crate::feed::LeaderFeed;
use crate::history::{KnownHistory, LeaderClaim, has_reign};
use crate::leader::JournalLeader;
use crate::peers::FollowerTracker;

/// The approximate size limit of a read, which keeps calls short and pages small.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// Data loss is considered certain after this many consecutive fenced probes. A probe is fenced if
/// the head has changed since it was read, which shows that a leader is writing to that database
/// server. A stale primary cannot complete writes, so the server must be the current one.
const FENCED_PROBES_MAX: u32 = 8;

/// The kind of journal call to make next.
#[derive(Clone, Copy, Debug)]
enum NextJournalCall {
    Acquire,
    /// An append with entries.
    Batch,
    /// An append without entries.
    Heartbeat,
    /// A write that checks whether a page that suggests data loss came from the current primary.
    Probe(Loss, Head),
    Read,
}

impl JournalConsensus {
    /// Returns when the next journal call is due, or `None` if no call can be made now.
    pub(super) fn next_call_at(&self) -> Option<Time> {
        self.next_call().map(|(at, _)| at)
    }

    /// Requests the call that is due, if there is one.
    pub(super) fn start_call(&mut self) -> Option<JournalEffect> {
        let (_, next) = self.next_call().filter(|(at, _)| *at <= self.now)?;
        let (call, request) = match (next, &mut self.role) {
            (NextJournalCall::Acquire, _) => {
                let (seen, term) = self.election.start_attempt()?;
                (
                    InFlightJournalCall::Acquire { seen, term },
                    Request::Acquire { seen, term, leader: self.id },
                )
            }
            (NextJournalCall::Batch | NextJournalCall::Heartbeat, JournalRole::Leading(leader)) => {
                let batch = match next {
                    NextJournalCall::Batch => leader.next_batch(self.now),
                    _ => leader.next_empty_batch(self.now),
                };
                let last = batch.entries.last().map_or(batch.after, |entry| entry.index);
                (
                    InFlightJournalCall::Append { last },
                    Request::Append { fence: leader.fence, batch },
                )
            }
            (NextJournalCall::Batch | NextJournalCall::Heartbeat, _) => {
                unreachable!("only a leader appends")
            }
            (NextJournalCall::Probe(loss, head), _) => {
                self.suspected_loss = None;
                (InFlightJournalCall::Probe(loss), self.probe_request(head))
            }
            (NextJournalCall::Read, _) => self.read_request(),
        };
        self.call_in_flight = Some(call);
        self.called_at = self.now;
        self.ticket = RequestTicket(self.ticket.0 + 1);
        Some(JournalEffect::Call { ticket: self.ticket, request })
    }

    /// Handles the response to the call in flight.
    pub(super) fn handle_response(&mut self, ticket: RequestTicket, response: JournalResponse) {
        assert_eq!(ticket, self.ticket, "the response must belong to the call in flight");
        if matches!(response, JournalResponse::Written(Ok(_)) | JournalResponse::Read(Ok(_))) {
            self.latency_allowance = self.timing.latency_allowance(self.now.since(self.called_at));
        }
        match (self.call_in_flight.take(), response) {
            (
                Some(InFlightJournalCall::Acquire { seen, term }),
                JournalResponse::Written(result),
            ) => match result {
                Ok(_) => self.handle_acquired(&seen, term),
                // Another write changed the head first. The next call reads the new head.
                Err(Error::Fenced) => {}
                Err(Error::Unknown(_)) => self.handle_call_failure(),
            },
            (Some(InFlightJournalCall::Append { last }), JournalResponse::Written(result)) => {
                self.handle_append_result(last, &result)
            }
            (Some(InFlightJournalCall::Probe(loss)), JournalResponse::Written(result)) => {
                self.handle_probe_result(loss, &result)
            }
            (
                Some(InFlightJournalCall::Read { known, bytes_max }),
                JournalResponse::Read(Ok(page)),
            ) => {
                self.check_page(&known, bytes_max, page);
            }
            (Some(InFlightJournalCall::Read { .. }), JournalResponse::Read(Err(_))) => {
                self.handle_call_failure()
            }
            (call, _) => panic!("the response with {ticket:?} does not match the call {call:?}"),
        }
        if let JournalRole::Leading(leader) = &mut self.role {
            leader.latency_allowance = self.latency_allowance;
        }
    }

    /// Handles the end of a checkpoint fetch. If the fetch failed, the next read starts another
    /// one.
    pub(super) fn handle_fetch_end(&mut self) {
        let Some(CheckpointFetch::Requested(position)) = self.checkpoint_fetch.take() else {
            panic!("a checkpoint was fetched without a request");
        };
        if !self.local.is_installing() && self.local.last().index < position.index {
            self.handle_call_failure();
        }
    }

    fn next_call(&self) -> Option<(Time, NextJournalCall)> {
        if self.call_in_flight.is_some() || self.is_restoring() {
            return None;
        }
        if let Some((loss, head)) = self.suspected_loss {
            return Some((self.now, NextJournalCall::Probe(loss, head)));
        }
        match &self.role {
            JournalRole::Leading(leader) if leader.must_read() => {
                Some((leader.empty_call_at(), NextJournalCall::Read))
            }
            // While the state machine lags, proposals wait in the leader's bounded queue.
            JournalRole::Leading(leader) if leader.has_unwritten() && self.local.has_capacity() => {
                Some((leader.batch_at(), NextJournalCall::Batch))
            }
            JournalRole::Leading(leader) => {
                Some((leader.empty_call_at(), NextJournalCall::Heartbeat))
            }
            JournalRole::Following | JournalRole::Elected => {
                let earliest = self.now.max(self.paused_until);
                let next_read_at = self.next_read_at().max(earliest);
                Some(match self.next_acquire_at().map(|at| at.max(earliest)) {
                    Some(at) if at <= next_read_at => (at, NextJournalCall::Acquire),
                    _ => (next_read_at, NextJournalCall::Read),
                })
            }
            JournalRole::Stopped(_) => None,
        }
    }

    /// Returns whether the journal has yet to confirm the newest leader's term.
    fn has_unverified_claim(&self) -> bool {
        self.feed.as_ref().is_some_and(|feed| !feed.is_verified)
    }

    /// Returns whether the local log lacks entries that are known to be committed.
    fn is_behind(&self) -> bool {
        let claimed_commit = self.feed.as_ref().map_or(Index(0), |feed| feed.claim.commit);
        self.local.last().index < claimed_commit.max(self.journal_commit)
    }

    /// Returns the time at which the leader counts as silent, unless another message arrives.
    fn leader_silent_at(&self) -> Time {
        let received_at = self.feed.as_ref().and_then(|feed| feed.received_at);
        received_at.map_or(Time::ZERO, |at| at + self.timing.silence_timeout)
    }

    /// Returns when a member that is not the leader must next read the journal.
    fn next_read_at(&self) -> Time {
        let is_buffered =
            self.feed.as_ref().is_some_and(|feed| feed.has_next_entry(self.local.last()));
        let has_gap = self.is_behind() && !is_buffered && self.local.has_capacity();
        if has_gap || self.has_unverified_claim() {
            Time::ZERO
        } else if self.election.is_transfer_requested(self.now, self.term()) {
            self.election.poll_at()
        } else {
            self.election.poll_at().max(self.leader_silent_at())
        }
    }

    /// Returns when this member may acquire a term, or `None` if it must read the journal first.
    fn next_acquire_at(&self) -> Option<Time> {
        let (term, expires_at) = self.election.expiry()?;
        let may_lead = matches!(self.role, JournalRole::Following) && !self.is_removed;
        if !may_lead || self.is_behind() || self.has_unverified_claim() {
            return None;
        }
        if self.election.is_transfer_requested(self.now, term) {
            return Some(Time::ZERO);
        }
        // A member with an apply backlog waits longer. A member without one should take over
        // instead, because it can serve clients sooner.
        let delay = if self.local.has_backlog() { self.timing.election } else { Duration::ZERO };
        // If the journal is slow, the leader extends its own timeout, so followers wait longer too.
        let delay =
            if self.election.is_led_by_peer() { delay + self.latency_allowance } else { delay };
        Some((expires_at + delay).max(self.leader_silent_at()))
    }

    fn read_request(&self) -> (InFlightJournalCall, Request) {
        let known = KnownHistory {
            last: self.local.last(),
            leader_record: self.local.leader_record(),
            claim: self.feed.as_ref().map(|feed| feed.claim),
        };
        let page_bytes = (self.limits.cached_bytes_max / 2).clamp(1, PAGE_BYTES_MAX);
        let bytes_max = if self.local.has_capacity() { page_bytes } else { 0 };
        let first = known.last.index.next();
        let since = known.first_term();
        (InFlightJournalCall::Read { known, bytes_max }, Request::Read { first, since, bytes_max })
    }

    /// Builds a probe: a write that succeeds only if the journal still matches `head`. It adds no
    /// command, and deposes no leader.
    fn probe_request(&self, head: Head) -> Request {
        let Head { cluster, term, leader, last, commit, .. } = head;
        match leader {
            Some(leader) => Request::Append {
                fence: Fence { cluster, term, leader },
                batch: Batch { after: last, commit, entries: Vec::new() },
            },
            None => Request::Acquire { seen: head, term: term.next(), leader: self.id },
        }
    }

    fn handle_probe_result(&mut self, loss: Loss, result: &Result<Head, Error>) {
        match result {
            Err(Error::Unknown(_)) => self.handle_call_failure(),
            Err(Error::Fenced) if self.fenced_probes + 1 < FENCED_PROBES_MAX => {
                self.fenced_probes += 1;
            }
            // The probe succeeded, or too many were fenced. Either way, the page was not stale.
            _ => self.role = JournalRole::Stopped(Some(loss)),
        }
    }

    /// Handles a failed journal call. Unless this member is the leader, it backs off exponentially,
    /// from the poll interval up to the election timeout.
    fn handle_call_failure(&mut self) {
        if let JournalRole::Leading(leader) = &mut self.role {
            return leader.handle_call_failure(self.now);
        }
        self.election.invalidate_head();
        self.backoff =
            self.backoff.saturating_mul(2).clamp(self.timing.poll_interval, self.timing.election);
        self.paused_until = self.now + self.backoff;
    }

    fn handle_append_result(&mut self, last: Index, result: &Result<Head, Error>) {
        // If this member has stepped down, the result is irrelevant. The batch is committed if the
        // next leader's term starts after it.
        let JournalRole::Leading(leader) = &mut self.role else { return };
        match result {
            Err(Error::Fenced) => leader.handle_fenced(),
            Err(Error::Unknown(_)) if !injected_bug!(UnknownTakenAsDone) => {
                leader.handle_call_failure(self.now)
            }
            _ => {
                let entries = leader.handle_write_success(self.now, last, &mut self.outbox);
                let bytes_max = self.limits.message_bytes_max;
                leader.peers.send_entries(self.now, &entries, bytes_max, &mut self.outbox);
                entries.into_iter().for_each(|entry| self.local.push(entry));
            }
        }
    }

    /// Handles a successfully acquired term. Acquiring appends an empty first entry of the term,
    /// and commits that entry and all earlier ones.
    fn handle_acquired(&mut self, expected_head: &Head, term: Term) {
        self.backoff = Duration::ZERO;
        if self.is_removed || self.feed.as_ref().is_some_and(|feed| feed.claim.term >= term) {
            return;
        }
        let index = expected_head.last.next();
        let mut feed = LeaderFeed::new(LeaderClaim { term, leader: self.id, commit: index });
        feed.is_verified = true;
        self.feed = Some(feed);
        self.verified_term = self.verified_term.max(term);
        self.role = JournalRole::Elected;
        // If the local log is complete, lead at once. Otherwise, the missing entries are read
        // first.
        if self.local.last() == (Position { term: expected_head.term, index: expected_head.last }) {
            self.local.update_leader_record(term, self.id);
            self.local.push(Entry { kind: EntryKind::Normal, term, index, data: Bytes::new() });
            self.become_leader();
        }
    }

    /// Becomes the leader. The local log must end with the first entry of this member's term.
    fn become_leader(&mut self) {
        let Position { term, index } = self.local.last();
        let fence = Fence { cluster: self.cluster, term, leader: self.id };
        assert!(
            matches!(self.role, JournalRole::Elected),
            "a member must acquire term {term} before it becomes the leader"
        );
        let peers = FollowerTracker::new(self.now, self.id, self.timing, &self.conf);
        let leader = JournalLeader::new(self.now, self.timing, fence, index, peers);
        self.role = JournalRole::Leading(Box::new(leader));
    }

    /// Checks a page for data loss, and processes it if there is none. If entries are missing, this
    /// schedules a probe. The page alone does not prove a loss, because the database's old primary
    /// can still serve reads after a failover.
    fn check_page(&mut self, known: &KnownHistory, bytes_max: usize, page: Option<Page>) {
        let Some(page) = page.filter(|page| page.head.cluster == self.cluster) else {
            self.role = JournalRole::Stopped(Some(Loss::Cluster));
            return;
        };
        if let Err(loss) = known.check(&page) {
            self.suspected_loss = Some((loss, page.head));
            return self.election.invalidate_head();
        }
        self.fenced_probes = 0;
        let has_missing_entries = known.last.index < page.head.commit.max(known.commit());
        self.receive_page(known, page);
        if bytes_max > 0
            && has_missing_entries
            && self.local.last() == known.last
            && self.checkpoint_fetch.is_none()
        {
            // The page should have contained entries. The caller removes them from a page while the
            // local disk is full, so wait before reading them again.
            self.paused_until = self.now + self.timing.poll_interval;
        }
    }

    /// Processes a page that has passed the check for data loss.
    fn receive_page(&mut self, known: &KnownHistory, page: Page) {
        let head = page.head;
        let keeps_role = match &mut self.role {
            JournalRole::Leading(leader) => {
                if leader.resume(self.now, &head) {
                    return;
                }
                false
            }
            _ => head.leader == Some(self.id),
        };
        if !keeps_role {
            self.step_down();
        }
        // If entries from the leader were appended during the read, the page was not checked
        // against them. Discard it, and read again.
        if self.local.last() != known.last {
            return self.election.invalidate_head();
        }
        if let Some(feed) = &mut self.feed
            && (has_reign(&page, feed.claim.term, feed.claim.leader)
                || injected_bug!(HistoryUnchecked))
        {
            feed.is_verified = true;
            self.verified_term = self.verified_term.max(feed.claim.term);
        }
        if self.election.observe(self.now, head) {
            self.backoff = Duration::ZERO;
        }
        self.journal_commit = head.commit;
        self.catch_up(known, page);
        if matches!(self.role, JournalRole::Elected)
            && self.local.last() == (Position { term: head.term, index: head.last })
        {
            self.become_leader();
        }
        self.request_heartbeats(&head);
    }

    /// Appends the page's committed entries to the local log. If the needed entries are trimmed,
    /// schedules a fetch of the checkpoint instead.
    fn catch_up(&mut self, known: &KnownHistory, page: Page) {
        let Page { head, reigns, entries } = page;
        let commit = if injected_bug!(VisibleEntryApplied) {
            head.last
        } else {
            head.commit.max(known.commit())
        };
        for entry in entries.into_iter().take_while(|entry| entry.index <= commit) {
            self.local.push(entry);
        }
        let mut new_last = self.local.last();
        if let Some(checkpoint) = head.checkpoint.filter(|_| new_last.index < head.trimmed) {
            new_last = checkpoint.position;
            self.checkpoint_fetch = Some(CheckpointFetch::Pending(checkpoint));
        }
        if let Some(reign) = reigns.iter().find(|reign| reign.term == new_last.term) {
            self.local.update_leader_record(reign.term, reign.leader);
        }
    }

    /// Asks the leader named in the head to start sending messages, unless this member already
    /// follows it. The request is an unsolicited heartbeat response.
    fn request_heartbeats(&mut self, head: &Head) {
        if let Some(leader) = head.leader.filter(|leader| *leader != self.id)
            && self.current_leader().is_none_or(|(current, _)| current != leader)
        {
            let body = Body::HeartbeatAnswer { context: Bytes::new() };
            self.outbox.send(leader, Some(head.term), body);
        }
    }
}
