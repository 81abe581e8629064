//! Which call of the journal is due, and what follows from its answer.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use consensus::{Body, JournalEffect, Loss};
use journal::{Answer, Batch, Error, Fence, Head, Page, Request, RequestTicket};
use units::{Entry, EntryKind, Index, Position, Term, Time, planted};

use super::{Call, Fetch, Journaled, Standing};
use crate::feed::Feed;
use crate::history::{Claim, Known, has_reign};
use crate::leader::Leader;
use crate::peers::Peers;

/// A read ends after about this many bytes, so that a call stays short and a page small.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// A loss is certain after this many fenced probes in a row. A leader then writes to that server,
/// and a server that has been replaced completes no write.
const FENCED_PROBES_MAX: u32 = 8;

/// The kinds of calls.
#[derive(Clone, Copy, Debug)]
enum Next {
    Acquire,
    /// An append with entries.
    Batch,
    /// An append without entries.
    Beat,
    /// A write that shows whether a page came from the server that stores the journal.
    Probe(Loss, Head),
    Read,
}

impl Journaled {
    /// When the next call is due, unless an answer must come first.
    pub(super) fn call_at(&self) -> Option<Time> {
        self.next_call().map(|(at, _)| at)
    }

    /// Requests the call that is due, if there is one.
    pub(super) fn start_call(&mut self) -> Option<JournalEffect> {
        let (_, next) = self.next_call().filter(|(at, _)| *at <= self.now)?;
        let (call, request) = match (next, &mut self.standing) {
            (Next::Acquire, _) => {
                let (seen, term) = self.election.attempt()?;
                (Call::Acquire { seen, term }, Request::Acquire { seen, term, leader: self.id })
            }
            (Next::Batch | Next::Beat, Standing::Leading(leader)) => {
                let batch = match next {
                    Next::Batch => leader.batch(self.now),
                    _ => leader.beat(self.now),
                };
                let last = batch.entries.last().map_or(batch.after, |entry| entry.index);
                (Call::Append { last }, Request::Append { fence: leader.fence, batch })
            }
            (Next::Batch | Next::Beat, _) => unreachable!("only a leader appends"),
            (Next::Probe(loss, head), _) => {
                self.doubt = None;
                (Call::Probe(loss), self.probe(head))
            }
            (Next::Read, _) => self.read(),
        };
        (self.call, self.called_at) = (Some(call), self.now);
        self.ticket = RequestTicket(self.ticket.0 + 1);
        Some(JournalEffect::Call { ticket: self.ticket, request })
    }

    /// Handles the answer to the call in flight.
    pub(super) fn answered(&mut self, ticket: RequestTicket, answer: Answer) {
        assert_eq!(ticket, self.ticket, "the answer is not for the call in flight");
        if matches!(answer, Answer::Written(Ok(_)) | Answer::Read(Ok(_))) {
            self.allowance = self.timing.allowance(self.now.since(self.called_at));
        }
        match (self.call.take(), answer) {
            (Some(Call::Acquire { seen, term }), Answer::Written(result)) => match result {
                Ok(_) => self.acquired(&seen, term),
                // The next call reads the head.
                Err(Error::Fenced) => {}
                Err(Error::Unknown(_)) => self.failed(),
            },
            (Some(Call::Append { last }), Answer::Written(result)) => self.appended(last, &result),
            (Some(Call::Probe(loss)), Answer::Written(result)) => self.probed(loss, &result),
            (Some(Call::Read { known, bytes_max }), Answer::Read(Ok(page))) => {
                self.check_page(&known, bytes_max, page);
            }
            (Some(Call::Read { .. }), Answer::Read(Err(_))) => self.failed(),
            (call, _) => panic!("the answer with {ticket:?} does not fit the call {call:?}"),
        }
        if let Standing::Leading(leader) = &mut self.standing {
            leader.allowance = self.allowance;
        }
    }

    /// Handles the end of a fetch. If it has failed, the next page names a checkpoint again.
    pub(super) fn fetched(&mut self) {
        let Some(Fetch::Requested(position)) = self.fetch.take() else {
            panic!("a checkpoint was fetched without a request");
        };
        if !self.local.is_installing() && self.local.last().index < position.index {
            self.failed();
        }
    }

    fn next_call(&self) -> Option<(Time, Next)> {
        if self.call.is_some() || self.is_restoring() {
            return None;
        }
        if let Some((loss, head)) = self.doubt {
            return Some((self.now, Next::Probe(loss, head)));
        }
        match &self.standing {
            Standing::Leading(leader) if leader.must_read() => Some((leader.beat_at(), Next::Read)),
            // While the state machine lags, proposals wait in the leader's limited queue.
            Standing::Leading(leader) if leader.has_unwritten() && self.local.has_room() => {
                Some((leader.batch_at(), Next::Batch))
            }
            Standing::Leading(leader) => Some((leader.beat_at(), Next::Beat)),
            Standing::Following | Standing::Elected => {
                let earliest = self.now.max(self.paused_until);
                let read_at = self.read_at().max(earliest);
                Some(match self.acquire_at().map(|at| at.max(earliest)) {
                    Some(at) if at <= read_at => (at, Next::Acquire),
                    _ => (read_at, Next::Read),
                })
            }
            Standing::Stopped(_) => None,
        }
    }

