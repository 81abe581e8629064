//! The rules by which the leader picks its next membership change or leadership transfer, given the
//! health of the members.
//!
//! The desired state is in the registry: the target voter count, the names of the *wanted* members,
//! and the machines that have joined. A replica is a learner.
//!
//! - A voter is removed only if the healthy voters form a quorum without it.
//! - A dead voter is removed before a replica is promoted. In the other order, the quorum size
//!   would grow while a voter is missing.
//! - Before the autopilot removes a member, it adds the member to `Registry::replaced`. Such a
//!   member may rejoin, whereas a removal by an operator is permanent.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::cmp::Reverse;

use proto::autopilotpb::Registry;
use state::{Member, Members};
use units::{NodeId, Time};

use crate::peer_rpc::ReconcilerSettings;

/// How many consecutive rounds a voter must be healthy before leadership is transferred to it
/// because of its priority.
const STABLE_ROUNDS: u32 = 5;

/// The maximum length of `Registry::replaced`. A member that drops out of that list is treated as
/// removed by an operator.
const REPLACED_MAX: usize = 1_000;

/// The leader's observations of one member.
#[derive(Clone, Copy, Default)]
pub(super) struct MemberHealth {
    pub(super) settings: ReconcilerSettings,
    /// For how many consecutive rounds the member has responded, and has kept up with the log.
    pub(super) healthy_rounds: u32,
    pub(super) unresponsive_since: Option<Time>,
    /// Whether the member has been unresponsive for longer than `--autopilot-replace-after`.
    pub(super) is_dead: bool,
    pub(super) is_receiving_snapshot: bool,
}

/// A change that the leader makes to the cluster.
#[derive(Debug, PartialEq)]
pub(super) enum ReconcileAction {
    SetRegistry(Box<Registry>),
    Remove(NodeId),
    TransferLeader(NodeId),
}

/// Why an action is taken. The text is logged, and shown to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ActionReason {
    #[error("all live members have the autopilot, so it keeps the present number of voters")]
    InitialVoterTarget,
    #[error("the replica has been silent for --autopilot-replace-after")]
    DeadReplica,
    #[error("the voter has been silent for --autopilot-replace-after, and a replica is ready")]
    DeadVoter,
    #[error("the former leader is drained")]
    LeaderDrained,
    #[error("the former leader is about to be removed")]
    LeaderBeingRemoved,
    #[error("it has a higher --leader-priority")]
    HigherPriority,
    #[error("an operator has removed a member, so its machine loses its certificates")]
    RemovedByOperator,
    #[error("the cluster has more voters than wanted")]
    SurplusVoter,
    #[error("the member is not among the wanted ones")]
    Unwanted,
}

/// All inputs that determine the next action.
pub(super) struct ActionPlanner<'a> {
    pub(super) leader: NodeId,
    /// Whether the leader may change the membership.
    pub(super) has_autopilot: bool,
    /// Whether the CORRUPT alarm is active. No member is removed then, because no replica would be
    /// promoted, and a repair needs voters.
    pub(super) has_corrupt_alarm: bool,
    pub(super) members: &'a Members,
    pub(super) registry: &'a Registry,
    pub(super) health: &'a BTreeMap<NodeId, MemberHealth>,
}

