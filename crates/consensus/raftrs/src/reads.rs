//! Passes read index requests to raft-rs (the "library" in function names), and tracks them on the
//! leader until they complete.

use std::collections::BTreeSet;

use consensus::{Body, Effect, Message, ReadTicket, Refused};
use raftrs::eraftpb;
use units::{Index, NodeId, Term};

use crate::raftrs::Raftrs;
use crate::translate::{ticket_to_library, to_library};

/// The maximum number of pending read requests on a leader. A node sends few requests, because many
/// reads share one. This limit is reached only if no quorum responds or if a peer sends too many.
const PENDING_READS_MAX: usize = 65_536;

/// The pending read index requests on a leader. They are tracked here for two reasons:
///
/// - raft-rs drops a request if the leader has not committed an entry in its term yet. This type
///   queues such requests.
/// - raft-rs forgets pending requests when the leader steps down. This type records them, so that
///   they can be reported as lost.
#[derive(Default)]
pub(crate) struct PendingReadIndexes {
    /// The term in which the requests were received.
    term: Term,
    /// The pending requests that originated on this node.
    local: BTreeSet<ReadTicket>,
    /// The requests that have not been passed to raft-rs yet, each with the peer that forwarded it,
    /// or `None` if it came from this node.
    queued: Vec<(Option<NodeId>, ReadTicket)>,
}

impl Raftrs {
    /// Starts a local read index request. A leader queues it, and a follower forwards it to the
    /// leader.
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

    /// Handles a read request that a peer has forwarded. It is dropped if too many are pending.
    pub(crate) fn receive_read_request(&mut self, from: NodeId, ticket: ReadTicket) {
        let pending_count = self.raw.raft.pending_read_count() + self.reads.queued.len();
        if self.is_leader() && pending_count < PENDING_READS_MAX {
            self.abandon_stale_reads();
            self.reads.queued.push((Some(from), ticket));
        }
    }

    /// Passes the queued requests to raft-rs, once this leader has committed an entry in its term.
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

    /// Reports this node's pending requests as lost if the term has changed or this member has
    /// stepped down.
    fn abandon_stale_reads(&mut self) {
        let term = self.term();
        if self.is_leader() && self.reads.term == term {
            return;
        }
        let lost = std::mem::replace(
            &mut self.reads,
            PendingReadIndexes { term, ..PendingReadIndexes::default() },
        );
        // Requests that raft-rs has already confirmed are not lost: they complete with the next
        // `Ready`.
        let is_confirmed = |ticket: &ReadTicket| {
            let context = ticket_to_library(*ticket);
            self.raw.raft.read_states.iter().any(|state| state.request_ctx == context)
        };
        let lost = lost.local.into_iter().filter(|ticket| !is_confirmed(ticket));
        lost.for_each(|ticket| self.outbox.push(Effect::ReadLost { ticket }));
    }

    /// Passes a validated message to raft-rs. This cannot fail: raft-rs returns errors only for
    /// proposals, and this crate never passes proposals as messages.
    pub(crate) fn step_library(&mut self, message: eraftpb::Message) {
        self.raw.raft.step(message).expect("raft-rs returns errors only for proposals");
    }
}