    /// Whether the newest leader's reign is still to be verified.
    fn has_unverified_claim(&self) -> bool {
        self.feed.as_ref().is_some_and(|feed| !feed.is_verified)
    }

    /// Whether the local log lacks entries that are known to be committed.
    fn is_behind(&self) -> bool {
        let claimed = self.feed.as_ref().map_or(Index(0), |feed| feed.claim.commit);
        self.local.last().index < claimed.max(self.journal_commit)
    }

    /// From when on the leader counts as silent.
    fn silent_at(&self) -> Time {
        let received_at = self.feed.as_ref().and_then(|feed| feed.received_at);
        received_at.map_or(Time::ZERO, |at| at + self.timing.silence)
    }

    /// When a member that does not lead must read the journal.
    fn read_at(&self) -> Time {
        let is_fed = self.feed.as_ref().is_some_and(|feed| feed.continues(self.local.last()));
        let has_gap = self.is_behind() && !is_fed && self.local.has_room();
        if has_gap || self.has_unverified_claim() {
            Time::ZERO
        } else if self.election.is_invited(self.now, self.term()) {
            self.election.poll_at()
        } else {
            self.election.poll_at().max(self.silent_at())
        }
    }

    /// When this member may acquire a term. `None` if it must read the journal first.
    fn acquire_at(&self) -> Option<Time> {
        let (term, expires_at) = self.election.expiry()?;
        let may_lead = matches!(self.standing, Standing::Following) && !self.is_removed;
        if !may_lead || self.is_behind() || self.has_unverified_claim() {
            return None;
        }
        if self.election.is_invited(self.now, term) {
            return Some(Time::ZERO);
        }
        // A member whose state machine is not behind would serve its clients sooner.
        let delay = if self.local.has_backlog() { self.timing.election } else { Duration::ZERO };
        // A leader whose journal is slow keeps its term for longer, too.
        let delay = if self.election.is_led_by_peer() { delay + self.allowance } else { delay };
        Some((expires_at + delay).max(self.silent_at()))
    }

    fn read(&self) -> (Call, Request) {
        let known = Known {
            last: self.local.last(),
            witness: self.local.witness(),
            claim: self.feed.as_ref().map(|feed| feed.claim),
        };
        let page_bytes = (self.limits.cached_bytes_max / 2).clamp(1, PAGE_BYTES_MAX);
        let bytes_max = if self.local.has_room() { page_bytes } else { 0 };
        let (first, since) = (known.last.index.next(), known.since());
        (Call::Read { known, bytes_max }, Request::Read { first, since, bytes_max })
    }

    /// A write that is done only if the journal has the history of this head. It adds no command,
    /// and deposes no leader.
    fn probe(&self, head: Head) -> Request {
        let Head { cluster, term, leader, last, commit, .. } = head;
        match leader {
            Some(leader) => Request::Append {
                fence: Fence { cluster, term, leader },
                batch: Batch { after: last, commit, entries: Vec::new() },
            },
            None => Request::Acquire { seen: head, term: term.next(), leader: self.id },
        }
    }

    fn probed(&mut self, loss: Loss, result: &Result<Head, Error>) {
        match result {
            Err(Error::Unknown(_)) => self.failed(),
            Err(Error::Fenced) if self.fenced_probes + 1 < FENCED_PROBES_MAX => {
                self.fenced_probes += 1;
            }
            _ => self.standing = Standing::Stopped(Some(loss)),
        }
    }

    /// Handles a fault. Without a leader, the pauses grow from a poll's to an election timeout.
    fn failed(&mut self) {
        if let Standing::Leading(leader) = &mut self.standing {
            return leader.failed(self.now);
        }
        self.election.distrust_head();
        self.backoff = self.backoff.saturating_mul(2).clamp(self.timing.poll, self.timing.election);
        self.paused_until = self.now + self.backoff;
    }

    fn appended(&mut self, last: Index, result: &Result<Head, Error>) {
        // After this member has stepped down, the next reign decides about the batch.
        let Standing::Leading(leader) = &mut self.standing else { return };
        match result {
            Err(Error::Fenced) => leader.fenced(),
            Err(Error::Unknown(_)) if !planted!(UnknownTakenAsDone) => leader.failed(self.now),
            _ => {
                let entries = leader.done(self.now, last, &mut self.outbox);
                let bytes_max = self.limits.message_bytes_max;
                leader.peers.send(self.now, &entries, bytes_max, &mut self.outbox);
                entries.into_iter().for_each(|entry| self.local.push(entry));
            }
        }
    }

