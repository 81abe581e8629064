//! Checks messages of peers before they reach the library.
//!
//! The library panics if a message breaks one of its assumptions: a term has one leader, committed
//! entries are equal everywhere, and a leader knows the end of each follower's log. A message from
//! the network can break all of these, so this module checks them first. It also contains the
//! checks for cases in which the library does less than the contract requires; the crate's
//! documentation lists them.

use consensus::kit::is_plausible;
use consensus::{Body, Marker, Message};
use raftrs::{INVALID_ID, StateRole};
use units::{ConfState, Entry, Index, NodeId, Position, Term};

use crate::raftrs::Raftrs;
use crate::translate::to_library;

impl Raftrs {
    /// Handles a message from a peer. It may be invalid.
    pub(crate) fn receive(&mut self, message: Message) {
        if !is_plausible(&message, self.config.id) || message.from.0 == INVALID_ID {
            return;
        }
        let Message { from, to, term, body } = message;
        let term = match (&body, term) {
            (Body::Propose { .. } | Body::ReadIndex { .. }, _) => None,
            // The library treats a message without a term as one from this member.
            (_, None | Some(Term(0))) => return,
            (_, term) => term,
        };
        if term.is_some_and(|term| term < self.term()) {
            return self.handle_stale_term((from, to, term), body);
        }
        match body {
            Body::Propose { entries } => self.receive_proposals(from, entries),
            Body::ReadIndex { ticket } => self.receive_read_request(from, ticket),
            Body::TransferLeader { transferee } => {
                self.adopt_term(term);
                if self.leader().is_some_and(|leader| leader != from) {
                    self.transfer_leadership(transferee).ok();
                }
            }
            body if self.is_safe_to_step(from, term.unwrap_or_default(), &body) => {
                let is_from_leader = matches!(
                    body,
                    Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. }
                );
                self.check_snapshot_response(from, &body);
                let body = self.without_unknown_commit(term, body);
                // The library adopts a snapshot's configuration during this step, so the former one
                // is copied before it.
                let tracker_before_step =
                    matches!(body, Body::Snapshot { .. }).then(|| self.raw.raft.prs().clone());
                to_library(Message { from, to, term, body })
                    .into_iter()
                    .for_each(|it| self.step_library(it));
                if self.raw.snap().is_some() {
                    self.pre_snapshot_tracker =
                        tracker_before_step.or(self.pre_snapshot_tracker.take());
                }
                if is_from_leader && self.leader() == Some(from) {
                    self.timer.record_leader_contact(self.now);
                }
            }
            _ => {}
        }
    }

    /// Answers a message of an older term, so that its sender learns of the newer one. The library
    /// omits two of these answers. A member can then stay behind for ever, if the candidates do not
    /// know it or if it campaigns as often as they do. The library also does not say in its answer
    /// to a pre-vote which entry is committed.
    fn handle_stale_term(&mut self, (from, to, term): (NodeId, NodeId, Option<Term>), body: Body) {
        let response = match body {
            Body::Snapshot { .. } => Body::AppendAccepted { matched: Index(0) },
            Body::PreVote { .. } => {
                Body::PreVoteAnswer { granted: false, committed: self.known_committed() }
            }
            Body::Vote { .. } => {
                Body::VoteAnswer { granted: false, committed: self.known_committed() }
            }
            body => {
                let message = to_library(Message { from, to, term, body });
                return message.into_iter().for_each(|message| self.step_library(message));
            }
        };
        self.outbox.send(from, Some(self.term()), response);
    }

    /// Adopts the newer term of a message that the library does not receive.
    fn adopt_term(&mut self, term: Option<Term>) {
        if let Some(term) = term.filter(|term| *term > self.term()) {
            self.raw.raft.become_follower(term.0, INVALID_ID);
        }
    }

    /// Whether the library can handle this message. Its term is this member's term or a newer one.
    fn is_safe_to_step(&self, from: NodeId, term: Term, body: &Body) -> bool {
        let raft = &self.raw.raft;
        let is_newer = term > self.term();
        match body {
            Body::Append { previous, entries, .. } => {
                // The library represents a missing entry as one of term 0.
                let previous_is_valid = previous.term > Term(0) || previous.index == Index(0);
                let agrees = entries
                    .iter()
                    .all(|entry| entry.term > Term(0) && self.agrees_with_committed(entry));
                self.accepts_as_leader(from, is_newer)
                    && !self.is_installing()
                    && previous_is_valid
                    && agrees
            }
            Body::AppendAccepted { matched } => is_newer || matched.0 <= raft.raft_log.last_index(),
            // If the peer rejects an entry that it has acknowledged, the answer is old, or the peer
            // has lost entries. The library would send them again as if nothing had happened.
            Body::AppendRejected { refused, .. } => {
                is_newer || raft.prs().get(from.0).is_none_or(|peer| refused.0 > peer.matched)
            }
            Body::HeartbeatAnswer { .. } => true,
            Body::Heartbeat { .. } => self.accepts_as_leader(from, is_newer),
            Body::PreVote { transfer, .. } | Body::Vote { transfer, .. } => {
                *transfer || !is_newer || !self.ignores_candidates()
            }
            // A granted pre-vote counts only for the term that this member has asked for.
            Body::PreVoteAnswer { granted: true, .. } => {
                let is_pre_candidate = raft.state == StateRole::PreCandidate;
                is_pre_candidate && term == self.term().next() && self.may_campaign()
            }
            Body::PreVoteAnswer { granted: false, .. } => true,
            Body::VoteAnswer { .. } => {
                // The answer may decide the election. The library then assumes that no write is
                // unfinished.
                is_newer || raft.state == StateRole::Candidate && self.may_campaign()
            }
            Body::Snapshot { marker } => {
                self.accepts_as_leader(from, is_newer)
                    && !self.is_installing()
                    && self.can_install(marker)
            }
            Body::TimeoutNow => {
                let is_from_leader = is_newer || self.leader().is_none_or(|leader| leader == from);
                is_from_leader && self.may_campaign()
            }
            Body::ReadIndexAnswer { .. } => true,
            Body::Propose { .. } | Body::ReadIndex { .. } | Body::TransferLeader { .. } => false,
        }
    }

    /// A term has one leader, so a second member that claims to lead is ignored.
    fn accepts_as_leader(&self, from: NodeId, is_newer: bool) -> bool {
        is_newer || self.leader().is_none_or(|leader| leader == from)
    }

    /// Whether this member ignores candidates (§4.2.3), because it leads or because its leader is
    /// alive.
    pub(crate) fn ignores_candidates(&self) -> bool {
        self.config.check_quorum
            && (self.is_leader() || self.now < self.timer.ignore_candidates_until)
    }

    /// Committed entries never change, so a message with a different one is invalid.
    fn agrees_with_committed(&self, entry: &Entry) -> bool {
        let log = &self.raw.raft.raft_log;
        let first = log.first_index();
        !(first..=log.committed).contains(&entry.index.0)
            || log.match_term(entry.index.0, entry.term.0)
    }

    /// Removes a heartbeat's commit index if this member's log does not reach it, because no leader
    /// sends such an index. Also removes it while a snapshot is being installed, because there is
    /// nothing to commit, and if the log does not end in the leader's term: it may be an old copy
    /// with entries that the leader has replaced. The next append compares them.
    fn without_unknown_commit(&self, term: Option<Term>, body: Body) -> Body {
        let log = &self.raw.raft.raft_log;
        match body {
            Body::Heartbeat { commit, context }
                if commit.0 > log.last_index()
                    || self.is_installing()
                    || term != Some(Term(log.last_term())) =>
            {
                Body::Heartbeat { commit: Index(0), context }
            }
            body => body,
        }
    }

    /// Whether the snapshot can replace this member's log. Its configuration must be valid and
    /// contain this member, and it must agree with the committed entries. A snapshot below the
    /// commit index passes with any configuration.
    fn can_install(&self, marker: &Marker) -> bool {
        let Marker { position: Position { term, index }, conf_state } = marker;
        let log = &self.raw.raft.raft_log;
        let contradicts = index.0 == log.committed && !log.match_term(index.0, term.0);
        let is_stale = index.0 < log.committed;
        let conf_is_valid = conf_state.contains(self.config.id) && is_consistent(conf_state);
        *index > Index(0) && *term > Term(0) && !contradicts && (is_stale || conf_is_valid)
    }
}

/// Whether the lists of a configuration agree with each other.
fn is_consistent(conf: &ConfState) -> bool {
    let ConfState { voters, learners, voters_outgoing: outgoing, learners_next, auto_leave } = conf;
    let lacks = |nodes: &[NodeId], node: &NodeId| nodes.binary_search(node).is_err();
    let all = [voters, learners, outgoing, learners_next];
    all.iter().all(|nodes| lacks(nodes, &NodeId(INVALID_ID)))
        && learners.iter().all(|node| lacks(voters, node) && lacks(outgoing, node))
        && learners_next.iter().all(|node| lacks(voters, node) && !lacks(outgoing, node))
        && (conf.is_joint() || !auto_leave)
}
