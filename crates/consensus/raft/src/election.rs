//! Leader election (§3.4), with pre-votes before a campaign (§9.6). Each § refers to Ongaro's Raft
//! dissertation.
//!
//! A [`Position`] is an entry's term and index, ordered as elections compare logs.

use alloc::collections::BTreeMap;

use consensus::kit::{may_campaign_early, may_forget_leader};
use consensus::{Body, WriteTicket};
use units::{HardState, NodeId, Position, Term, injected_bug};

use crate::leading::RoleState;
use crate::quorum::{self, VoteResult};
use crate::raft::Raft;

/// The votes or pre-votes received in one campaign.
#[derive(Clone, Debug)]
pub(crate) struct VoteTally {
    votes: BTreeMap<NodeId, bool>,
    /// The write that makes this member's vote for itself durable. The vote counts only after that
    /// write.
    own_vote_write: Option<WriteTicket>,
}

impl Raft {
    /// Handles an election timeout: campaigns if this member is eligible, starting with pre-votes
    /// if they are enabled.
    pub(crate) fn campaign_at_timeout(&mut self) {
        // Restart the timer even if this member may not campaign. Otherwise the deadline would stay
        // in the past, and the caller would spin.
        self.randomize_election_timeout();
        if !self.may_campaign() {
            return;
        }
        if self.config.pre_vote {
            self.request_pre_votes();
        } else {
            self.campaign(false);
        }
    }

    /// Forgets the leader and stops ignoring candidates. Returns `false` if this member follows no
    /// leader, or if its settings forbid forgetting one. The term, the vote and the election timer
    /// stay as they are.
    pub(crate) fn stop_following(&mut self) -> bool {
        let has_leader = matches!(self.role, RoleState::Follower) && self.leader.is_some();
        if !has_leader || !may_forget_leader(&self.config) {
            return false;
        }
        self.leader = None;
        self.timer.ignore_candidates_until = self.now;
        true
    }

    /// Requests pre-votes without restarting the election timer, so that an attempt that gets no
    /// responses does not delay the normal election. A candidate abandons its current campaign.
    pub(crate) fn campaign_before_timeout(&mut self) {
        // A leader never passes this check. Early campaigns require `check_quorum`, and with that
        // setting a leader always ignores candidates.
        if may_campaign_early(&self.config) && !self.ignores_candidates() && self.may_campaign() {
            self.request_pre_votes();
        }
    }

    /// Campaigns at once if this member is the only voter, because no other member can lead.
    pub(crate) fn campaign_if_alone(&mut self) {
        let is_leaderless = matches!(self.role, RoleState::Follower) && self.leader.is_none();
        let is_sole_voter = quorum::is_quorum(&self.conf, |voter| voter == self.config.id);
        if is_leaderless && is_sole_voter && self.may_campaign() {
            self.campaign(false);
        }
    }

    /// Returns whether this member may campaign. It must be a voter, and must know the current
    /// voters. It does not know them while it installs a snapshot, or while a committed
    /// configuration change is unapplied.
    fn may_campaign(&self) -> bool {
        let applied = self.apply_progress.applied();
        quorum::is_voter(&self.conf, self.config.id)
            && self.installing_snapshot.is_none()
            && !self.unapplied_changes.any(applied, self.state.commit)
    }

    /// Asks the other voters whether they would vote for this member (§9.6). This changes neither
    /// the term nor the vote.
    fn request_pre_votes(&mut self) {
        let me = self.config.id;
        self.leader = None;
        // A pre-vote need not be durable, so this member's pre-vote for itself counts immediately.
        self.role = RoleState::PreCandidate(VoteTally {
            votes: BTreeMap::from([(me, true)]),
            own_vote_write: None,
        });
        let term = self.state.term.next();
        let last = self.log.last();
        let committed = self.committed_position();
        for voter in quorum::voters(&self.conf).filter(|voter| *voter != me) {
            let body = Body::PreVote { last, transfer: false, committed };
            self.outbox.send(voter, Some(term), body);
        }
        // A sole voter gets no responses, so check the result now.
        self.check_vote_result();
    }

