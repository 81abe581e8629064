//! Tests that an overlay reads like the engine after its batch is written, and that folded (partly
//! hashed) long keys read like plain keys.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Backend, Batch, Direction, MemBackend, MemDisk, Projection, Step, Table, View};

use super::model::TestRng;
use crate::{Overlay, Unfolded};

const TABLE: Table = Table { id: 9, name: "test" };

#[test]
fn an_overlay_reads_like_the_engine_after_its_batch_is_written() {
    for seed in 0..300 {
        let mut rng = TestRng::new(seed);
        let backend = MemBackend::open(&MemDisk::new()).expect("the disk is new");
        let mut batch = Batch::new();
        for _ in 0..rng.below(12) {
            batch.put(TABLE, rng.key(), b"theirs".to_vec());
        }
        backend.write(batch).expect("no faults");
        let mut overlay = Overlay::new(backend.view());
        let mut duplicate = Overlay::new(backend.view());
        for _ in 0..rng.below(12) {
            let key = rng.key();
            let deleted = rng.below(3) == 0;
            for one in [&mut overlay, &mut duplicate] {
                if deleted {
                    one.delete(TABLE, key.clone());
                } else {
                    one.put(TABLE, key.clone(), b"mine".to_vec());
                }
            }
        }
        backend.write(duplicate.into_batch()).expect("no faults");
        assert_same_reads(&overlay, &*backend.view(), &mut rng, seed);
    }
}

#[test]
fn folded_keys_read_like_plain_ones() {
    for seed in 0..100 {
        let mut rng = TestRng::new(seed);
        let empty = MemBackend::open(&MemDisk::new()).expect("the disk is new").view();
        let mut folded = Overlay::new(empty.clone());
        let mut plain = Overlay::new(empty);
        for _ in 0..rng.below(120) {
            let key = [rng.key(), if rng.below(2) == 0 { rng.key() } else { Vec::new() }].concat();
            if rng.below(4) == 0 {
                folded.delete_folded(TABLE, &key);
                plain.delete(TABLE, key);
            } else {
                let value = b"value".repeat(usize::try_from(rng.below(20)).expect("small"));
                folded.put_folded(TABLE, key.clone().into(), value.clone().into());
                plain.put(TABLE, key, value);
            }
        }
        assert_same_reads(&Unfolded(&folded), &plain, &mut rng, seed);
    }
}

fn assert_same_reads(one: &dyn View, other: &dyn View, rng: &mut TestRng, seed: u64) {
    for _ in 0..20 {
        let bounds = (random_bound(rng), random_bound(rng));
        let direction =
            [Direction::Ascending, Direction::Descending][usize::from(rng.below(2) == 0)];
        let projection = [Projection::Keys, Projection::Records][usize::from(rng.below(2) == 0)];
        let scan_seed = rng.below(1 << 40);
        let scan = |view: &dyn View| {
            random_scan(view, &bounds, (direction, projection), TestRng::new(scan_seed))
        };
        assert_eq!(scan(one), scan(other), "seed {seed}");
        let key = rng.key();
        assert_eq!(one.get(TABLE, &key), other.get(TABLE, &key));
    }
}

fn random_bound(rng: &mut TestRng) -> Bound<Vec<u8>> {
    match rng.below(3) {
        0 => Bound::Unbounded,
        1 => Bound::Included(rng.key()),
        _ => Bound::Excluded(rng.key()),
    }
}

/// Scans with a visitor that randomly continues, seeks or stops. Returns the visited records.
fn random_scan(
    view: &dyn View,
    (start, end): &(Bound<Vec<u8>>, Bound<Vec<u8>>),
    (direction, projection): (Direction, Projection),
    mut rng: TestRng,
) -> Vec<(Vec<u8>, String)> {
    let mut seen = Vec::new();
    let bounds = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
    view.scan(TABLE, bounds, direction, projection, &mut |key, value| {
        seen.push((key.to_vec(), String::from_utf8_lossy(value).into_owned()));
        match rng.below(8) {
            0 => Step::Stop,
            1..3 => Step::Seek(rng.key()),
            _ => Step::Next,
        }
    })
    .expect("no faults");
    seen
}
