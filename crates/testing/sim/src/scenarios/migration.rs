//! Scenarios for migration between an etcdd-only cluster and a mixed cluster, in both directions.

use std::time::Duration;

use state::mixed::ClusterTransition;
use state::{Level, MemberChange, Version};
use units::NodeId;
use upkeep::Checks;

use super::{Scenario, count, put, with_upkeep};
use crate::consensus_kind::ConsensusKind;
use crate::member::distortion::Distortion;
use crate::member::member_record;
use crate::parameters::{Parameters, UpkeepParameters};
use crate::workload::auth_setup;
use crate::world::World;

const VERSION: Version = Version { major: 3, minor: 5, patch: 0 };

const REOPEN: ClusterTransition = ClusterTransition::Reopen(VERSION);
const FINISH: ClusterTransition = ClusterTransition::Finish;

const OUTCOMES: [&str; 3] = ["migration done", "migration prevented", "migration refused"];

type Condition = fn(&World) -> bool;

/// Returns whether all members are running, at this command level, and open for this etcd version.
fn all_members_are_at(world: &World, level: Level, version: Option<Version>) -> bool {
    world.live_ids().iter().all(|id| {
        let state = world.members[id].running.as_ref().map(|it| it.store.published());
        state.is_some_and(|state| (state.level, state.mixed_version()) == (level, version))
    })
}

fn is_mixed(world: &World) -> bool {
    all_members_are_at(world, Level::FIRST, Some(VERSION))
}

fn is_etcdd_only(world: &World) -> bool {
    all_members_are_at(world, Level::NEWEST, None)
}

impl Scenario {
    /// Starts an etcdd-only cluster of three members, and waits until it has the newest command
    /// level.
    fn etcdd_only(consensus: ConsensusKind) -> Self {
        let mut scenario = Self::with_parameters(Parameters { consensus, ..with_upkeep(3) });
        scenario.wait_until("the level is the newest", is_etcdd_only);
        scenario
    }

    /// Starts a cluster of three members, and reopens it for etcd. Also returns a follower.
    fn mixed_cluster(consensus: ConsensusKind) -> (Self, u64) {
        let mut scenario = Self::etcdd_only(consensus);
        let follower = scenario.leader() % 3 + 1;
        assert_eq!(scenario.migrate(follower, REOPEN), "migration done");
        assert!(is_mixed(&scenario.0), "the answer waits for all members");
        (scenario, follower)
    }

    /// Requests a transition, and returns its outcome.
    #[track_caller]
    fn migrate(&mut self, by: u64, transition: ClusterTransition) -> &'static str {
        let before = OUTCOMES.map(|outcome| (outcome, self.count(outcome)));
        let outcome = |world: &World| {
            before.into_iter().find(|(outcome, times)| count(world, outcome) > *times)
        };
        self.expect_ok(|world| world.migrate(NodeId(by), transition));
        self.wait_until("the operator has an answer", |world| outcome(world).is_some());
        outcome(&self.0).expect("the operator has an answer").0
    }
}

#[test]
fn a_reopened_cluster_stays_mixed_until_the_migration_is_finished() {
    let (mut scenario, follower) = Scenario::mixed_cluster(ConsensusKind::Raft);
    scenario.execute(auth_setup().remove(0));
    assert_eq!(scenario.count("command above the level refused"), 0, "users need no level");
    scenario.run_for(Duration::from_secs(10));
    assert!(is_mixed(&scenario.0));
    assert_eq!(scenario.migrate(follower, FINISH), "migration done");
    scenario.wait_until("the level is the newest", is_etcdd_only);
}

#[test]
fn a_repeated_migration_request_succeeds_without_a_log_entry() {
    let (mut scenario, follower) = Scenario::mixed_cluster(ConsensusKind::Raft);
    assert_eq!(scenario.migrate(follower, REOPEN), "migration done");
    let other = ClusterTransition::Reopen(Version { minor: 6, ..VERSION });
    assert_eq!(scenario.migrate(follower, other), "migration prevented");
    assert_eq!(scenario.migrate(follower, FINISH), "migration done");
    assert_eq!(scenario.migrate(follower, FINISH), "migration done");
    assert_eq!((scenario.count("cluster reopened"), scenario.count("cluster closed")), (1, 1));
}