    /// Handles a done acquisition. It has committed all entries up to its own.
    fn acquired(&mut self, seen: &Head, term: Term) {
        self.backoff = Duration::ZERO;
        if self.is_removed || self.feed.as_ref().is_some_and(|feed| feed.claim.term >= term) {
            return;
        }
        let index = seen.last.next();
        let mut feed = Feed::new(Claim { term, leader: self.id, commit: index });
        feed.is_verified = true;
        self.feed = Some(feed);
        self.verified = self.verified.max(term);
        self.standing = Standing::Elected;
        if self.local.last() == (Position { term: seen.term, index: seen.last }) {
            self.local.raise_witness(term, self.id);
            self.local.push(Entry { kind: EntryKind::Normal, term, index, data: Bytes::new() });
            self.lead();
        }
    }

    /// Starts to lead. The local log must end with the first entry of this member's reign.
    fn lead(&mut self) {
        let Position { term, index } = self.local.last();
        let fence = Fence { cluster: self.cluster, term, leader: self.id };
        assert!(
            matches!(self.standing, Standing::Elected),
            "leading term {term} without being elected"
        );
        let peers = Peers::new(self.now, self.id, self.timing, &self.conf);
        let leader = Leader::new(self.now, self.timing, fence, index, peers);
        self.standing = Standing::Leading(Box::new(leader));
    }

    /// A page that lacks known entries proves no loss, because a primary that a failover has
    /// replaced can still answer reads.
    fn check_page(&mut self, known: &Known, bytes_max: usize, page: Option<Page>) {
        let Some(page) = page.filter(|page| page.head.cluster == self.cluster) else {
            self.standing = Standing::Stopped(Some(Loss::Cluster));
            return;
        };
        if let Err(loss) = known.check(&page) {
            self.doubt = Some((loss, page.head));
            return self.election.distrust_head();
        }
        self.fenced_probes = 0;
        let has_more = known.last.index < page.head.commit.max(known.commit());
        self.receive_page(known, page);
        if bytes_max > 0 && has_more && self.local.last() == known.last && self.fetch.is_none() {
            // The owner has removed the entries, because its disk has no room for them.
            self.paused_until = self.now + self.timing.poll;
        }
    }

    /// Handles a page whose history contains all that was known when it was requested.
    fn receive_page(&mut self, known: &Known, page: Page) {
        let head = page.head;
        let remains = match &mut self.standing {
            Standing::Leading(leader) => {
                if leader.resume(self.now, &head) {
                    return;
                }
                false
            }
            _ => head.leader == Some(self.id),
        };
        if !remains {
            self.step_down();
        }
        // The page was not compared with the entries that the leader has sent since.
        if self.local.last() != known.last {
            return self.election.distrust_head();
        }
        if let Some(feed) = &mut self.feed
            && (has_reign(&page, feed.claim.term, feed.claim.leader) || planted!(HistoryUnchecked))
        {
            feed.is_verified = true;
            self.verified = self.verified.max(feed.claim.term);
        }
        if self.election.observe(self.now, head) {
            self.backoff = Duration::ZERO;
        }
        self.journal_commit = head.commit;
        self.catch_up(known, page);
        if matches!(self.standing, Standing::Elected)
            && self.local.last() == (Position { term: head.term, index: head.last })
        {
            self.lead();
        }
        self.greet(&head);
    }

    /// Takes the committed entries of a page, or decides to fetch its checkpoint.
    fn catch_up(&mut self, known: &Known, page: Page) {
        let Page { head, reigns, entries } = page;
        let commit =
            if planted!(VisibleEntryApplied) { head.last } else { head.commit.max(known.commit()) };
        for entry in entries.into_iter().take_while(|entry| entry.index <= commit) {
            self.local.push(entry);
        }
        let mut reached = self.local.last();
        if let Some(checkpoint) = head.checkpoint.filter(|_| reached.index < head.trimmed) {
            reached = checkpoint.position;
            self.fetch = Some(Fetch::Wanted(checkpoint));
        }
        if let Some(reign) = reigns.iter().find(|reign| reign.term == reached.term) {
            self.local.raise_witness(reign.term, reign.leader);
        }
    }

    /// Asks the journal's leader for its messages, unless they arrive already.
    fn greet(&mut self, head: &Head) {
        if let Some(leader) = head.leader.filter(|leader| *leader != self.id)
            && self.followed().is_none_or(|(followed, _)| followed != leader)
        {
            let body = Body::HeartbeatAnswer { context: Bytes::new() };
            self.outbox.send(leader, Some(head.term), body);
        }
    }
}
