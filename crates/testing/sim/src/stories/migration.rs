//! Scenarios about reopening a cluster for etcd, and closing it.

use std::time::Duration;

use state::open::{ClusterTransition, finish, reopen};
use state::{Level, MemberChange, Version};
use units::NodeId;
use upkeep::Checks;

use super::{Story, count, put, with_upkeep};
use crate::member::described;
use crate::member::distortion::Distortion;
use crate::parameters::{Parameters, UpkeepParameters};
use crate::part::ConsensusPart;
use crate::workload::setup;
use crate::world::World;

const VERSION: Version = Version { major: 3, minor: 5, patch: 0 };

const REOPEN: ClusterTransition = ClusterTransition::Reopen(VERSION);
const FINISH: ClusterTransition = ClusterTransition::Finish;

const OUTCOMES: [&str; 3] = ["migration done", "migration prevented", "migration refused"];

type Condition = fn(&World) -> bool;

/// Whether all members run, and have this level and this open version.
fn all_have(world: &World, level: Level, version: Option<Version>) -> bool {
    world.ids().iter().all(|id| {
        let state = world.members[id].running.as_ref().map(|it| it.machine.published());
        state.is_some_and(|state| (state.level, state.open_version()) == (level, version))
    })
}

fn is_open(world: &World) -> bool {
    all_have(world, Level::FIRST, Some(VERSION))
}

fn is_closed(world: &World) -> bool {
    all_have(world, Level::NEWEST, None)
}

impl Story {
    /// Starts three members, and waits until their level is the newest.
    fn closed(part: ConsensusPart) -> Self {
        let mut story = Self::like(Parameters { part, ..with_upkeep(3) });
        story.until("the level is the newest", is_closed);
        story
    }

    /// The same, and reopens the cluster. Also returns a follower.
    fn reopened(part: ConsensusPart) -> (Self, u64) {
        let mut story = Self::closed(part);
        let follower = story.leader() % 3 + 1;
        assert_eq!(story.migrates(follower, REOPEN), "migration done");
        assert!(is_open(&story.0), "the answer waits for all members");
        (story, follower)
    }

    /// Requests a transition, and returns its outcome.
    #[track_caller]
    fn migrates(&mut self, by: u64, transition: ClusterTransition) -> &'static str {
        let before = OUTCOMES.map(|outcome| (outcome, self.count(outcome)));
        let outcome = |world: &World| {
            before.into_iter().find(|(outcome, times)| count(world, outcome) > *times)
        };
        self.sound(|world| world.migrate(NodeId(by), transition));
        self.until("the operator has an answer", |world| outcome(world).is_some());
        outcome(&self.0).expect("the operator has an answer").0
    }
}

#[test]
fn a_reopened_cluster_stays_open_until_it_is_finished() {
    let (mut story, follower) = Story::reopened(ConsensusPart::Raft);
    story.command(setup().remove(0));
    assert_eq!(story.count("command above the level refused"), 0, "users need no level");
    story.passes(Duration::from_secs(10));
    assert!(is_open(&story.0));
    assert_eq!(story.migrates(follower, FINISH), "migration done");
    story.until("the level is the newest", is_closed);
}

#[test]
fn a_repeated_request_succeeds_without_an_entry() {
    let (mut story, follower) = Story::reopened(ConsensusPart::Raft);
    assert_eq!(story.migrates(follower, REOPEN), "migration done");
    let other = ClusterTransition::Reopen(Version { minor: 6, ..VERSION });
    assert_eq!(story.migrates(follower, other), "migration prevented");
    assert_eq!(story.migrates(follower, FINISH), "migration done");
    assert_eq!(story.migrates(follower, FINISH), "migration done");
    assert_eq!((story.count("cluster reopened"), story.count("cluster closed")), (1, 1));
}

#[test]
fn one_group_of_entries_can_reopen_and_close_a_cluster() {
    let mut story = Story::closed(ConsensusPart::Raft);
    let leader = story.leader();
    let running = story.0.members[&NodeId(leader)].running.as_ref().expect("the leader runs");
    let members = running.machine.published().members.clone();
    // The sync of the first command delays the others, so that they are applied together.
    for command in [put("key", "value"), reopen(&members, VERSION), finish(&members)] {
        story.sound(|world| world.propose(NodeId(leader), command, None));
    }
    story.until_next("cluster closed");
    assert_eq!(story.count("cluster reopened"), 0, "no member has published the open state");
    story.until("the level is the newest again", is_closed);
}

#[test]
fn only_one_request_runs_at_a_time() {
    let mut story = Story::closed(ConsensusPart::Raft);
    story.sound(|world| world.migrate(NodeId(1), REOPEN));
    assert_eq!(story.migrates(1, REOPEN), "migration refused");
    story.until_next("migration done");
}

#[test]
fn an_unknown_version_or_a_silent_member_prevents_reopening() {
    let mut story = Story::closed(ConsensusPart::Raft);
    let leader = story.leader();
    let unknown = ClusterTransition::Reopen(Version { minor: 3, ..VERSION });
    assert_eq!(story.migrates(leader, unknown), "migration prevented");
    story.crash(leader % 3 + 1);
    assert_eq!(story.migrates(leader, REOPEN), "migration prevented");
    assert_eq!(story.count("cluster reopened"), 0);
}

