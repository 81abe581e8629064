//! Simulates the member list of a cluster whose log is in a journal. Each member adds itself after
//! it starts, and the leader removes unresponsive ones. This file executes the effects of the
//! [`MemberRegistration`] state machine, as `host` does in production.

use std::time::Duration;

use lifecycle::StopReason;
use lifecycle::registration::{Config, Effect, Event, MemberRegistration, RegistrationObservation};
use state::MemberChange;
use units::NodeId;

use super::{MemberEvent, World};
use crate::checks::{Violation, ensure};
use crate::member::member_record;
use crate::member::running::RunningMember;

const HEARTBEAT: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

impl World {
    /// Starts the registration of a member that has just started. It has the peer URL of the first
    /// member that used its disk.
    pub(super) fn start_registration(&mut self, id: NodeId) -> Result<(), Violation> {
        let own = state::Member { id: id.0, ..member_record(self.members[&id].disk_owner) };
        let expiry_rounds = self.database().parameters.expiry_rounds;
        let config = Config {
            local_member: own,
            heartbeat: HEARTBEAT,
            election_timeout: ELECTION_TIMEOUT,
            expiry_rounds,
        };
        self.member(id).registration = Some(MemberRegistration::new(config));
        self.step_registration(id, Event::Done)
    }

    /// Completes an effect after its simulated duration.
    pub(super) fn finish_registration_effect(
        &mut self,
        id: NodeId,
        effect: Effect,
    ) -> Result<(), Violation> {
        let members = self.published_at(id).expect("the member runs").members.clone();
        let is_applied = |change: &MemberChange| match change {
            MemberChange::Add(member) => members.current.contains_key(&NodeId(member.id)),
            MemberChange::Update { id, peer_urls } => {
                members.current.get(id).is_some_and(|member| member.peer_urls == *peer_urls)
            }
            MemberChange::Remove { id } => members.removed.contains(id),
            MemberChange::Promote { .. } => unreachable!("there are no learners"),
        };
        let event = match effect {
            Effect::Ping(peer) if self.is_connected(id, peer) => Event::Responded(peer),
            Effect::Propose(change) if is_applied(&change) => Event::Changed(change),
            _ => Event::Done,
        };
        self.step_registration(id, event)
    }

    fn step_registration(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        let machine = self.member(id).registration.as_mut().expect("the member has started");
        let effect = machine.next(event);
        let mut delay = HEARTBEAT / 2..=ELECTION_TIMEOUT / 2;
        match &effect {
            Effect::Observe => {
                return self.step_registration(id, Event::Observed(self.observe(id)));
            }
            Effect::Pause(span) => delay = *span..=*span,
            Effect::AwaitLeader | Effect::Ping(_) => {}
            Effect::Propose(change) => {
                if let MemberChange::Remove { id: peer } = change {
                    self.check_expiry(id, *peer)?;
                }
                self.propose_change(id, change)?;
            }
            Effect::Transfer(to) => {
                let ticket = self.clients.next_ticket();
                self.send_to_node(id, node::Event::Transfer { ticket, to: *to })?;
            }
            Effect::Stop(StopReason::Removed) => return self.stop(id),
            Effect::Stop(reason) => {
                // Only injected faults can keep a predecessor with the same peer URL in the member
                // list for that long.
                ensure!(self.injects_faults, "{id} stops: {reason}");
                return self.kill(id);
            }
        }
        self.schedule_for(id, delay, MemberEvent::RegistrationDone(Box::new(effect)));
        Ok(())
    }

    fn observe(&self, id: NodeId) -> RegistrationObservation {
        let member = &self.members[&id];
        let state = self.published_at(id).expect("it runs");
        let status = member.running.as_ref().and_then(RunningMember::status);
        let is_ready = |status: &&consensus::Status| state.applied.term == status.term;
        RegistrationObservation {
            now: member.clock.read(self.now),
            members: state.members.clone(),
            applied: state.applied.index,
            has_leader: member.running.as_ref().is_some_and(RunningMember::knows_leader),
            leadership: status
                .as_ref()
                .filter(is_ready)
                .and_then(RegistrationObservation::leadership),
            head: self.database.as_ref().map(|database| database.head()),
        }
    }

    fn check_expiry(&mut self, id: NodeId, peer: NodeId) -> Result<(), Violation> {
        let runs = self.running(peer).is_some();
        let leading = self.observe(id).leadership;
        let is_active = leading.is_some_and(|(_, active)| active.contains(&peer));
        ensure!(!(runs && is_active), "{id} removes {peer}, which runs and answers it");
        self.count(if runs { "running member expires" } else { "expiry" });
        Ok(())
    }
}