#[test]
fn one_apply_batch_can_reopen_a_cluster_and_finish_the_migration() {
    let mut scenario = Scenario::etcdd_only(ConsensusKind::Raft);
    let leader = scenario.leader();
    let running = scenario.0.members[&NodeId(leader)].running.as_ref().expect("the leader runs");
    let members = running.store.published().members.clone();
    // The sync of the first command delays the others, so that they are applied together.
    for command in [
        put("key", "value"),
        ClusterTransition::Reopen(VERSION).command(&members),
        ClusterTransition::Finish.command(&members),
    ] {
        scenario.expect_ok(|world| world.propose(NodeId(leader), command, None));
    }
    scenario.wait_for_next("cluster closed");
    assert_eq!(scenario.count("cluster reopened"), 0, "no member has published the open state");
    scenario.wait_until("the level is the newest again", is_etcdd_only);
}

#[test]
fn only_one_migration_request_runs_at_a_time() {
    let mut scenario = Scenario::etcdd_only(ConsensusKind::Raft);
    scenario.expect_ok(|world| world.migrate(NodeId(1), REOPEN));
    assert_eq!(scenario.migrate(1, REOPEN), "migration refused");
    scenario.wait_for_next("migration done");
}

#[test]
fn an_unknown_version_or_an_unresponsive_member_prevents_reopening() {
    let mut scenario = Scenario::etcdd_only(ConsensusKind::Raft);
    let leader = scenario.leader();
    let unknown = ClusterTransition::Reopen(Version { minor: 3, ..VERSION });
    assert_eq!(scenario.migrate(leader, unknown), "migration prevented");
    scenario.crash(leader % 3 + 1);
    assert_eq!(scenario.migrate(leader, REOPEN), "migration prevented");
    assert_eq!(scenario.count("cluster reopened"), 0);
}

#[test]
fn a_member_that_runs_etcd_prevents_finishing_the_migration() {
    let (mut scenario, follower) = Scenario::mixed_cluster(ConsensusKind::Raft);
    let leader = scenario.leader();
    scenario.0.member(NodeId(follower)).acts_as_etcd = true;
    assert_eq!(scenario.migrate(leader, FINISH), "migration prevented");
    assert!(is_mixed(&scenario.0));
    scenario.0.member(NodeId(follower)).acts_as_etcd = false;
    assert_eq!(scenario.migrate(leader, FINISH), "migration done");
}

/// The log still has all entries, so the only reason for a snapshot is the log floor: entries up to
/// the migration must not be replicated.
#[test]
fn a_new_member_gets_a_snapshot_instead_of_entries_below_the_log_floor() {
    for consensus in [ConsensusKind::Raft, ConsensusKind::Raftrs] {
        let (mut scenario, _) = Scenario::mixed_cluster(consensus);
        scenario.put("key", "value");
        scenario.run_for(Duration::from_secs(1));
        (1..=3).for_each(|id| scenario.crash(id));
        (1..=3).for_each(|id| scenario.restart(id));
        scenario.put("key", "other");
        let leader = NodeId(scenario.leader());
        let id = NodeId(4);
        let snapshots = scenario.count("snapshot installed");
        scenario.0.create_member(id);
        scenario.restart(id.0);
        assert_eq!(scenario.count("joiner seeded"), 1);
        scenario
            .expect_ok(|world| world.propose_change(leader, &MemberChange::Add(member_record(id))));
        scenario.wait_for_catch_up(id.0);
        assert!(scenario.count("snapshot installed") > snapshots);
        assert_eq!(scenario.migrate(id.0, FINISH), "migration done");
        scenario.wait_until("the level is the newest", is_etcdd_only);
    }
}

