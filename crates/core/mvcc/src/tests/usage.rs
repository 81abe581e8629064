//! Tests the exact and the estimated size of a range.

use alloc::vec::Vec;

use units::Revision;

use super::world::{World, delete_numbered, numbered_interval, numbered_key};
use crate::usage::sample_ranks;
use crate::{Interval, Usage};

const KEY_BYTES: u64 = 2;

fn usage(world: &World, keys: &Interval, at: i64) -> Usage {
    world.key_view.reader().usage(keys, Revision(at)).expect("no faults")
}

#[test]
fn a_range_is_measured_exactly_up_to_a_thousand_keys() {
    let world = World::with_keys(1_100, |_| 10);
    for (keys, estimated) in [(0, false), (1, false), (1_000, false), (1_001, true)] {
        let measured = usage(&world, &numbered_interval(5..5 + keys), 2);
        let keys = keys as u64;
        assert_eq!(measured, Usage { keys, bytes: keys * (KEY_BYTES + 10), estimated });
    }
}

#[test]
fn an_estimate_is_close_for_periodic_and_for_growing_values() {
    // Each stratum has eight keys, so a fixed offset in it would always meet the same size.
    let sizes: [fn(usize) -> usize; 2] = [|index| index % 2 * 100, |index| index / 10];
    for value_bytes in sizes {
        let world = World::with_keys(2_048, value_bytes);
        let exact: u64 = (0..2_048).map(|index| KEY_BYTES + value_bytes(index) as u64).sum();
        let Usage { bytes, estimated, .. } = usage(&world, &Interval::all(), 2);
        assert!(estimated && bytes.abs_diff(exact) < exact / 8, "{bytes} instead of {exact}");
    }
}

#[test]
fn an_old_revision_is_measured_exactly_if_too_few_keys_are_left_to_sample() {
    for (keys_left, estimated) in [(127, false), (128, true)] {
        let mut world = World::with_keys(1_200, |_| 10);
        world.run(&[delete_numbered(keys_left..1_200)]);
        let expected = Usage { keys: 1_200, bytes: 1_200 * (KEY_BYTES + 10), estimated };
        assert_eq!(usage(&world, &Interval::all(), 2), expected);
    }
}

#[test]
fn the_sample_has_one_key_from_each_equal_part_of_the_range() {
    let world = World::with_keys(5_200, |_| 0);
    let ranks = Vec::from_iter(sample_ranks(5_120).map(|rank| rank as usize));
    assert!(ranks.iter().map(|rank| rank / 20).eq(0..256), "{ranks:?}");
    let sample = world.key_view.reader().sample(&numbered_interval(3..5_123), Revision(2));
    let expected = ranks.iter().map(|rank| numbered_key(3 + rank).into_bytes());
    assert_eq!(sample, Ok(expected.collect()));
}