    /// Starts a new term and requests votes. The requests are sent only once the term, the vote and
    /// the log are durable. Otherwise a member could crash, and then campaign again in the same
    /// term with a different log.
    fn campaign(&mut self, is_transfer: bool) {
        let me = self.config.id;
        let state = self.state;
        assert_eq!(self.installing_snapshot, None, "cannot campaign while installing a snapshot");
        self.state = HardState { term: state.term.next(), vote: Some(me), commit: state.commit };
        self.leader = None;
        self.randomize_election_timeout();
        let own_vote_write = self.pending_write();
        assert!(own_vote_write.is_some(), "a new term always needs a log write");
        self.role = RoleState::Candidate(VoteTally { votes: BTreeMap::new(), own_vote_write });
        let term = self.state.term;
        let last = self.log.last();
        let committed = self.committed_position();
        self.outbox.drop_vote_requests();
        for voter in quorum::voters(&self.conf).filter(|voter| *voter != me) {
            let body = Body::Vote { last, transfer: is_transfer, committed };
            self.outbox.send_after(own_vote_write, voter, term, body);
        }
    }

    /// Becomes a follower in `term`. `leader` is that term's leader, if it is known.
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.state.term, "the term decreased from {} to {term}", self.state.term);
        if term > self.state.term {
            self.state = HardState { term, vote: None, commit: self.state.commit };
        }
        let role = core::mem::replace(&mut self.role, RoleState::Follower);
        if let RoleState::Leader(leading) = role {
            leading.reads.report_lost(&mut self.outbox);
        }
        self.leader = leader;
        self.randomize_election_timeout();
    }

    /// Handles a message from the leader of the current term, and resets the election timer.
    /// Returns `false` if this member already knows a different leader for the term.
    pub(crate) fn accept_leader(&mut self, leader: NodeId) -> bool {
        match (&self.role, self.leader) {
            (RoleState::Follower, Some(known)) if known == leader => {}
            (RoleState::Follower, None) => self.leader = Some(leader),
            // A term has one leader, so a second member that claims to lead is ignored.
            (RoleState::Follower, Some(_)) | (RoleState::Leader(_), _) => return false,
            _ => self.become_follower(self.state.term, Some(leader)),
        }
        self.reset_election_timer();
        self.timer.ignore_candidates_until = self.now + self.config.election_timeout;
        true
    }

    /// Returns whether this member ignores candidates (§4.2.3), because it is the leader or has
    /// recently heard from one.
    pub(crate) fn ignores_candidates(&self) -> bool {
        let has_leader = self.role.is_leader() || self.now < self.timer.ignore_candidates_until;
        self.config.check_quorum && has_leader
    }

    /// Handles a pre-vote request for `term`, from a candidate whose log ends at `last`.
    pub(crate) fn receive_pre_vote(&mut self, from: NodeId, term: Term, last: Position) {
        // A vote is binding only in its own term, so it does not rule out a pre-vote for a later
        // term.
        let may_vote = term > self.state.term || self.may_vote_for(from);
        let granted = may_vote && (last >= self.log.last() || injected_bug!(ShortLogElected));
        // A granted pre-vote carries the term of the future campaign. A rejection carries this
        // member's term, so that the candidate can catch up.
        let (response_term, committed) = if granted {
            (term, Position::default())
        } else {
            (self.state.term, self.committed_position())
        };
        self.outbox.send(from, Some(response_term), Body::PreVoteAnswer { granted, committed });
    }

    /// Handles a vote request. A member votes for at most one candidate per term, and only if the
    /// candidate's log contains every entry that may be committed (§3.6.1). Learners vote too,
    /// because they may have been promoted without knowing it.
    pub(crate) fn receive_vote(&mut self, from: NodeId, last: Position) {
        let term = self.state.term;
        let is_candidate_behind = last < self.log.last() && !injected_bug!(ShortLogElected);
        if !self.may_vote_for(from) || is_candidate_behind {
            let body = Body::VoteAnswer { granted: false, committed: self.committed_position() };
            return self.outbox.send(from, Some(term), body);
        }
        self.state.vote = Some(from);
        // Give the candidate time to win before this member campaigns (§3.4).
        self.reset_election_timer();
        let body = Body::VoteAnswer { granted: true, committed: Position::default() };
        self.outbox.send_after(self.pending_write(), from, term, body);
    }

    fn may_vote_for(&self, candidate: NodeId) -> bool {
        // A member may know the leader of a term in which it has not voted. That term is already
        // decided, so no other candidate gets a vote.
        let may_vote = self.state.vote.map_or(self.leader.is_none(), |voted| voted == candidate);
        may_vote || injected_bug!(DoubleVote)
    }

    /// Returns the position of the last entry that this member knows to be committed, or position 0
    /// if that entry's term is unknown.
    pub(crate) fn committed_position(&self) -> Position {
        let index = self.safe_commit();
        self.log.term(index).map_or(Position::default(), |term| Position { term, index })
    }

    /// Advances the commit index to the committed position in a vote request or a vote rejection.
    ///
    /// Without this, a cluster of two voters could be unable to elect a leader after a crash:
    ///
    /// - One of two voters is removed, and only the removed voter knows that the removal is
    ///   committed. It has the longer log, so it rejects the remaining voter's vote requests. The
    ///   remaining voter does not know that its own vote is now a quorum.
    /// - A sole voter adds a second voter, and then loses the end of its log in a crash. The new
    ///   voter has the longer log, so it rejects the old voter's vote requests. It does not
    ///   campaign either, because it does not know that its addition is committed.
    ///
    /// A candidate that learns of a committed configuration change ends its campaign, because its
    /// voters are about to change.
    pub(crate) fn learn_committed(&mut self, committed: Position) {
        let advances_commit = !self.role.is_leader()
            && self.installing_snapshot.is_none()
            && committed.index > self.state.commit
            && self.log.matches(committed);
        if !advances_commit {
            return;
        }
        self.commit_to(committed.index);
        if !matches!(self.role, RoleState::Follower) && !self.may_campaign() {
            self.become_follower(self.state.term, None);
        }
    }

    pub(crate) fn receive_pre_vote_response(&mut self, from: NodeId, term: Term, granted: bool) {
        // A granted pre-vote carries the term of the future campaign, and a rejection the current
        // term.
        let expected_term = if granted { self.state.term.next() } else { self.state.term };
        if let RoleState::PreCandidate(tally) = &mut self.role
            && term == expected_term
            && quorum::is_voter(&self.conf, from)
        {
            tally.votes.entry(from).or_insert(granted);
            self.check_vote_result();
        }
    }

    pub(crate) fn receive_vote_response(&mut self, from: NodeId, granted: bool) {
        if let RoleState::Candidate(tally) = &mut self.role
            && quorum::is_voter(&self.conf, from)
        {
            tally.votes.entry(from).or_insert(granted);
            self.check_vote_result();
        }
    }

    /// Counts this member's vote for itself if it is durable.
    pub(crate) fn count_own_vote(&mut self) {
        let durable = self.writes.durable();
        if let RoleState::Candidate(tally) = &mut self.role
            && tally.own_vote_write.take_if(|write| *write <= durable).is_some()
        {
            tally.votes.insert(self.config.id, true);
            self.check_vote_result();
        }
    }

    /// Ends the campaign if it is won or lost.
    fn check_vote_result(&mut self) {
        match &self.role {
            RoleState::PreCandidate(tally) => match quorum::vote_result(&self.conf, &tally.votes) {
                VoteResult::Won => self.campaign(false),
                VoteResult::Lost => self.become_follower(self.state.term, None),
                VoteResult::Pending => {}
            },
            RoleState::Candidate(tally) => match quorum::vote_result(&self.conf, &tally.votes) {
                VoteResult::Won => self.become_leader(),
                VoteResult::Lost => self.become_follower(self.state.term, None),
                VoteResult::Pending => {}
            },
            RoleState::Follower | RoleState::Leader(_) => {}
        }
    }

    /// Handles a leadership transfer to this member (§3.10). It campaigns immediately, without
    /// pre-votes, and voters respond even if they have a live leader.
    pub(crate) fn receive_timeout_now(&mut self, from: NodeId) {
        let is_from_leader = self.leader.is_none_or(|leader| leader == from);
        if matches!(self.role, RoleState::Follower) && is_from_leader && self.may_campaign() {
            self.campaign(true);
        }
    }
}
