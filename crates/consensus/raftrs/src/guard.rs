//! Validates messages from peers before they reach raft-rs (the "library" in function names).
//!
//! raft-rs panics if a message breaks one of its assumptions: a term has one leader, committed
//! entries are identical on all members, and a leader knows the end of each follower's log. A
//! message from the network can break any of these, so this module checks them first. It also
//! handles the cases in which raft-rs guarantees less than the `Consensus` trait requires; the
//! crate documentation lists them.

use consensus::kit::is_plausible;
use consensus::{Body, Marker, Message};
use raftrs::{INVALID_ID, StateRole};
use units::{ConfState, Entry, Index, NodeId, Position, Term};

use crate::raftrs::Raftrs;
use crate::translate::to_library;

impl Raftrs {
    /// Handles a message from a peer, and drops it if it is invalid.
    pub(crate) fn receive(&mut self, message: Message) {
        if !is_plausible(&message, self.config.id) || message.from.0 == INVALID_ID {
            return;
        }
        let Message { from, to, term, body } = message;
        let term = match (&body, term) {
            (Body::Propose { .. } | Body::ReadIndex { .. }, _) => None,
            // raft-rs would treat a message without a term as a local one.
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
                let body = self.without_unsafe_commit(term, body);
                // raft-rs adopts a snapshot's configuration during this step, so save the current
                // configuration first.
                let tracker_before_step =
                    matches!(body, Body::Snapshot { .. }).then(|| self.raw.raft.prs().clone());
                to_library(Message { from, to, term, body })
                    .into_iter()
                    .for_each(|converted| self.step_library(converted));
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

    /// Responds to a message from an older term, so that its sender learns of the newer term.
    ///
    /// raft-rs does not respond to stale snapshots and vote requests. Their sender can then stay in
    /// an old term forever: either the current candidates do not know about that member, or it
    /// campaigns as often as they do. raft-rs does respond to a stale pre-vote request, but omits
    /// the committed position.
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

    /// Becomes a follower if `term` is newer. This is needed for messages that are not passed to
    /// raft-rs.
    fn adopt_term(&mut self, term: Option<Term>) {
        if let Some(term) = term.filter(|term| *term > self.term()) {
            self.raw.raft.become_follower(term.0, INVALID_ID);
        }
    }

    /// Returns whether the message can safely be passed to raft-rs. `term` is at least this
    /// member's term.
    fn is_safe_to_step(&self, from: NodeId, term: Term, body: &Body) -> bool {
        let raft = &self.raw.raft;
        let is_newer_term = term > self.term();
        match body {
            Body::Append { previous, entries, .. } => {
                // raft-rs uses term 0 to represent a missing entry.
                let previous_is_valid = previous.term > Term(0) || previous.index == Index(0);
                let entries_are_valid = entries
                    .iter()
                    .all(|entry| entry.term > Term(0) && self.agrees_with_committed(entry));
                self.accepts_as_leader(from, is_newer_term)
                    && !self.is_installing()
                    && previous_is_valid
                    && entries_are_valid
            }
            Body::AppendAccepted { matched } => {
                is_newer_term || matched.0 <= raft.raft_log.last_index()
            }
            // If the peer rejects an entry that it has already acknowledged, then either the
            // response is stale or the peer has lost entries. Drop the rejection, because raft-rs
            // would simply resend the entries.
            Body::AppendRejected { refused, .. } => {
                is_newer_term || raft.prs().get(from.0).is_none_or(|peer| refused.0 > peer.matched)
            }
            Body::HeartbeatAnswer { .. } => true,
            Body::Heartbeat { .. } => self.accepts_as_leader(from, is_newer_term),
            Body::PreVote { transfer, .. } | Body::Vote { transfer, .. } => {
                *transfer || !is_newer_term || !self.ignores_candidates()
            }
            // A granted pre-vote counts only for the term that this member requested.
            Body::PreVoteAnswer { granted: true, .. } => {
                let is_pre_candidate = raft.state == StateRole::PreCandidate;
                is_pre_candidate && term == self.term().next() && self.may_campaign()
            }
            Body::PreVoteAnswer { granted: false, .. } => true,
            Body::VoteAnswer { .. } => {
                // This response may decide the election, and raft-rs then assumes that no write is
                // in flight.
                is_newer_term || raft.state == StateRole::Candidate && self.may_campaign()
            }
            Body::Snapshot { marker } => {
                self.accepts_as_leader(from, is_newer_term)
                    && !self.is_installing()
                    && self.can_install(marker)
            }
            Body::TimeoutNow => {
                let is_from_leader =
                    is_newer_term || self.leader().is_none_or(|leader| leader == from);
                is_from_leader && self.may_campaign()
            }
            Body::ReadIndexAnswer { .. } => true,
            Body::Propose { .. } | Body::ReadIndex { .. } | Body::TransferLeader { .. } => false,
        }
    }

    /// Returns whether `from` can be the leader of the message's term. A term has one leader, so a
    /// second member that claims to lead it is ignored.
    fn accepts_as_leader(&self, from: NodeId, is_newer_term: bool) -> bool {
        is_newer_term || self.leader().is_none_or(|leader| leader == from)
    }

    /// Returns whether this member ignores vote requests, because it is the leader or has recently
    /// heard from the leader (§4.2.3 of the Raft dissertation).
    pub(crate) fn ignores_candidates(&self) -> bool {
        self.config.check_quorum
            && (self.is_leader() || self.now < self.timer.ignore_candidates_until)
    }

    /// Returns whether the entry is consistent with the committed log. Committed entries never
    /// change, so a message that conflicts with one is invalid.
    fn agrees_with_committed(&self, entry: &Entry) -> bool {
        let log = &self.raw.raft.raft_log;
        let first = log.first_index();
        !(first..=log.committed).contains(&entry.index.0)
            || log.match_term(entry.index.0, entry.term.0)
    }

    /// Resets a heartbeat's commit index to 0 if it cannot be used safely:
    ///
    /// - It lies beyond this member's log. No correct leader sends such an index.
    /// - A snapshot is being installed, so there is nothing to commit.
    /// - The log does not end in the leader's term. It may be an old copy with entries that the
    ///   leader has replaced, and the next append will compare them.
    fn without_unsafe_commit(&self, term: Option<Term>, body: Body) -> Body {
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

    /// Returns whether a snapshot can safely be passed to raft-rs. `marker` is the snapshot's
    /// metadata: its position and configuration.
    ///
    /// The snapshot must not conflict with the committed entries, and its configuration must be
    /// valid and contain this member. The configuration is not checked if the snapshot is older
    /// than the commit index, because raft-rs does not install such a snapshot.
    fn can_install(&self, marker: &Marker) -> bool {
        let Marker { position: Position { term, index }, conf_state } = marker;
        let log = &self.raw.raft.raft_log;
        let conflicts_with_commit = index.0 == log.committed && !log.match_term(index.0, term.0);
        let is_stale = index.0 < log.committed;
        let conf_is_valid = conf_state.contains(self.config.id) && is_consistent(conf_state);
        *index > Index(0)
            && *term > Term(0)
            && !conflicts_with_commit
            && (is_stale || conf_is_valid)
    }
}

/// Returns whether the voter and learner lists of a configuration are consistent with each other.
fn is_consistent(conf: &ConfState) -> bool {
    let ConfState { voters, learners, voters_outgoing: outgoing, learners_next, auto_leave } = conf;
    let lacks = |nodes: &[NodeId], node: &NodeId| nodes.binary_search(node).is_err();
    let id_lists = [voters, learners, outgoing, learners_next];
    id_lists.iter().all(|nodes| lacks(nodes, &NodeId(INVALID_ID)))
        && learners.iter().all(|node| lacks(voters, node) && lacks(outgoing, node))
        && learners_next.iter().all(|node| lacks(voters, node) && !lacks(outgoing, node))
        && (conf.is_joint() || !auto_leave)
}
