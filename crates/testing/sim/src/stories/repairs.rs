//! Scenarios about members whose data is wrong, lost or old.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::DeleteRangeRequest;
use state::{Command, MemberChange};
use units::NodeId;

use super::{Story, put, with_upkeep};
use crate::checks::upkeep::Likeness;
use crate::kinds::FaultKind;
use crate::member::described;
use crate::member::distortion::Distortion;
use crate::parameters::{Parameters, UpkeepParameters};
use crate::world::World;

impl Story {
    /// Makes a member's data wrong, with the commands that each distortion needs.
    #[track_caller]
    pub(super) fn diverges(&mut self, id: u64, by: Option<Distortion>) {
        self.put("a", "first");
        self.put("b", "second");
        self.catches_up(id);
        assert!(self.sound(|world| world.diverge(NodeId(id), by)));
        self.put("c", "third");
        self.delete("missing");
        self.compact(2);
        self.catches_up(id);
        assert_eq!(self.0.wrong_member(), Some(NodeId(id)), "{by:?}");
    }

    /// Starts three members, and returns one that does not lead.
    fn with_follower(parameters: Parameters) -> (Self, u64) {
        let mut story = Self::like(parameters);
        let follower = story.leader() % 3 + 1;
        story.put("a", "old");
        story.catches_up(follower);
        (story, follower)
    }

    #[track_caller]
    pub(super) fn is_named(&mut self, id: u64) {
        self.until("the alarm names the member", |world| {
            world.checks.model.corrupt.iter().eq([&id])
        });
    }

    #[track_caller]
    fn has_no_alarm(&mut self) {
        self.until("the alarm is cleared", |world| world.checks.model.corrupt.is_empty());
    }
}

/// Three members without regular checks of their keyspaces.
fn unchecked() -> Parameters {
    let mut parameters = with_upkeep(3);
    let checks = &mut parameters.upkeep.as_mut().expect("members run their upkeep").checks;
    (checks.keyspace, checks.compactions) = (None, None);
    parameters
}

#[test]
fn wrong_data_of_a_follower_is_found_and_repaired() {
    for by in Distortion::ALL.map(Some).into_iter().chain([None]) {
        let (mut story, follower) = Story::with_follower(with_upkeep(3));
        story.diverges(follower, by);
        story.is_named(follower);
        story.has_no_alarm();
        assert_eq!(story.count("running member repaired"), 1, "{by:?}");
        assert_eq!(story.0.wrong_member(), None, "{by:?}");
    }
}

#[test]
fn a_leader_with_wrong_data_reports_itself_and_transfers_leadership() {
    let mut story = Story::like(with_upkeep(3));
    let leader = story.leader();
    story.diverges(leader, Some(Distortion::WrongValue));
    story.is_named(leader);
    story.has_no_alarm();
    assert_ne!(story.leader(), leader);
    assert_eq!(story.0.wrong_member(), None);
}

#[test]
fn a_repair_without_a_majority_changes_nothing() {
    let mut parameters = with_upkeep(3);
    parameters.upkeep = parameters.upkeep.map(|it| UpkeepParameters { auto_repair: false, ..it });
    let (mut story, follower) = Story::with_follower(parameters);
    story.diverges(follower, Some(Distortion::LostWrite));
    story.is_named(follower);
    let other = follower % 3 + 1;
    story.crash(other);
    story.until_next("repair failed");
    assert_eq!(story.0.wrong_member(), Some(NodeId(follower)));
    story.restart(other);
    story.until_next("running member repaired");
    story.has_no_alarm();
}

#[test]
fn a_damaged_copy_is_not_installed() {
    let (mut story, follower) = Story::with_follower(with_upkeep(3));
    story.diverges(follower, Some(Distortion::WrongValue));
    story.0.ambush.rots_copy = true;
    story.until_next("repair failed");
    assert_eq!((story.count("copy stored"), story.count("running member repaired")), (1, 0));
    story.until_next("running member repaired");
}

/// The repaired member, or a voter that helps it, loses power at each step in turn.
#[test]
fn a_crash_at_any_step_of_a_repair_does_no_harm() {
    for is_running in [true, false] {
        let mut crashes = 0;
        for tasks in 0..20 {
            let (mut story, follower) = Story::with_follower(with_upkeep(3));
            story.0.ambush.tasks = Some(tasks);
            if is_running {
                story.diverges(follower, Some(Distortion::LostWrite));
            } else {
                story.sound(|world| world.lose_directory(NodeId(follower)));
                story.restart(follower);
            }
            story.passes(Duration::from_secs(3));
            crashes += u64::from(story.0.members.values().any(|member| !member.is_up()));
            story.heals();
        }
        assert!(crashes >= 12, "only {crashes} repairs were interrupted");
    }
}

#[test]
fn a_member_without_an_engine_or_a_directory_fetches_a_copy() {
    for kind in [FaultKind::LoseEngine, FaultKind::LoseDirectory] {
        let (mut story, follower) = Story::with_follower(with_upkeep(3));
        assert!(story.sound(|world| world.impair(kind, NodeId(follower))));
        story.put("b", "written meanwhile");
        story.restart(follower);
        story.until_next("member repaired at a start");
        story.put("c", "written afterwards");
        story.catches_up(follower);
    }
}

