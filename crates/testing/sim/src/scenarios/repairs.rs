//! Scenarios for members whose data is wrong, lost or outdated, and for their repair with a copy
//! from a peer.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::DeleteRangeRequest;
use state::{Command, MemberChange};
use units::NodeId;

use super::{Scenario, put, with_upkeep};
use crate::checks::upkeep::StateMatch;
use crate::fault_kinds::FaultKind;
use crate::member::distortion::Distortion;
use crate::member::member_record;
use crate::parameters::{Parameters, UpkeepParameters};
use crate::world::World;

impl Scenario {
    /// Makes a member's data diverge. It sends every kind of command that some distortion needs in
    /// order to take effect.
    #[track_caller]
    pub(super) fn diverge(&mut self, id: u64, by: Option<Distortion>) {
        self.put("a", "first");
        self.put("b", "second");
        self.wait_for_catch_up(id);
        assert!(self.expect_ok(|world| world.diverge(NodeId(id), by)));
        self.put("c", "third");
        self.delete("missing");
        self.compact(2);
        self.wait_for_catch_up(id);
        assert_eq!(self.0.diverged_member(), Some(NodeId(id)), "{by:?}");
    }

    /// Starts a cluster, and also returns a follower that has caught up.
    fn with_follower(parameters: Parameters) -> (Self, u64) {
        let mut scenario = Self::with_parameters(parameters);
        let follower = scenario.leader() % 3 + 1;
        scenario.put("a", "old");
        scenario.wait_for_catch_up(follower);
        (scenario, follower)
    }

    #[track_caller]
    pub(super) fn wait_for_alarm(&mut self, id: u64) {
        self.wait_until("the alarm names the member", |world| {
            world.checks.model.corrupt.iter().eq([&id])
        });
    }

    #[track_caller]
    fn wait_for_no_alarm(&mut self) {
        self.wait_until("the alarm is cleared", |world| world.checks.model.corrupt.is_empty());
    }
}

/// Returns the parameters for three members without periodic corruption checks.
fn without_corruption_checks() -> Parameters {
    let mut parameters = with_upkeep(3);
    let checks = &mut parameters.upkeep.as_mut().expect("members run their upkeep").checks;
    checks.keyspace = None;
    checks.compactions = None;
    parameters
}

#[test]
fn wrong_data_on_a_follower_is_detected_and_repaired() {
    for by in Distortion::ALL.map(Some).into_iter().chain([None]) {
        let (mut scenario, follower) = Scenario::with_follower(with_upkeep(3));
        scenario.diverge(follower, by);
        scenario.wait_for_alarm(follower);
        scenario.wait_for_no_alarm();
        assert_eq!(scenario.count("running member repaired"), 1, "{by:?}");
        assert_eq!(scenario.0.diverged_member(), None, "{by:?}");
    }
}

#[test]
fn a_leader_with_wrong_data_reports_itself_and_transfers_leadership() {
    let mut scenario = Scenario::with_parameters(with_upkeep(3));
    let leader = scenario.leader();
    scenario.diverge(leader, Some(Distortion::WrongValue));
    scenario.wait_for_alarm(leader);
    scenario.wait_for_no_alarm();
    assert_ne!(scenario.leader(), leader);
    assert_eq!(scenario.0.diverged_member(), None);
}

#[test]
fn a_repair_without_a_majority_changes_nothing() {
    let mut parameters = with_upkeep(3);
    parameters.upkeep = parameters.upkeep.map(|it| UpkeepParameters { auto_repair: false, ..it });
    let (mut scenario, follower) = Scenario::with_follower(parameters);
    scenario.diverge(follower, Some(Distortion::LostWrite));
    scenario.wait_for_alarm(follower);
    let other = follower % 3 + 1;
    scenario.crash(other);
    scenario.wait_for_next("repair failed");
    assert_eq!(scenario.0.diverged_member(), Some(NodeId(follower)));
    scenario.restart(other);
    scenario.wait_for_next("running member repaired");
    scenario.wait_for_no_alarm();
}

#[test]
fn a_damaged_copy_is_not_installed() {
    let (mut scenario, follower) = Scenario::with_follower(with_upkeep(3));
    scenario.diverge(follower, Some(Distortion::WrongValue));
    scenario.0.repair_faults.corrupts_copy = true;
    scenario.wait_for_next("repair failed");
    assert_eq!((scenario.count("copy stored"), scenario.count("running member repaired")), (1, 0));
    scenario.wait_for_next("running member repaired");
}

/// Each iteration cuts the power at a later step of the repair, on the repaired member or on a
/// voter that helps it.
#[test]
fn a_crash_at_any_step_of_a_repair_does_no_harm() {
    for is_running in [true, false] {
        let mut crashes = 0;
        for tasks in 0..20 {
            let (mut scenario, follower) = Scenario::with_follower(with_upkeep(3));
            scenario.0.repair_faults.crash_after_tasks = Some(tasks);
            if is_running {
                scenario.diverge(follower, Some(Distortion::LostWrite));
            } else {
                scenario.expect_ok(|world| world.wipe_directory(NodeId(follower)));
                scenario.restart(follower);
            }
            scenario.run_for(Duration::from_secs(3));
            crashes += u64::from(scenario.0.members.values().any(|member| !member.is_up()));
            scenario.finish_without_faults();
        }
        assert!(crashes >= 12, "only {crashes} repairs were interrupted");
    }
}

#[test]
fn a_member_without_an_engine_or_a_directory_fetches_a_copy() {
    for kind in [FaultKind::LoseEngine, FaultKind::LoseDirectory] {
        let (mut scenario, follower) = Scenario::with_follower(with_upkeep(3));
        assert!(scenario.expect_ok(|world| world.inject_data_fault(kind, NodeId(follower))));
        scenario.put("b", "written meanwhile");
        scenario.restart(follower);
        scenario.wait_for_next("member repaired at a start");
        scenario.put("c", "written afterwards");
        scenario.wait_for_catch_up(follower);
    }
}