#[test]
fn a_transition_survives_a_power_failure_of_all_members() {
    let mut scenario = Scenario::etcdd_only(ConsensusKind::Raft);
    let transitions: [(_, _, Condition); 2] =
        [(REOPEN, "cluster reopened", is_mixed), (FINISH, "cluster closed", is_etcdd_only)];
    for (transition, applied, is_reached) in transitions {
        let leader = NodeId(scenario.leader());
        scenario.expect_ok(|world| world.migrate(leader, transition));
        scenario.wait_for_next(applied);
        (1..=3).for_each(|id| scenario.crash(id));
        (1..=3).for_each(|id| scenario.restart(id));
        scenario.put("key", applied);
        scenario.wait_until("all members have applied the transition", is_reached);
    }
}

#[test]
fn wrong_data_on_an_etcd_member_raises_an_alarm_but_is_not_repaired() {
    let (mut scenario, follower) = Scenario::mixed_cluster(ConsensusKind::Raft);
    scenario.0.member(NodeId(follower)).acts_as_etcd = true;
    scenario.put("key", "value");
    scenario.run_for(Duration::from_secs(3));
    assert!(scenario.count("keyspace hashed like etcd") > 0);
    scenario.diverge(follower, Some(Distortion::WrongValue));
    scenario.wait_for_alarm(follower);
    scenario.run_for(Duration::from_secs(3));
    assert_eq!((scenario.count("repair succeeded"), scenario.count("repair failed")), (0, 0));
    scenario.expect_ok(|world| world.request_repair(NodeId(1), NodeId(follower)));
    scenario.wait_for_next("repair failed");
}

#[test]
fn a_minority_that_differs_from_etcd_leaves_service_without_an_alarm() {
    let mut scenario =
        Scenario::with_parameters(Parameters { upkeep: without_checks(), ..with_upkeep(3) });
    scenario.wait_until("the level is the newest", is_etcdd_only);
    assert_eq!(scenario.migrate(1, REOPEN), "migration done");
    let diverged = scenario.leader() % 3 + 1;
    (1..=3).for_each(|id| scenario.0.member(NodeId(id)).acts_as_etcd = id != diverged);
    scenario.diverge(diverged, Some(Distortion::WrongValue));
    scenario.run_for(Duration::from_secs(9));
    scenario.wait_until("it is out of service", |world| world.is_out_of_service(NodeId(diverged)));
    scenario.put("key", "later");
    assert_eq!(scenario.count("alarm raised"), 0);
}

/// The only serving member is down while the others commit a membership change. So it cannot win
/// the next election, and they can win it only if they have applied that change.
#[test]
fn out_of_service_members_keep_the_quorum_and_transfer_leadership() {
    for consensus in [ConsensusKind::Raft, ConsensusKind::Raftrs] {
        let (mut scenario, _) = Scenario::mixed_cluster(consensus);
        let serving = scenario.leader();
        let others = [serving % 3 + 1, (serving + 1) % 3 + 1];
        for id in others {
            scenario.expect_ok(|world| world.leave_service(NodeId(id)));
            scenario
                .wait_until("it is out of service", |world| world.is_out_of_service(NodeId(id)));
        }
        scenario.put("key", "value");
        scenario.run_for(Duration::from_secs(1));
        scenario.crash(serving);
        scenario.wait_until("another member leads", |world| {
            super::leader(world).is_some_and(|id| id.0 != serving)
        });
        let leader = NodeId(scenario.leader());
        let id = NodeId(serving);
        let change = MemberChange::Update { id, peer_urls: member_record(id).peer_urls };
        scenario.expect_ok(|world| world.propose_change(leader, &change));
        scenario.run_for(Duration::from_secs(1));
        others.into_iter().for_each(|id| scenario.crash(id));
        (1..=3).for_each(|id| scenario.restart(id));
        scenario
            .wait_until("the member that serves leads", |world| super::leader(world) == Some(id));
        scenario.put("key", "other");
        assert!(others.iter().all(|id| scenario.0.is_out_of_service(NodeId(*id))));
    }
}

/// Returns upkeep settings without the leader's periodic checks, which is the default.
fn without_checks() -> Option<UpkeepParameters> {
    with_upkeep(3).upkeep.map(|upkeep| UpkeepParameters { checks: Checks::default(), ..upkeep })
}
