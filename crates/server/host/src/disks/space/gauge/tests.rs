//! Tests the space level thresholds, their hysteresis, and the handling of the reserve file.

use home::SpaceDemand;

use super::ReserveAction::{Create, Nothing, Remove};
use super::SpaceLevel::{Ample, Full, Low};
use super::*;

const GIB: u64 = 1 << 30;
const MIB: u64 = 1 << 20;

/// The limits of a large, busy member: low at 512 MiB, with a reserve of 64 MiB.
fn busy_member_limits() -> SpaceLimits {
    SpaceLimits::new(100 * GIB, SpaceDemand { data_bytes: GIB, recent_bytes: GIB })
}

/// Returns the levels that a newly started member computes for a series of free byte counts.
fn levels(reserved: u64, free: &[u64]) -> Vec<SpaceLevel> {
    let next = |level: &mut SpaceLevel, free: &u64| {
        *level = level.next(busy_member_limits(), *free, reserved);
        Some(*level)
    };
    free.iter().scan(Ample, next).collect()
}

#[test]
fn space_becomes_low_at_one_threshold_and_ample_at_a_higher_one() {
    let actual = levels(64 * MIB, &[512 * MIB, 512 * MIB - 1, 512 * MIB, 640 * MIB - 1, 640 * MIB]);
    assert_eq!(actual, [Ample, Low, Low, Low, Ample]);
}

#[test]
fn space_is_never_ample_without_a_reserve() {
    let actual = levels(0, &[GIB, 64 * MIB, 64 * MIB - 1, 0, 128 * MIB - 1, 128 * MIB, GIB]);
    assert_eq!(actual, [Low, Low, Full, Full, Full, Low, Low]);
}

#[test]
fn the_reserve_is_removed_when_nearly_full_and_created_when_affordable() {
    for (free, reserved, action) in [
        (64 * MIB, 64 * MIB, Nothing),
        (64 * MIB - 1, 64 * MIB, Remove),
        (0, 0, Nothing),
        (576 * MIB - 1, 0, Nothing),
        (576 * MIB, 0, Create),
        (576 * MIB, 64 * MIB, Nothing),
        (560 * MIB - 1, 16 * MIB, Nothing),
        (560 * MIB, 16 * MIB, Create),
    ] {
        assert_eq!(
            ReserveAction::choose(busy_member_limits(), free, reserved),
            action,
            "{free}, {reserved}"
        );
    }
}

#[test]
fn a_reserve_that_is_too_large_shrinks_when_its_space_is_needed() {
    let small = SpaceLimits::new(100 * GIB, SpaceDemand::default());
    let action = |free| ReserveAction::choose(small, free, 64 * MIB);
    assert_eq!([GIB, 30 * MIB, 0].map(action), [Nothing, Create, Remove]);
}

/// Other processes fill the disk and empty it again, and the member checks it at each step.
#[test]
fn reserve_and_level_are_consistent_for_any_free_space() {
    for (total, data) in [(400 * MIB, 0), (400 * MIB, GIB), (2 * GIB, 0), (100 * GIB, GIB)] {
        let limits = SpaceLimits::new(total, SpaceDemand::idle(data));
        let mut level = Ample;
        let mut reserved = 0;
        let steps = 1000;
        for step in (0..=steps).rev().chain(0..=steps) {
            let unused = (total / steps * step).max(reserved);
            match ReserveAction::choose(limits, unused - reserved, reserved) {
                Remove => reserved = 0,
                Create => reserved = limits.reserve,
                Nothing => {}
            }
            let free = unused - reserved;
            assert_eq!(
                ReserveAction::choose(limits, free, reserved),
                Nothing,
                "one step is enough"
            );
            level = level.next(limits, free, reserved);
            match level {
                Ample => assert!(reserved > 0 && free >= limits.low, "{free}"),
                Low => assert!(free >= limits.full, "{free}"),
                Full => assert!(reserved == 0 && free < 2 * limits.full, "{free}"),
            }
        }
        assert_eq!((level, reserved), (Ample, limits.reserve), "the disk is empty again");
    }
}
