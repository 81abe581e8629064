//! Combines the components that hide a leader failure from clients: proposal retries, early
//! elections, and leadership transfer on a disk stall.

use consensus::{Consensus, FailoverTiming, Message, ReadTicket, Role, Status};
use units::{ConfState, NodeId, Time};

use crate::attempts::{InflightProposals, ProposalRoute};
use crate::binding::{BoundProposalReceiver, BoundProposalSender};
use crate::early_election::{EarlyElection, EarlyElectionStep};
use crate::policy::ConsensusProperties;
use crate::stall::DiskStallDetector;
use crate::{Effect, Intake};

/// A node's state for handling leader failover. A node has it only if its consensus implementation
/// reports a [`FailoverTiming`].
pub(crate) struct FailoverState {
    /// The proposals that may need a retry after a leader change.
    pub(crate) inflight: InflightProposals,
    /// As a follower: forwards proposals that are bound to a term.
    pub(crate) sender: BoundProposalSender,
    /// As the leader: appends the bound proposals of followers.
    pub(crate) receiver: BoundProposalReceiver,
    pub(crate) early_election: EarlyElection,
    stall_detector: DiskStallDetector,
    properties: ConsensusProperties,
}

impl FailoverState {
    pub(crate) fn new(
        id: NodeId,
        first_read: ReadTicket,
        timing: FailoverTiming,
        properties: ConsensusProperties,
        consensus: &dyn Consensus,
    ) -> Self {
        let mut early_election = EarlyElection::new(id, timing);
        early_election.observe_leadership(Time::ZERO, consensus.leadership());
        Self {
            inflight: InflightProposals::new(timing),
            sender: BoundProposalSender::new(id, first_read),
            receiver: BoundProposalReceiver::default(),
            early_election,
            stall_detector: DiskStallDetector::new(timing),
            properties,
        }
    }

    /// Returns the route for new proposals. `status` must be up to date, because consensus appends
    /// in its current term.
    pub(crate) fn route(&self, status: &Status) -> ProposalRoute {
        let term = status.term;
        match (status.role, status.leader) {
            // No other member can take over, so there is nothing to retry.
            (Role::Leader, _) if status.peers.is_empty() && self.properties.logs_are_durable => {
                ProposalRoute::Untracked
            }
            (Role::Leader, _) => ProposalRoute::Local { term },
            (_, Some(leader)) if self.sender.may_bind(term) => {
                ProposalRoute::Bound { leader, term }
            }
            _ => ProposalRoute::Unbound { term },
        }
    }

    /// Observes an incoming message before it is passed to consensus.
    pub(crate) fn observe_received(&mut self, now: Time, message: &Message) {
        self.early_election.observe_received(now, message);
        self.stall_detector.observe_received(now, message);
    }

    /// Runs after each consensus timeout. `intake` says whether this member has disk space for new
    /// commands. Returns [`Effect::HandingOver`] if this member has started a leadership transfer
    /// because its disk is stalled.
    pub(crate) fn after_consensus_timeout(
        &mut self,
        now: Time,
        consensus: &mut dyn Consensus,
        intake: Intake,
    ) -> Option<Effect> {
        // Consensus may have aborted a leadership transfer, which unblocks proposals.
        self.receiver.append_pending(now, consensus, intake);
        if !self.properties.logs_are_durable || consensus.leadership().role != Role::Leader {
            return None;
        }
        let (to, lag) = self.stall_detector.sample(now, &consensus.status())?;
        // If consensus rejects the transfer, the detector counts a failed attempt, and chooses a
        // voter again later.
        consensus.transfer(now, to).is_ok().then_some(Effect::HandingOver { to, lag })
    }

    /// Returns whether a step of an early election is due.
    pub(crate) fn is_election_step_due(&self, now: Time) -> bool {
        self.early_election.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// Performs the steps of an early election that are due.
    pub(crate) fn run_election_steps(
        &mut self,
        now: Time,
        consensus: &mut dyn Consensus,
        conf: &ConfState,
    ) {
        while let Some(step) = self.early_election.next_step(now, conf) {
            match step {
                EarlyElectionStep::ForgetLeader => {
                    self.early_election.finish_forgetting(now, consensus.forget_leader(now))
                }
                EarlyElectionStep::Campaign => consensus.campaign_early(now),
            }
        }
    }

    /// Returns the earliest deadline of the components.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.inflight.deadline().into_iter().chain(self.early_election.deadline()).min()
    }
}