impl ActionPlanner<'_> {
    /// Returns the most urgent action, or `None` if nothing needs to change, or no change is safe.
    pub(super) fn next_action(&self) -> Option<(ReconcileAction, ActionReason)> {
        let plan_change = || {
            self.plan_revocation()
                .or_else(|| self.plan_voter_target())
                .or_else(|| self.plan_removal())
        };
        self.has_autopilot.then(plan_change).flatten().or_else(|| self.plan_transfer())
    }

    /// Returns whether a voter seat is vacant, and the learner `id` is eligible for it.
    pub(super) fn may_promote(&self, id: NodeId) -> bool {
        self.vacancies() > 0
            && self.members.current.get(&id).is_some_and(|learner| self.is_promotable(learner))
    }

    /// Plans to revoke the certificates of a machine whose member an operator has removed.
    fn plan_revocation(&self) -> Option<(ReconcileAction, ActionReason)> {
        let was_removed_by_operator = |id: u64| {
            self.members.removed.contains(&NodeId(id)) && !self.registry.replaced.contains(&id)
        };
        let mut machines = self.registry.machines.iter();
        machines.find(|machine| !machine.is_revoked && was_removed_by_operator(machine.member))?;
        let update = self.update_registry(|registry| {
            registry.revoke_machines(|machine| was_removed_by_operator(machine.member));
        });
        Some((update, ActionReason::RemovedByOperator))
    }

    /// Plans to set the initial voter target to the current voter count, once all live members run
    /// the autopilot.
    fn plan_voter_target(&self) -> Option<(ReconcileAction, ActionReason)> {
        let mut all_health = self.all_members().map(|member| self.health(member));
        let is_ready = all_health.all(|health| health.settings.has_autopilot || health.is_dead);
        let voters = u32::try_from(self.members.voters()).ok()?;
        (is_ready && self.registry.voters == 0).then(|| {
            (
                self.update_registry(|registry| registry.voters = voters),
                ActionReason::InitialVoterTarget,
            )
        })
    }

    fn plan_removal(&self) -> Option<(ReconcileAction, ActionReason)> {
        (self.registry.voters > 0 && !self.has_corrupt_alarm).then_some(())?;
        self.removal_candidates()
            .into_iter()
            .flatten()
            .find_map(|(member, reason)| self.plan_removal_of(member, reason))
    }

    /// Returns the next action toward removing `member`, if the removal is safe.
    fn plan_removal_of(
        &self,
        member: &Member,
        reason: ActionReason,
    ) -> Option<(ReconcileAction, ActionReason)> {
        let id = NodeId(member.id);
        let health = self.health(member);
        let other_healthy_voters =
            self.voters().filter(|voter| voter.id != id.0 && self.is_healthy(voter)).count();
        let keeps_quorum = member.is_learner || 2 * other_healthy_voters >= self.members.voters();
        // A running member without the autopilot would exit and never rejoin.
        let can_rejoin = health.settings.has_autopilot || health.unresponsive_since.is_some();
        if !keeps_quorum || !can_rejoin {
            return None;
        }
        if id == self.leader {
            return Some((
                ReconcileAction::TransferLeader(self.successor(|_| true)?),
                ActionReason::LeaderBeingRemoved,
            ));
        }
        if self.registry.replaced.contains(&id.0) {
            return Some((ReconcileAction::Remove(id), reason));
        }
        let update = self.update_registry(|registry| {
            registry.replaced.drain(..registry.replaced.len().saturating_sub(REPLACED_MAX - 1));
            registry.replaced.push(id.0);
            registry.replaced_urls.extend(member.peer_urls.first().map(|url| (id.0, url.clone())));
            registry.replaced_urls.retain(|id, _| registry.replaced.contains(id));
        });
        Some((update, reason))
    }

    /// Returns the members that should be removed, most urgent first.
    fn removal_candidates(&self) -> [Option<(&Member, ActionReason)>; 4] {
        let is_dead = |member: &&Member| self.health(member).is_dead;
        let learners = || self.all_members().filter(|member| member.is_learner);
        let replicas = || learners().filter(|learner| !self.is_standby(learner));
        let has_spare =
            learners().filter(|learner| self.is_promotable(learner)).count() > self.vacancies();
        let dead = self.voters().find(is_dead).filter(|_| has_spare);
        [
            self.surplus_voter(),
            dead.map(|voter| (voter, ActionReason::DeadVoter)),
            replicas()
                .find(|learner| !self.is_wanted(learner))
                .map(|learner| (learner, ActionReason::Unwanted)),
            replicas().find(is_dead).map(|learner| (learner, ActionReason::DeadReplica)),
        ]
    }

    /// Returns the voter to remove if there are more voters than the target. Prefers a dead voter,
    /// then an unwanted one, then an unhealthy one, then the lowest priority.
    fn surplus_voter(&self) -> Option<(&Member, ActionReason)> {
        // A voter without a name has never started. An operator has probably just added it, and is
        // about to start it and remove another voter, so do not interfere.
        let is_unstarted = |voter: &Member| voter.name.is_empty() && !self.health(voter).is_dead;
        if self.members.voters() <= self.registry.voters as usize || self.voters().any(is_unstarted)
        {
            return None;
        }
        // Longer names compare as higher, so `etcdd-10` is removed before `etcdd-9`.
        let voter = self.voters().min_by_key(|voter| {
            let priority = self.health(voter).settings.priority;
            let name = &voter.name;
            let rank = (!self.health(voter).is_dead, self.is_wanted(voter), self.is_healthy(voter));
            (rank, priority, Reverse((name.len(), name)))
        })?;
        Some((
            voter,
            if self.is_wanted(voter) { ActionReason::SurplusVoter } else { ActionReason::Unwanted },
        ))
    }

    fn plan_transfer(&self) -> Option<(ReconcileAction, ActionReason)> {
        if self.registry.drained.contains(&self.leader.0) {
            return Some((
                ReconcileAction::TransferLeader(self.successor(|_| true)?),
                ActionReason::LeaderDrained,
            ));
        }
        // Do not transfer leadership while a snapshot is in flight, because the new leader would
        // have to send it again.
        if self.health.values().any(|health| health.is_receiving_snapshot) {
            return None;
        }
        let leader_priority = self.health.get(&self.leader)?.settings.priority;
        let is_preferred = |MemberHealth { settings, healthy_rounds, .. }| {
            settings.priority > leader_priority
                && !settings.declines_leadership
                && healthy_rounds >= STABLE_ROUNDS
        };
        Some((
            ReconcileAction::TransferLeader(self.successor(is_preferred)?),
            ActionReason::HigherPriority,
        ))
    }

    /// Returns the best healthy and eligible voter to transfer leadership to.
    fn successor(&self, is_eligible: impl Fn(MemberHealth) -> bool) -> Option<NodeId> {
        let others =
            self.voters().filter(|other| other.id != self.leader.0 && self.is_healthy(other));
        let best = others.filter(|other| is_eligible(self.health(other))).max_by_key(|voter| {
            let ReconcilerSettings { priority, declines_leadership, .. } =
                self.health(voter).settings;
            (self.is_wanted(voter), !declines_leadership, priority, Reverse(&voter.name))
        });
        best.map(|voter| NodeId(voter.id))
    }

    /// Returns how many more wanted voters are needed to reach the target.
    fn vacancies(&self) -> usize {
        let wanted_voters = self.voters().filter(|voter| self.is_wanted(voter)).count();
        (self.registry.voters as usize).saturating_sub(wanted_voters)
    }

    fn is_promotable(&self, member: &Member) -> bool {
        let ReconcilerSettings { has_autopilot, is_replica, .. } = self.health(member).settings;
        let may_vote = has_autopilot && !is_replica && self.is_wanted(member);
        member.is_learner && may_vote && self.is_healthy(member)
    }

    /// Returns whether a quorum may depend on the member. A drained member is about to stop, so it
    /// does not count.
    fn is_healthy(&self, member: &Member) -> bool {
        self.health(member).healthy_rounds > 0 && !self.registry.drained.contains(&member.id)
    }

    /// Returns whether the registry's list of member names admits the member. A member that has
    /// never started has no name yet, and counts as wanted. A standby is not wanted as a voter.
    fn is_wanted(&self, member: &Member) -> bool {
        (member.name.is_empty() || self.registry.wants(&member.name)) && !self.is_standby(member)
    }

    fn is_standby(&self, member: &Member) -> bool {
        self.registry.standbys.contains(&member.id)
    }

    fn health(&self, member: &Member) -> MemberHealth {
        self.health.get(&NodeId(member.id)).copied().unwrap_or_default()
    }

    fn all_members(&self) -> impl Iterator<Item = &Member> {
        self.members.current.values()
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.all_members().filter(|member| !member.is_learner)
    }

    fn update_registry(&self, change: impl FnOnce(&mut Registry)) -> ReconcileAction {
        let mut registry = Box::new(self.registry.clone());
        change(&mut registry);
        ReconcileAction::SetRegistry(registry)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::{String, ToString};
    use alloc::{format, vec};

    use super::*;

    /// Returns the action that leader 1 picks, given a target of `voters`. `description` has one
    /// word for each member, starting with member 1. Its letters mean:
    /// - `v`: voter; `l`: learner
    /// - `s`: silent (unresponsive); `d`: dead; `c`: catching up from a snapshot
    /// - `u`: unwanted; `r`: drained; `m`: manual (without the autopilot); `b`: standby
    /// - `p`: preferred (higher priority); `y`: yielding (declines leadership)
    fn planned_action(voters: u32, description: &str) -> String {
        let mut members = Members::default();
        let mut health = BTreeMap::new();
        let mut registry = proto::message!(Registry { voters: voters, replaced: (1..9).collect() });
        for (id, word) in (1..).zip(description.split(' ')) {
            let name = format!("m{id}");
            let has = |letter: char| word.contains(letter);
            registry.names.extend((!has('u')).then(|| name.clone()));
            registry.drained.extend(has('r').then_some(id));
            registry.standbys.extend(has('b').then_some(id));
            let member =
                Member { id, name, is_learner: has('l'), peer_urls: vec![], client_urls: vec![] };
            members.current.insert(NodeId(id), member);
            let unresponsive_since = (has('s') || has('d')).then_some(Time::ZERO);
            let has_autopilot = !has('m');
            let priority = has('p').into();
            let settings = ReconcilerSettings {
                has_autopilot,
                priority,
                declines_leadership: has('y'),
                ..ReconcilerSettings::default()
            };
            let healthy_rounds = unresponsive_since.map_or(STABLE_ROUNDS, |_| 0);
            health.insert(
                NodeId(id),
                MemberHealth {
                    settings,
                    healthy_rounds,
                    unresponsive_since,
                    is_dead: has('d'),
                    is_receiving_snapshot: has('c'),
                },
            );
        }
        let members = &members;
        let registry = &registry;
        let health = &health;
        let planner = ActionPlanner {
            leader: NodeId(1),
            has_autopilot: true,
            has_corrupt_alarm: false,
            members,
            registry,
            health,
        };
        let promoted = members.current.keys().find(|id| planner.may_promote(**id));
        match planner.next_action() {
            Some((ReconcileAction::SetRegistry(registry), _)) => {
                format!("want {}", registry.voters)
            }
            Some((ReconcileAction::Remove(id), _)) => format!("remove {id}"),
            Some((ReconcileAction::TransferLeader(id), _)) => format!("transfer {id}"),
            None => promoted.map_or("wait".to_string(), |id| format!("promote {id}")),
        }
    }

    #[test]
    fn the_leader_picks_an_action_that_keeps_the_quorum() {
        for (voters, members, expected) in [
            (0, "v v vm l", "wait"),
            (0, "v v vms", "wait"),
            (0, "v v vmd", "want 3"),
            (0, "v v v l", "want 3"),
            (3, "v v v l", "wait"),
            (3, "v v vs l", "wait"),
            (3, "v v vd", "wait"),
            (3, "v v vd ls", "wait"),
            (3, "v v vd l", "remove 3"),
            (3, "v vr vd l", "wait"),
            (5, "v v v vd l", "promote 5"),
            (3, "v v v ld", "remove 4"),
            (3, "v v v v v", "remove 5"),
            (3, "v vs v v v", "remove 2"),
            (3, "v v v vm", "wait"),
            (3, "v vs vs vu vu", "wait"),
            (3, "v vd vd vu vu", "remove 3"),
            (3, "v v v vm ld", "remove 5"),
            (3, "vu v v v", "transfer 2"),
            (3, "v v vu", "wait"),
            (3, "v v vu l", "promote 4"),
            (3, "v v lb", "wait"),
            (3, "v v vd lb", "wait"),
            (3, "v v v lbdu", "wait"),
            (3, "v v vb l", "promote 4"),
            (3, "v vb v v", "remove 2"),
            (3, "v v vp", "transfer 3"),
            (3, "v vc vp", "wait"),
            (3, "vr vc vp", "transfer 3"),
            (3, "v vps vpy", "wait"),
            (3, "vr vs v", "transfer 3"),
        ] {
            assert_eq!(planned_action(voters, members), expected, "{voters} voters of {members}");
        }
    }
}