#[test]
fn a_member_that_runs_etcd_prevents_finishing() {
    let (mut story, follower) = Story::reopened(ConsensusPart::Raft);
    let leader = story.leader();
    story.0.member(NodeId(follower)).answers_like_etcd = true;
    assert_eq!(story.migrates(leader, FINISH), "migration prevented");
    assert!(is_open(&story.0));
    story.0.member(NodeId(follower)).answers_like_etcd = false;
    assert_eq!(story.migrates(leader, FINISH), "migration done");
}

/// The log still has all entries, so only the floor leads to a snapshot.
#[test]
fn a_joiner_gets_a_snapshot_instead_of_entries_below_the_floor() {
    for part in [ConsensusPart::Raft, ConsensusPart::Raftrs] {
        let (mut story, _) = Story::reopened(part);
        story.put("key", "value");
        story.passes(Duration::from_secs(1));
        (1..=3).for_each(|id| story.crash(id));
        (1..=3).for_each(|id| story.restart(id));
        story.put("key", "other");
        let (leader, id) = (NodeId(story.leader()), NodeId(4));
        let snapshots = story.count("snapshot installed");
        story.0.make(id);
        story.restart(id.0);
        assert_eq!(story.count("joiner seeded"), 1);
        story.sound(|world| world.propose_change(leader, &MemberChange::Add(described(id))));
        story.catches_up(id.0);
        assert!(story.count("snapshot installed") > snapshots);
        assert_eq!(story.migrates(id.0, FINISH), "migration done");
        story.until("the level is the newest", is_closed);
    }
}

#[test]
fn a_transition_survives_a_power_failure_of_all_members() {
    let mut story = Story::closed(ConsensusPart::Raft);
    let transitions: [(_, _, Condition); 2] =
        [(REOPEN, "cluster reopened", is_open), (FINISH, "cluster closed", is_closed)];
    for (transition, applied, is_reached) in transitions {
        let leader = NodeId(story.leader());
        story.sound(|world| world.migrate(leader, transition));
        story.until_next(applied);
        (1..=3).for_each(|id| story.crash(id));
        (1..=3).for_each(|id| story.restart(id));
        story.put("key", applied);
        story.until("all members have applied the transition", is_reached);
    }
}

#[test]
fn the_leader_finds_wrong_data_in_etcd_and_nothing_is_repaired() {
    let (mut story, follower) = Story::reopened(ConsensusPart::Raft);
    story.0.member(NodeId(follower)).answers_like_etcd = true;
    story.put("key", "value");
    story.passes(Duration::from_secs(3));
    assert!(story.count("keyspace hashed like etcd") > 0);
    story.diverges(follower, Some(Distortion::WrongValue));
    story.is_named(follower);
    story.passes(Duration::from_secs(3));
    assert_eq!((story.count("repair succeeded"), story.count("repair failed")), (0, 0));
    story.sound(|world| world.request_repair(NodeId(1), NodeId(follower)));
    story.until_next("repair failed");
}

#[test]
fn a_minority_that_differs_from_etcd_leaves_service_without_an_alarm() {
    let mut story = Story::like(Parameters { upkeep: without_checks(), ..with_upkeep(3) });
    story.until("the level is the newest", is_closed);
    assert_eq!(story.migrates(1, REOPEN), "migration done");
    let odd = story.leader() % 3 + 1;
    (1..=3).for_each(|id| story.0.member(NodeId(id)).answers_like_etcd = id != odd);
    story.diverges(odd, Some(Distortion::WrongValue));
    story.passes(Duration::from_secs(9));
    story.until("it is out of service", |world| world.is_out_of_service(NodeId(odd)));
    story.put("key", "later");
    assert_eq!(story.count("alarm raised"), 0);
}

/// The member that serves is down while the others commit a change of members. So it cannot win
/// the next election, and they can only if they have applied that change.
#[test]
fn two_members_out_of_service_keep_the_quorum_and_hand_over() {
    for part in [ConsensusPart::Raft, ConsensusPart::Raftrs] {
        let (mut story, _) = Story::reopened(part);
        let serving = story.leader();
        let others = [serving % 3 + 1, (serving + 1) % 3 + 1];
        for id in others {
            story.sound(|world| world.leave_service(NodeId(id)));
            story.until("it is out of service", |world| world.is_out_of_service(NodeId(id)));
        }
        story.put("key", "value");
        story.passes(Duration::from_secs(1));
        story.crash(serving);
        story.until("another member leads", |world| {
            super::leader(world).is_some_and(|id| id.0 != serving)
        });
        let (leader, id) = (NodeId(story.leader()), NodeId(serving));
        let change = MemberChange::Update { id, peer_urls: described(id).peer_urls };
        story.sound(|world| world.propose_change(leader, &change));
        story.passes(Duration::from_secs(1));
        others.into_iter().for_each(|id| story.crash(id));
        (1..=3).for_each(|id| story.restart(id));
        story.until("the member that serves leads", |world| super::leader(world) == Some(id));
        story.put("key", "other");
        assert!(others.iter().all(|id| story.0.is_out_of_service(NodeId(*id))));
    }
}

/// Upkeep without the leader's checks, as by default.
fn without_checks() -> Option<UpkeepParameters> {
    with_upkeep(3).upkeep.map(|upkeep| UpkeepParameters { checks: Checks::default(), ..upkeep })
}