#[test]
fn a_member_on_an_old_copy_stops_and_is_repaired() {
    let (mut story, follower) = Story::with_follower(with_upkeep(3));
    story.sound(World::back_up_all);
    story.put("a", "acknowledged, but not in the copy");
    story.catches_up(follower);
    assert!(story.sound(|world| world.start_on_old_copy(NodeId(follower))));
    story.until_next("old copy noticed");
    story.restart(follower);
    story.until_next("member repaired at a start");
    story.catches_up(follower);
}

#[test]
fn a_learner_with_wrong_data_is_promoted_only_after_its_repair() {
    let mut story = Story::like(unchecked());
    let (leader, id) = (NodeId(story.leader()), NodeId(4));
    let add = MemberChange::Add(state::Member { is_learner: true, ..described(id) });
    story.0.make(id);
    story.restart(id.0);
    story.sound(|world| world.propose_change(leader, &add));
    story.diverges(id.0, Some(Distortion::WrongValue));
    story.is_named(id.0);
    story.until_next("learner promoted");
    assert_eq!(story.count("running member repaired"), 1);
}

/// A member with wrong data can have a higher revision than the snapshot that replaces this data.
/// Its watch hub must continue with the lower one.
#[test]
fn a_snapshot_can_lower_the_revision_of_a_member_with_wrong_data() {
    let (mut story, follower) = Story::with_follower(Parameters { kept_entries: 0, ..unchecked() });
    story.diverges(follower, Some(Distortion::ExtraKey));
    story.cut_off(follower);
    for _ in 0..30 {
        story.delete("missing");
        story.passes(Duration::from_millis(20));
    }
    story.mend();
    story.until_next("snapshot installed");
    story.until_next("suspect cleared");
}

/// A member whose revision is ahead accepts a compaction that the others refuse. It cannot hash the
/// leader's revision then, and must show the difference with a later one.
#[test]
fn a_member_that_has_compacted_beyond_the_leader_is_found() {
    let (mut story, follower) = Story::with_follower(with_upkeep(3));
    story.diverges(follower, Some(Distortion::ExtraKey));
    story.compact(story.0.checks.model.keyspace.at().newest + 1);
    assert_eq!(story.count("alarm raised"), 0, "no check has run yet");
    story.is_named(follower);
}

/// One command deletes all keys, the wrong ones too, and its revision is compacted. Only the
/// tombstones of that revision still differ. No hash covers them, but they count for the size.
#[test]
fn a_member_with_other_tombstones_at_the_compacted_revision_stays_a_suspect() {
    let (mut story, follower) = Story::with_follower(unchecked());
    story.put("b", "old");
    story.catches_up(follower);
    assert!(story.sound(|world| world.diverge(NodeId(follower), Some(Distortion::ExtraKey))));
    story.delete("b");
    let (key, range_end) = (Bytes::from_static(b"a"), Bytes::from_static(b"z"));
    let delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv: false });
    story.command(Command { delete_range, ..Command::default() });
    story.compact(story.0.checks.model.keyspace.at().newest);
    story.passes(Duration::from_secs(2));

    let world = &mut story.0;
    let running = world.members[&NodeId(follower)].running.as_ref().expect("the follower runs");
    let state = running.machine.published();
    assert_eq!(world.upkeep_checks.likeness(&world.checks, &state), Likeness::OtherHistory);
    assert_eq!(story.count("suspect cleared"), 0);
}

/// The leader loses a write, and a follower has a wrong value in the version that this write
/// supersedes. The follower's newest hash leaves that version out, but the checks compare at the
/// leader's revision. Two of four voters are no majority, so the alarm must stay.
#[test]
fn an_alarm_stays_if_half_of_the_voters_differ_at_the_revision_of_the_leader() {
    let mut story = Story::like(with_upkeep(4));
    let leader = story.leader();
    let (follower, intact) = (leader % 4 + 1, (leader + 1) % 4 + 1);
    story.put("a", "old");
    story.compact(2);
    story.passes(Duration::from_secs(2));
    // Both faults happen in the pause between two checks.
    story.until_next("keyspace hashed for a check");
    story.passes(Duration::from_millis(200));
    assert!(story.sound(|world| world.diverge(NodeId(follower), None)));
    assert!(story.sound(|world| world.diverge(NodeId(leader), Some(Distortion::LostWrite))));
    story.asks(intact, put("a", "new"));
    story.is_named(0);
    story.passes(Duration::from_secs(5));

    let world = &mut story.0;
    let running = world.members[&NodeId(follower)].running.as_ref().expect("the follower runs");
    let state = running.machine.published();
    assert_eq!(world.upkeep_checks.likeness(&world.checks, &state), Likeness::OtherHistory);
    assert!(world.checks.model.corrupt.iter().eq([&0]), "the alarm has changed");
    assert_eq!(world.upkeep_left(), None);
}