#[test]
fn a_member_on_an_old_copy_stops_and_is_repaired() {
    let (mut scenario, follower) = Scenario::with_follower(with_upkeep(3));
    scenario.expect_ok(World::back_up_all);
    scenario.put("a", "acknowledged, but not in the copy");
    scenario.wait_for_catch_up(follower);
    assert!(scenario.expect_ok(|world| world.start_on_old_copy(NodeId(follower))));
    scenario.wait_for_next("old copy noticed");
    scenario.restart(follower);
    scenario.wait_for_next("member repaired at a start");
    scenario.wait_for_catch_up(follower);
}

#[test]
fn a_learner_with_wrong_data_is_promoted_only_after_its_repair() {
    let mut scenario = Scenario::with_parameters(without_corruption_checks());
    let leader = NodeId(scenario.leader());
    let id = NodeId(4);
    let add = MemberChange::Add(state::Member { is_learner: true, ..member_record(id) });
    scenario.0.create_member(id);
    scenario.restart(id.0);
    scenario.expect_ok(|world| world.propose_change(leader, &add));
    scenario.diverge(id.0, Some(Distortion::WrongValue));
    scenario.wait_for_alarm(id.0);
    scenario.wait_for_next("learner promoted");
    assert_eq!(scenario.count("running member repaired"), 1);
}

/// A member with wrong data can have a higher revision than the snapshot that replaces this data.
/// Its watch hub must continue with the lower one.
#[test]
fn a_snapshot_can_lower_the_revision_of_a_member_with_wrong_data() {
    let (mut scenario, follower) =
        Scenario::with_follower(Parameters { kept_entries: 0, ..without_corruption_checks() });
    scenario.diverge(follower, Some(Distortion::ExtraKey));
    scenario.isolate(follower);
    for _ in 0..30 {
        scenario.delete("missing");
        scenario.run_for(Duration::from_millis(20));
    }
    scenario.heal_network();
    scenario.wait_for_next("snapshot installed");
    scenario.wait_for_next("suspect cleared");
}

/// A member whose revision is ahead accepts a compaction that the others refuse. It then cannot
/// hash the leader's revision, and must reveal the difference at a later one.
#[test]
fn a_member_that_has_compacted_beyond_the_leader_raises_an_alarm() {
    let (mut scenario, follower) = Scenario::with_follower(with_upkeep(3));
    scenario.diverge(follower, Some(Distortion::ExtraKey));
    scenario.compact(scenario.0.checks.model.keyspace.revisions().newest + 1);
    assert_eq!(scenario.count("alarm raised"), 0, "no check has run yet");
    scenario.wait_for_alarm(follower);
}

/// One command deletes all keys, including the wrong ones, and its revision is compacted. Only the
/// tombstones of that revision still differ. No hash covers them, but they count toward the size,
/// so the simulator must still treat the member as a suspect.
#[test]
fn different_tombstones_at_the_compacted_revision_count_as_divergence() {
    let (mut scenario, follower) = Scenario::with_follower(without_corruption_checks());
    scenario.put("b", "old");
    scenario.wait_for_catch_up(follower);
    assert!(
        scenario.expect_ok(|world| world.diverge(NodeId(follower), Some(Distortion::ExtraKey)))
    );
    scenario.delete("b");
    let key = Bytes::from_static(b"a");
    let range_end = Bytes::from_static(b"z");
    let delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv: false });
    scenario.execute(Command { delete_range, ..Command::default() });
    scenario.compact(scenario.0.checks.model.keyspace.revisions().newest);
    scenario.run_for(Duration::from_secs(2));

    let world = &mut scenario.0;
    let running = world.members[&NodeId(follower)].running.as_ref().expect("the follower runs");
    let state = running.store.published();
    assert_eq!(world.upkeep_checks.compare(&world.checks, &state), StateMatch::HistoryDiffers);
    assert_eq!(scenario.count("suspect cleared"), 0);
}

/// The leader loses a write, and a follower has a wrong value in the version that this write
/// supersedes. The follower's newest hash leaves that version out, but the checks compare at the
/// leader's revision. Two of four voters are no majority, so the alarm must stay.
#[test]
fn an_alarm_stays_if_half_of_the_voters_differ_at_the_leaders_revision() {
    let mut scenario = Scenario::with_parameters(with_upkeep(4));
    let leader = scenario.leader();
    let follower = leader % 4 + 1;
    let intact = (leader + 1) % 4 + 1;
    scenario.put("a", "old");
    scenario.compact(2);
    scenario.run_for(Duration::from_secs(2));
    // Both faults happen between two checks.
    scenario.wait_for_next("keyspace hashed for a check");
    scenario.run_for(Duration::from_millis(200));
    assert!(scenario.expect_ok(|world| world.diverge(NodeId(follower), None)));
    assert!(scenario.expect_ok(|world| world.diverge(NodeId(leader), Some(Distortion::LostWrite))));
    scenario.send(intact, put("a", "new"));
    scenario.wait_for_alarm(0);
    scenario.run_for(Duration::from_secs(5));

    let world = &mut scenario.0;
    let running = world.members[&NodeId(follower)].running.as_ref().expect("the follower runs");
    let state = running.store.published();
    assert_eq!(world.upkeep_checks.compare(&world.checks, &state), StateMatch::HistoryDiffers);
    assert!(world.checks.model.corrupt.iter().eq([&0]), "the alarm has changed");
    assert_eq!(world.pending_upkeep(), None);
}
