//! Tests of when a cluster adopts, keeps and drops its timeline. The timeline `c,b@1` is a fork of
//! `b` at revision 1. Level 11 is the first with timelines.

use alloc::string::ToString;

use units::NodeId;

use super::world::{VERSION, World};
use crate::{CommonVersion, Level, with_timeline};

fn propose(world: &mut World, level: u16, timeline: &str) {
    let command = CommonVersion { version: VERSION, level: Level(level) }.command();
    world.run(with_timeline(command, &timeline.parse().unwrap())).unwrap();
}

#[test]
fn a_timeline_is_dropped_only_below_its_level_and_replaced_only_by_a_fork() {
    let mut world = World::new();
    for (level, proposed, expected) in [
        (10, "a", "a"),
        (10, "b", "a"),
        (10, "", ""),
        (11, "b", "b"),
        (10, "", "b"),
        (11, "c,a@1", "b"),
        (11, "c,b@1", "c,b@1"),
    ] {
        propose(&mut world, level, proposed);
        world = world.restart(usize::MAX);
        assert_eq!(world.published().timeline().to_string().replace('0', ""), expected);
    }
}

#[test]
fn a_provisional_timeline_is_not_enforced_by_a_member_that_is_added_later() {
    let mut world = World::new();
    for (level, is_enforced) in [(10, false), (11, true)] {
        propose(&mut world, level, "a");
        assert_eq!(world.published().enforced_timeline(NodeId(99)).is_some(), is_enforced);
    }
}
