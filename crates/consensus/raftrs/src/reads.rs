//! Read requests at a leader, and their way through the library.

use std::collections::BTreeSet;

use consensus::{Body, Effect, Message, ReadTicket, Refused};
use raftrs::eraftpb;
use units::{Index, NodeId, Term};

use crate::raftrs::Raftrs;
use crate::translate::{ticket_to_library, to_library};

/// The number of requests that may wait on a leader. A node sends few requests, because many reads
/// share one. This limit is reached only if no quorum answers or if a peer sends too many.
const PENDING_READS_MAX: usize = 65_536;

/// The read requests that wait on a leader. The library drops requests at a leader that has not
/// committed an entry in its term, and forgets waiting ones when the leader steps down. This type
/// keeps the former and reports the latter as lost.
#[derive(Default)]
pub(crate) struct PendingReadIndexes {
    /// The term in which the requests were received.
    term: Term,
    /// The unanswered requests of this node.
    local: BTreeSet<ReadTicket>,
    /// The requests that the library has not received yet, each with the peer that forwarded it, or
    /// `None` if it came from this node.
    queued: Vec<(Option<NodeId>, ReadTicket)>,
}

impl Raftrs {
    pub(crate) fn request_read_index(&mut self, ticket: ReadTicket) -> Result<(), Refused> {
        if !self.is_leader() {
            self.leader().ok_or(Refused::NoLeader)?;
            self.raw.read_index(ticket_to_library(ticket));
            return Ok(());
        }
        self.abandon_stale_reads();
        if self.reads.local.len() + self.reads.queued.len() >= PENDING_READS_MAX {
            self.outbox.push(Effect::ReadLost { ticket });
        } else {
            self.reads.local.insert(ticket);
            self.reads.queued.push((None, ticket));
        }
        Ok(())
    }

    /// Handles a forwarded request. It is dropped if too many wait.
    pub(crate) fn receive_read_request(&mut self, from: NodeId, ticket: ReadTicket) {
        let waiting = self.raw.raft.pending_read_count() + self.reads.queued.len();
        if self.is_leader() && waiting < PENDING_READS_MAX {
            self.abandon_stale_reads();
            self.reads.queued.push((Some(from), ticket));
        }
    }

    /// Passes the waiting requests to the library, if it can answer them.
    pub(crate) fn submit_queued_reads(&mut self) {
        self.abandon_stale_reads();
        if !self.is_leader() || !self.raw.raft.commit_to_current_term() {
            return;
        }
        for (peer, ticket) in std::mem::take(&mut self.reads.queued) {
            match peer {
                None => self.raw.read_index(ticket_to_library(ticket)),
                Some(from) => {
                    let body = Body::ReadIndex { ticket };
                    let request = Message { from, to: self.config.id, term: None, body };
                    to_library(request).into_iter().for_each(|request| self.step_library(request));
                }
            }
        }
    }

    pub(crate) fn complete_read(&mut self, ticket: ReadTicket, index: Index) {
        self.reads.local.remove(&ticket);
        self.outbox.push(Effect::ReadReady { ticket, index });
    }

    /// Reports this node's requests as lost if the term has changed or this member has stepped
    /// down.
    fn abandon_stale_reads(&mut self) {
        let term = self.term();
        if self.is_leader() && self.reads.term == term {
            return;
        }
        let lost = std::mem::replace(
            &mut self.reads,
            PendingReadIndexes { term, ..PendingReadIndexes::default() },
        );
        // Requests that were answered before that are not lost.
        let is_confirmed = |ticket: &ReadTicket| {
            let context = ticket_to_library(*ticket);
            self.raw.raft.read_states.iter().any(|state| state.request_ctx == context)
        };
        let lost = lost.local.into_iter().filter(|ticket| !is_confirmed(ticket));
        lost.for_each(|ticket| self.outbox.push(Effect::ReadLost { ticket }));
    }

    /// Passes a checked message to the library. The library returns errors only for proposals, and
    /// it receives none.
    pub(crate) fn step_library(&mut self, message: eraftpb::Message) {
        self.raw.raft.step(message).expect("the library rejects only proposals");
    }
}
