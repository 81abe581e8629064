//! Levels for free bytes, the reserve, and how a disk becomes ample again.

use super::*;

const GIB: u64 = 1 << 30;
const MIB: u64 = 1 << 20;

/// A disk that is large enough for all limits.
fn large(free: u64) -> DiskSpace {
    DiskSpace { free, total: 100 * GIB }
}

/// The levels for a series of free bytes, while the reserve exists or not.
fn levels(kept: bool, free: &[u64]) -> Vec<SpaceLevel> {
    let mut gauge = LevelTracker::default();
    free.iter().map(|free| gauge.update(large(*free), kept)).collect()
}

#[test]
fn room_gets_low_at_a_mark_and_ample_above_it() {
    use SpaceLevel::{Ample, Low};
    let seen = levels(true, &[GIB, 512 * MIB, 512 * MIB - 1, 512 * MIB, 640 * MIB - 1, 640 * MIB]);
    assert_eq!(seen, [Ample, Ample, Low, Low, Low, Ample]);
}

#[test]
fn without_a_reserve_it_is_never_ample() {
    use SpaceLevel::{Full, Low};
    let seen = levels(false, &[GIB, 64 * MIB, 64 * MIB - 1, 0, 128 * MIB - 1, 128 * MIB, GIB]);
    assert_eq!(seen, [Low, Low, Full, Full, Full, Low, Low]);
}

#[test]
fn the_reserve_is_given_back_when_nearly_full_and_made_when_that_leaves_it_ample() {
    assert_eq!(LevelTracker::reserve_action(large(64 * MIB), true), ReserveAction::Nothing);
    assert_eq!(LevelTracker::reserve_action(large(64 * MIB - 1), true), ReserveAction::Remove);
    assert_eq!(LevelTracker::reserve_action(large(0), false), ReserveAction::Nothing);
    assert_eq!(LevelTracker::reserve_action(large(704 * MIB - 1), false), ReserveAction::Nothing);
    assert_eq!(LevelTracker::reserve_action(large(704 * MIB), false), ReserveAction::Create);
    assert_eq!(LevelTracker::reserve_action(large(704 * MIB), true), ReserveAction::Nothing);
}

/// A disk that other programs fill up and empty again, with a check at each step.
#[test]
fn reserve_and_level_fit_any_free_space() {
    for total in [400 * MIB, 2 * GIB, 100 * GIB] {
        let (mut gauge, mut kept) = (LevelTracker::default(), false);
        let steps = 1000;
        let down = (0..=steps).rev();
        for step in down.chain(0..=steps) {
            let used_by_us = if kept { reserve(DiskSpace { free: 0, total }) } else { 0 };
            let free = (total / steps * step).saturating_sub(used_by_us);
            let mut room = DiskSpace { free, total };
            let reserve = reserve(room);
            match LevelTracker::reserve_action(room, kept) {
                ReserveAction::Remove => (kept, room.free) = (false, free + reserve),
                ReserveAction::Create => (kept, room.free) = (true, free - reserve),
                ReserveAction::Nothing => {}
            }
            assert_eq!(
                LevelTracker::reserve_action(room, kept),
                ReserveAction::Nothing,
                "one step is enough: {room:?}"
            );
            match gauge.update(room, kept) {
                SpaceLevel::Ample => {
                    assert!(kept && spare(room) + low(room) == room.free, "{room:?}")
                }
                SpaceLevel::Low => assert!(room.free >= full(room), "{room:?}"),
                SpaceLevel::Full => assert!(!kept && room.free < 2 * full(room), "{room:?}"),
            }
        }
        assert!(kept, "an empty disk has a reserve again");
        assert_eq!(gauge.level, SpaceLevel::Ample);
    }
}

#[test]
fn a_small_disk_can_have_ample_space() {
    let room = DiskSpace { free: 200 * MIB, total: 400 * MIB };
    assert_eq!(LevelTracker::reserve_action(room, false), ReserveAction::Create);
    let mut gauge = LevelTracker::default();
    assert_eq!(gauge.update(DiskSpace { free: 150 * MIB, ..room }, true), SpaceLevel::Ample);
    // Removing the reserve alone frees more than the limit of a full disk.
    assert!(reserve(room) >= 2 * full(room));
}
