//! Joins the machines that hide the loss of a leader from clients.

use consensus::{Consensus, FailoverTiming, Message, ReadTicket, Role, Status};
use units::{ConfState, NodeId, Time};

use crate::attempts::{Attempts, Route};
use crate::binding::{Acceptor, Forwarder};
use crate::policy::Policy;
use crate::stall::StallWatch;
use crate::succession::{Step, Succession};
use crate::{Effect, Intake};

/// The state for a lost leader. A node has it only if its consensus machine reports a
/// [`FailoverTiming`].
pub(crate) struct Failover {
    pub(crate) attempts: Attempts,
    pub(crate) forwarder: Forwarder,
    pub(crate) acceptor: Acceptor,
    pub(crate) succession: Succession,
    stall: StallWatch,
    policy: Policy,
}

impl Failover {
    pub(crate) fn new(
        id: NodeId,
        first_read: ReadTicket,
        timing: FailoverTiming,
        policy: Policy,
        consensus: &dyn Consensus,
    ) -> Self {
        let mut succession = Succession::new(id, timing);
        succession.changed(Time::ZERO, consensus.leadership());
        Self {
            attempts: Attempts::new(timing),
            forwarder: Forwarder::new(id, first_read),
            acceptor: Acceptor::default(),
            succession,
            stall: StallWatch::new(timing),
            policy,
        }
    }

    /// The route of the proposals that are made next. The status must be current, because
    /// consensus appends in its current term.
    pub(crate) fn route(&self, status: &Status) -> Route {
        let term = status.term;
        match (status.role, status.leader) {
            (Role::Leader, _) if status.peers.is_empty() && self.policy.logs_are_durable => {
                Route::Untracked
            }
            (Role::Leader, _) => Route::Own { term },
            (_, Some(leader)) if self.forwarder.may_bind(term) => Route::Bound { leader, term },
            _ => Route::Unbound { term },
        }
    }

    /// Observes a received message, before consensus gets it.
    pub(crate) fn received(&mut self, now: Time, message: &Message) {
        self.succession.received(now, message);
        self.stall.received(now, message);
    }

    /// Follows each expired timer of consensus. Returns [`Effect::HandingOver`] if this member has
    /// started a transfer because its disk stalls.
    pub(crate) fn after_timer(
        &mut self,
        now: Time,
        consensus: &mut dyn Consensus,
        intake: Intake,
    ) -> Option<Effect> {
        // Consensus may have given up a transfer of leadership.
        self.acceptor.release(now, consensus, intake);
        if !self.policy.logs_are_durable || consensus.leadership().role != Role::Leader {
            return None;
        }
        let (to, lag) = self.stall.sample(now, &consensus.status())?;
        // A refusal counts as a failed attempt, and a later sample chooses a voter again.
        consensus.transfer(now, to).is_ok().then_some(Effect::HandingOver { to, lag })
    }

    /// Whether a step of an early election is due.
    pub(crate) fn is_step_due(&self, now: Time) -> bool {
        self.succession.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// Carries out the steps of an early election that are due.
    pub(crate) fn elect(&mut self, now: Time, consensus: &mut dyn Consensus, conf: &ConfState) {
        while let Some(step) = self.succession.next(now, conf) {
            match step {
                Step::ForgetLeader => self.succession.forgot(now, consensus.forget_leader(now)),
                Step::Campaign => consensus.campaign_early(now),
            }
        }
    }

    /// When the node must handle a timeout for these machines.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.attempts.deadline().into_iter().chain(self.succession.deadline()).min()
    }
}
