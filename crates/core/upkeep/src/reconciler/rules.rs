//! The rules by which the leader picks its next membership change or leadership transfer, given the
//! health of the members.
//!
//! The desired state is in the *registry*, the autopilot's replicated record of the target voter
//! count, the wanted member names, and the machines. A *replica* is a learner.
//!
//! - A voter is removed only if the healthy voters form a quorum without it.
//! - A dead voter is removed before a replica is promoted. In the other order, the quorum size
//!   would grow while a voter is missing.
//! - A removal is first recorded in the registry. That distinguishes it from an operator's removal,
//!   which is permanent.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::cmp::Reverse;

use proto::autopilotpb::Registry;
use state::{Member, Members};
use units::{NodeId, Time};

use crate::peer_rpc::ReconcilerSettings;

/// For how many consecutive rounds a voter must be healthy before its priority makes it the leader.
const STABLE_ROUNDS: u32 = 5;

/// How many replaced members the registry remembers. An older one is treated as removed by an
/// operator.
const REPLACED_MAX: usize = 1_000;

/// The leader's observations of one member.
#[derive(Clone, Copy, Default)]
pub(super) struct MemberHealth {
    pub(super) settings: ReconcilerSettings,
    /// For how many consecutive rounds the member has responded, and has kept up with the log.
    pub(super) healthy_rounds: u32,
    pub(super) silent_since: Option<Time>,
    /// Whether the member has been unresponsive for longer than `--autopilot-replace-after`.
    pub(super) is_dead: bool,
    pub(super) receives_snapshot: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum ReconcileAction {
    SetRegistry(Box<Registry>),
    Remove(NodeId),
    Transfer(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ActionReason {
    #[error("all live members have the autopilot, so it keeps the present number of voters")]
    Adopted,
    #[error("the replica has been silent for --autopilot-replace-after")]
    DeadReplica,
    #[error("the voter has been silent for --autopilot-replace-after, and a replica is ready")]
    DeadVoter,
    #[error("the former leader is drained")]
    Drained,
    #[error("the former leader is about to be removed")]
    Leaving,
    #[error("it has a higher --leader-priority")]
    Preferred,
    #[error("an operator has removed a member, so its machine loses its certificates")]
    Revoked,
    #[error("the cluster has more voters than wanted")]
    Surplus,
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
    pub(super) fn next_action(&self) -> Option<(ReconcileAction, ActionReason)> {
        let change = || {
            self.plan_revocation()
                .or_else(|| self.plan_voter_target())
                .or_else(|| self.plan_removal())
        };
        self.has_autopilot.then(change).flatten().or_else(|| self.plan_transfer())
    }

    pub(super) fn may_promote(&self, id: NodeId) -> bool {
        self.vacancies() > 0
            && self.members.current.get(&id).is_some_and(|it| self.is_promotable(it))
    }

    /// Revokes the certificates of a machine whose member an operator has removed.
    fn plan_revocation(&self) -> Option<(ReconcileAction, ActionReason)> {
        let was_removed_by_operator = |id: u64| {
            self.members.removed.contains(&NodeId(id)) && !self.registry.replaced.contains(&id)
        };
        let mut machines = self.registry.machines.iter();
        let at = machines
            .position(|machine| !machine.is_revoked && was_removed_by_operator(machine.member))?;
        Some((
            self.update_registry(|registry| registry.machines[at].is_revoked = true),
            ActionReason::Revoked,
        ))
    }

    /// Sets the initial voter target to the current voter count, once all live members run the
    /// autopilot.
    fn plan_voter_target(&self) -> Option<(ReconcileAction, ActionReason)> {
        let mut health = self.all_members().map(|member| self.health(member));
        let is_ready = health.all(|it| it.settings.has_autopilot || it.is_dead);
        let voters = u32::try_from(self.members.voters()).ok()?;
        (is_ready && self.registry.voters == 0).then(|| {
            (self.update_registry(|registry| registry.voters = voters), ActionReason::Adopted)
        })
    }

    fn plan_removal(&self) -> Option<(ReconcileAction, ActionReason)> {
        (self.registry.voters > 0 && !self.has_corrupt_alarm).then_some(())?;
        self.removal_candidates()
            .into_iter()
            .flatten()
            .find_map(|(member, reason)| self.remove(member, reason))
    }

    /// Returns the next action toward removing `member`, if the removal is safe.
    fn remove(
        &self,
        member: &Member,
        reason: ActionReason,
    ) -> Option<(ReconcileAction, ActionReason)> {
        let (id, health) = (NodeId(member.id), self.health(member));
        let healthy = self.voters().filter(|it| it.id != id.0 && self.is_healthy(it)).count();
        let keeps_quorum = member.is_learner || 2 * healthy >= self.members.voters();
        // A running member without the autopilot would exit and never rejoin.
        let can_rejoin = health.settings.has_autopilot || health.silent_since.is_some();
        if !keeps_quorum || !can_rejoin {
            return None;
        }
        if id == self.leader {
            return Some((
                ReconcileAction::Transfer(self.successor(|_| true)?),
                ActionReason::Leaving,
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
        let has_spare = learners().filter(|it| self.is_promotable(it)).count() > self.vacancies();
        let dead = self.voters().find(is_dead).filter(|_| has_spare);
        [
            self.surplus_voter(),
            dead.map(|voter| (voter, ActionReason::DeadVoter)),
            learners().find(|it| !self.is_wanted(it)).map(|it| (it, ActionReason::Unwanted)),
            learners().find(is_dead).map(|it| (it, ActionReason::DeadReplica)),
        ]
    }

    fn surplus_voter(&self) -> Option<(&Member, ActionReason)> {
        // An operator who has just added a voter is about to start it, and to remove another one.
        let is_unstarted = |voter: &Member| voter.name.is_empty() && !self.health(voter).is_dead;
        if self.members.voters() <= self.registry.voters as usize || self.voters().any(is_unstarted)
        {
            return None;
        }
        // Longer names compare as higher, so `etcdd-10` is removed before `etcdd-9`.
        let voter = self.voters().min_by_key(|voter| {
            let (priority, name) = (self.health(voter).settings.priority, &voter.name);
            let rank = (!self.health(voter).is_dead, self.is_wanted(voter), self.is_healthy(voter));
            (rank, priority, Reverse((name.len(), name)))
        })?;
        Some((
            voter,
            if self.is_wanted(voter) { ActionReason::Surplus } else { ActionReason::Unwanted },
        ))
    }

    fn plan_transfer(&self) -> Option<(ReconcileAction, ActionReason)> {
        if self.registry.drained.contains(&self.leader.0) {
            return Some((
                ReconcileAction::Transfer(self.successor(|_| true)?),
                ActionReason::Drained,
            ));
        }
        // A new leader would have to restart the snapshot transfer.
        if self.health.values().any(|health| health.receives_snapshot) {
            return None;
        }
        let own = self.health.get(&self.leader)?.settings.priority;
        let is_preferred = |MemberHealth { settings, healthy_rounds, .. }| {
            settings.priority > own
                && !settings.declines_leadership
                && healthy_rounds >= STABLE_ROUNDS
        };
        Some((ReconcileAction::Transfer(self.successor(is_preferred)?), ActionReason::Preferred))
    }

    fn successor(&self, is_eligible: impl Fn(MemberHealth) -> bool) -> Option<NodeId> {
        let others = self.voters().filter(|it| it.id != self.leader.0 && self.is_healthy(it));
        let best = others.filter(|it| is_eligible(self.health(it))).max_by_key(|voter| {
            let ReconcilerSettings { priority, declines_leadership, .. } =
                self.health(voter).settings;
            (self.is_wanted(voter), !declines_leadership, priority, Reverse(&voter.name))
        });
        best.map(|voter| NodeId(voter.id))
    }

    fn vacancies(&self) -> usize {
        let present = self.voters().filter(|voter| self.is_wanted(voter)).count();
        (self.registry.voters as usize).saturating_sub(present)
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
    /// never started has no name yet, and counts as wanted.
    fn is_wanted(&self, member: &Member) -> bool {
        member.name.is_empty() || self.registry.wants(&member.name)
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

    /// Returns the action that leader 1 picks. Each word describes a member: `v`oter or `l`earner,
    /// and `s`ilent, `d`ead, `u`nwanted, d`r`ained, `p`referred, `y`ielding (declines leadership),
    /// `m`anual (without the autopilot), or `c`atching up from a snapshot.
    fn planned_action(voters: u32, words: &str) -> String {
        let (mut members, mut health) = (Members::default(), BTreeMap::new());
        let mut registry = proto::message!(Registry { voters: voters, replaced: (1..9).collect() });
        for (id, word) in (1..).zip(words.split(' ')) {
            let (name, has) = (format!("m{id}"), |letter: char| word.contains(letter));
            registry.names.extend((!has('u')).then(|| name.clone()));
            registry.drained.extend(has('r').then_some(id));
            let member =
                Member { id, name, is_learner: has('l'), peer_urls: vec![], client_urls: vec![] };
            members.current.insert(NodeId(id), member);
            let silent_since = (has('s') || has('d')).then_some(Time::ZERO);
            let (has_autopilot, priority) = (!has('m'), has('p').into());
            let settings = ReconcilerSettings {
                has_autopilot,
                priority,
                declines_leadership: has('y'),
                ..ReconcilerSettings::default()
            };
            let healthy_rounds = silent_since.map_or(STABLE_ROUNDS, |_| 0);
            health.insert(
                NodeId(id),
                MemberHealth {
                    settings,
                    healthy_rounds,
                    silent_since,
                    is_dead: has('d'),
                    receives_snapshot: has('c'),
                },
            );
        }
        let (members, registry, health) = (&members, &registry, &health);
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
            Some((ReconcileAction::Transfer(id), _)) => format!("transfer {id}"),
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
