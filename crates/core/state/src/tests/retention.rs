//! Tests of automatic compaction, with a simulated clock.

use alloc::vec::Vec;
use core::time::Duration;

use units::Time;

use super::world::{CONFIG, World};
use crate::{Config, Retention};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a leader that has just started.
fn leader(retention: Retention) -> World {
    let mut world = follower(retention);
    world.machine.promote(Time::ZERO);
    world
}

fn follower(retention: Retention) -> World {
    World::with(Config { retention: Some(retention), ..CONFIG })
}

/// Fires each deadline of the state machine up to `until` times `unit`, and after each one calls
/// `on_deadline` with the revision of the proposed compaction, if any. Returns the time of each
/// proposal, in multiples of `unit`, and its revision.
fn run(
    world: &mut World,
    (until, unit): (u32, Duration),
    on_deadline: fn(&mut World, Option<i64>),
) -> Vec<(u128, i64)> {
    let mut proposed = Vec::new();
    while let Some(now) = world.machine.deadline().filter(|at| at.0 <= unit * until) {
        world.now = now;
        let commands = world.machine.handle_timeout(now);
        let revision = commands.first().map(|command| {
            assert_eq!(commands.len(), 1, "there are no leases");
            command.compaction.as_ref().expect("there are no leases").revision
        });
        proposed.extend(revision.map(|to| (now.0.as_nanos() / unit.as_nanos(), to)));
        on_deadline(world, revision);
    }
    proposed
}

/// Applies the compaction.
fn compact_only(world: &mut World, compaction: Option<i64>) {
    if let Some(revision) = compaction {
        world.compact(revision).expect("the revision can be compacted");
    }
}

/// Applies the compaction, and writes a key. So the newest revision is 1 at the first deadline, 2
/// at the second, and so on.
fn compact_and_write(world: &mut World, compaction: Option<i64>) {
    compact_only(world, compaction);
    world.put("key", "value");
}

/// Drops the proposed compaction, and writes a key.
fn drop_and_write(world: &mut World, _: Option<i64>) {
    world.put("key", "value");
}

#[test]
fn the_leader_compacts_to_the_revision_from_one_period_ago() {
    let mut world = leader(Retention::Period(10 * SECOND));
    let proposed = run(&mut world, (40, SECOND), compact_and_write);
    assert_eq!(proposed, [(10, 1), (20, 10), (30, 20), (40, 30)]);
}

#[test]
fn long_periods_are_compacted_every_hour() {
    let mut world = leader(Retention::Period(3 * HOUR));
    // The revision is sampled every six minutes.
    let proposed = run(&mut world, (360, MINUTE), compact_and_write);
    assert_eq!(proposed, [(180, 1), (240, 10), (300, 20), (360, 30)]);
}

#[test]
fn very_short_periods_do_not_keep_the_machine_busy() {
    for period in [Duration::from_nanos(1), MILLISECOND] {
        let mut world = leader(Retention::Period(period));
        let proposed = run(&mut world, (30, MILLISECOND), compact_and_write);
        assert_eq!(proposed, [(10, 1), (20, 2), (30, 3)]);
    }
}

#[test]
fn revision_mode_retains_the_newest_revisions() {
    let mut world = leader(Retention::Revisions { kept: 3, every: 5 * MINUTE });
    let proposed = run(&mut world, (25, MINUTE), compact_and_write);
    assert_eq!(proposed, [(15, 1), (20, 2), (25, 3)]);
}

#[test]
fn nothing_is_compacted_twice() {
    for (retention, last) in [
        (Retention::Period(10 * SECOND), (50, 32)),
        (Retention::Revisions { kept: 2, every: SECOND }, (31, 30)),
    ] {
        let mut world = leader(retention);
        run(&mut world, (30, SECOND), compact_and_write);
        assert_eq!(world.revision(), 32);
        let proposed = run(&mut world, (90, SECOND), compact_only);
        assert_eq!(proposed.last(), Some(&last), "{retention:?}");
    }
}

#[test]
fn only_the_leader_compacts_and_a_new_leader_uses_its_earlier_samples() {
    let mut world = follower(Retention::Period(10 * SECOND));
    assert!(run(&mut world, (30, SECOND), compact_and_write).is_empty());
    world.machine.promote(world.now);
    assert_eq!(run(&mut world, (31, SECOND), compact_and_write), [(31, 21)]);
    world.machine.demote();
    assert!(run(&mut world, (60, SECOND), compact_and_write).is_empty());
}

#[test]
fn a_lost_compaction_is_proposed_again() {
    let mut world = leader(Retention::Period(10 * SECOND));
    let proposed = run(&mut world, (24, SECOND), drop_and_write);
    assert_eq!(proposed, [(10, 1), (17, 7), (24, 14)]);
    // The last proposal was only delayed, and is applied after all.
    world.compact(14).expect("the revision can be compacted");
    assert_eq!(run(&mut world, (34, SECOND), compact_and_write), [(34, 24)]);
}
