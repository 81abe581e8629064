//! Scenarios about upgrades and downgrades.

use std::time::Duration;

use state::{CommonVersion, Level};
use units::NodeId;

use super::{Story, with_upkeep};
use crate::member::NEWEST;
use crate::world::World;

fn level(world: &World) -> Option<Level> {
    world.newest_state.as_ref().map(|state| state.level)
}

#[test]
fn the_level_rises_when_all_members_support_it_and_the_operator_asks() {
    let mut story = Story::begun(with_upkeep(3));
    story.crash(3);
    story.0.member(NodeId(3)).program = CommonVersion { level: Level(1), ..NEWEST };
    story.restart(3);
    story.until("the level is 1", |world| level(world) == Some(Level(1)));
    story.crash(3);
    story.passes(Duration::from_secs(10));
    story.sound(|world| world.finish_upgrade(NodeId(1)));
    story.until_next("upgrade prevented");
    assert_eq!(level(&story.0), Some(Level(1)), "a silent member may still have its old program");
    story.0.member(NodeId(3)).program = NEWEST;
    story.restart(3);
    story.passes(Duration::from_secs(10));
    assert_eq!(level(&story.0), Some(Level(1)), "each member can still go back");
    story.sound(|world| world.finish_upgrade(NodeId(1)));
    story.until_next("upgrade finished");
    assert_eq!(level(&story.0), Some(Level::NEWEST));
}

#[test]
fn a_downgrade_ends_when_the_last_member_has_the_former_version() {
    let mut story = Story::like(with_upkeep(3));
    story.until("the level is the newest", |world| level(world) == Some(Level::NEWEST));
    assert!(story.sound(|world| world.downgrade(NodeId(1))));
    story.until("the version is lowered", |world| world.awaits_downgrade(NodeId(1)));
    // The operator restarts the members that run, with the former version.
    story.crash(3);
    story.passes(Duration::from_secs(10));
    assert!(!story.0.awaits_downgrade(NodeId(1)) && !story.0.awaits_downgrade(NodeId(2)));
    assert_eq!(story.count("downgrade ended"), 0);
    story.restart(3);
    story.until_next("downgrade ended");
}
