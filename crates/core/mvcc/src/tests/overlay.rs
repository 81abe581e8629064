//! An overlay reads like the engine after its batch is written, and folded keys like plain ones.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Backend, Batch, Direction, MemBackend, MemDisk, Projection, Step, Table, View};

use super::model::Dice;
use crate::{Overlay, Unfolded};

const TABLE: Table = Table { id: 9, name: "test" };

#[test]
fn an_overlay_reads_as_the_view_after_its_batch() {
    for seed in 0..300 {
        let mut dice = Dice::new(seed);
        let backend = MemBackend::open(&MemDisk::new()).expect("the disk is new");
        let mut batch = Batch::new();
        for _ in 0..dice.roll(12) {
            batch.put(TABLE, dice.key(), b"theirs".to_vec());
        }
        backend.write(batch).expect("no faults");
        let (mut overlay, mut twin) = (Overlay::new(backend.view()), Overlay::new(backend.view()));
        for _ in 0..dice.roll(12) {
            let (key, deleted) = (dice.key(), dice.roll(3) == 0);
            for one in [&mut overlay, &mut twin] {
                if deleted {
                    one.delete(TABLE, key.clone());
                } else {
                    one.put(TABLE, key.clone(), b"mine".to_vec());
                }
            }
        }
        backend.write(twin.into_batch()).expect("no faults");
        compare(&overlay, &*backend.view(), &mut dice, seed);
    }
}

#[test]
fn folded_keys_read_like_plain_ones() {
    for seed in 0..100 {
        let mut dice = Dice::new(seed);
        let empty = MemBackend::open(&MemDisk::new()).expect("the disk is new").view();
        let (mut folded, mut plain) = (Overlay::new(empty.clone()), Overlay::new(empty));
        for _ in 0..dice.roll(120) {
            let key =
                [dice.key(), if dice.roll(2) == 0 { dice.key() } else { Vec::new() }].concat();
            if dice.roll(4) == 0 {
                folded.delete_folded(TABLE, &key);
                plain.delete(TABLE, key);
            } else {
                let value = b"value".repeat(usize::try_from(dice.roll(20)).expect("small"));
                folded.put_folded(TABLE, key.clone().into(), value.clone().into());
                plain.put(TABLE, key, value);
            }
        }
        compare(&Unfolded(&folded), &plain, &mut dice, seed);
    }
}

fn compare(one: &dyn View, other: &dyn View, dice: &mut Dice, seed: u64) {
    for _ in 0..20 {
        let bounds = (bound(dice), bound(dice));
        let direction =
            [Direction::Ascending, Direction::Descending][usize::from(dice.roll(2) == 0)];
        let projection = [Projection::Keys, Projection::Records][usize::from(dice.roll(2) == 0)];
        let walk = dice.roll(1 << 40);
        let look =
            |view: &dyn View| walked(view, &bounds, (direction, projection), Dice::new(walk));
        assert_eq!(look(one), look(other), "seed {seed}");
        let key = dice.key();
        assert_eq!(one.get(TABLE, &key), other.get(TABLE, &key));
    }
}

fn bound(dice: &mut Dice) -> Bound<Vec<u8>> {
    match dice.roll(3) {
        0 => Bound::Unbounded,
        1 => Bound::Included(dice.key()),
        _ => Bound::Excluded(dice.key()),
    }
}

/// The records that a visitor sees that randomly continues, seeks and stops.
fn walked(
    view: &dyn View,
    (start, end): &(Bound<Vec<u8>>, Bound<Vec<u8>>),
    (direction, projection): (Direction, Projection),
    mut dice: Dice,
) -> Vec<(Vec<u8>, String)> {
    let mut seen = Vec::new();
    let bounds = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
    view.scan(TABLE, bounds, direction, projection, &mut |key, value| {
        seen.push((key.to_vec(), String::from_utf8_lossy(value).into_owned()));
        match dice.roll(8) {
            0 => Step::Stop,
            1..3 => Step::Seek(dice.key()),
            _ => Step::Next,
        }
    })
    .expect("no faults");
    seen
}
