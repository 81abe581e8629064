//! Scenarios for rolling upgrades and downgrades. An upgrade ends by raising the command level,
//! which enables new replicated features.

use std::time::Duration;

use state::{CommonVersion, Level};
use units::NodeId;

use super::{Scenario, with_upkeep};
use crate::member::NEWEST;
use crate::world::World;

fn level(world: &World) -> Option<Level> {
    world.newest_state.as_ref().map(|state| state.level)
}

#[test]
fn the_command_level_rises_on_request_once_all_members_support_it() {
    let mut scenario = Scenario::start(with_upkeep(3));
    scenario.crash(3);
    scenario.0.member(NodeId(3)).release = CommonVersion { level: Level(1), ..NEWEST };
    scenario.restart(3);
    scenario.wait_until("the level is 1", |world| level(world) == Some(Level(1)));
    scenario.crash(3);
    scenario.run_for(Duration::from_secs(10));
    scenario.expect_ok(|world| world.finish_upgrade(NodeId(1)));
    scenario.wait_for_next("upgrade prevented");
    assert_eq!(
        level(&scenario.0),
        Some(Level(1)),
        "a silent member may still have its old program"
    );
    scenario.0.member(NodeId(3)).release = NEWEST;
    scenario.restart(3);
    scenario.run_for(Duration::from_secs(10));
    assert_eq!(level(&scenario.0), Some(Level(1)), "each member can still go back");
    scenario.expect_ok(|world| world.finish_upgrade(NodeId(1)));
    scenario.wait_for_next("upgrade finished");
    assert_eq!(level(&scenario.0), Some(Level::NEWEST));
}

#[test]
fn a_downgrade_ends_when_the_last_member_runs_the_older_version() {
    let mut scenario = Scenario::with_parameters(with_upkeep(3));
    scenario.wait_until("the level is the newest", |world| level(world) == Some(Level::NEWEST));
    assert!(scenario.expect_ok(|world| world.downgrade(NodeId(1))));
    scenario.wait_until("the version is lowered", |world| world.awaits_downgrade(NodeId(1)));
    // The operator restarts the running members with the older version.
    scenario.crash(3);
    scenario.run_for(Duration::from_secs(10));
    assert!(!scenario.0.awaits_downgrade(NodeId(1)) && !scenario.0.awaits_downgrade(NodeId(2)));
    assert_eq!(scenario.count("downgrade ended"), 0);
    scenario.restart(3);
    scenario.wait_for_next("downgrade ended");
}
