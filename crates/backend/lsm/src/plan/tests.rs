//! Runs the chosen merges on files that are maps in memory.

use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;

use super::{MERGED_FILES, RUNS_MAX, WasteLimit, affordable, choose};
use crate::runs::{Extent, Size, stack};

/// Each record counts as one byte.
const FILE_BYTES: u64 = 32;

type Key = [u8; 3];
type Record = (Key, Option<u32>);

#[derive(Clone, Debug)]
struct Fake(Rc<[Record]>);

impl Extent for Fake {
    fn first(&self) -> &[u8] {
        &self.0[0].0
    }

    fn last(&self) -> &[u8] {
        &self.0[self.0.len() - 1].0
    }

    fn size(&self) -> Size {
        let deletions = self.0.iter().filter(|record| record.1.is_none()).count() as u64;
        Size { bytes: self.0.len() as u64, records: self.0.len() as u64, deletions }
    }
}

#[derive(Default)]
struct World {
    runs: Vec<Vec<Fake>>,
    model: BTreeMap<Key, Option<u32>>,
    /// The records that merges have written.
    rewritten: usize,
}

fn key(table: u8, number: u16) -> Key {
    let [high, low] = number.to_be_bytes();
    [table, high, low]
}

/// The newest record of each key, if the files are given from old to new.
fn newest<'a>(files: impl IntoIterator<Item = &'a Fake>) -> BTreeMap<Key, Option<u32>> {
    let mut newest = BTreeMap::new();
    files.into_iter().for_each(|file| newest.extend(file.0.iter().copied()));
    newest
}

impl World {
    fn flush(&mut self, records: impl IntoIterator<Item = Record>) {
        let records: BTreeMap<_, _> = records.into_iter().collect();
        self.model.extend(&records);
        let file = Fake(records.into_iter().collect());
        self.runs = stack(self.runs.concat().into_iter().chain([file]));
    }

    /// Makes one merge, during which `meanwhile` may flush. Returns whether one was due.
    fn merge(&mut self, waste_limit: WasteLimit, meanwhile: impl FnOnce(&mut Self)) -> bool {
        let runs = self.runs.clone();
        let Some(plan) = choose(&runs, FILE_BYTES, waste_limit) else { return false };
        for part in &plan.parts {
            assert!(part.len() == 1 || Size::of(part).bytes <= MERGED_FILES * FILE_BYTES);
        }
        let old = plan.parts.concat();
        let kept = newest(&old).into_iter().filter(|record| plan.lowest > 0 || record.1.is_some());
        let kept: Vec<Record> = kept.collect();
        self.rewritten += kept.len();
        let piece = |key: &Key| (key[0], plan.cuts.partition_point(|cut| *cut <= &key[..]));
        let pieces = kept.chunk_by(|one, other| piece(&one.0) == piece(&other.0));
        let new = pieces.flat_map(|piece| piece.chunks(FILE_BYTES as usize));
        meanwhile(self);
        self.runs[plan.lowest].extend(new.map(|records| Fake(records.into())));
        let stays = |file: &Fake| !old.iter().any(|old| Rc::ptr_eq(&old.0, &file.0));
        self.runs = stack(self.runs.concat().into_iter().filter(stays));
        true
    }

    fn settle(&mut self, waste_limit: WasteLimit) {
        assert!((0..2000).any(|_| !self.merge(waste_limit, |_| {})), "the merges do not end");
        assert!(self.runs.len() <= RUNS_MAX);
        let lives = |record: &Record| record.1.is_some();
        let stored = newest(self.runs.iter().flatten()).into_iter().filter(lives);
        assert!(stored.eq(self.model.clone().into_iter().filter(lives)));
    }

    fn bytes(&self) -> u64 {
        Size::of(&self.runs.concat()).bytes
    }
}

#[test]
fn merges_end_and_keep_the_newest_records() {
    for seed in 0..20 {
        let (mut world, mut random) = (World::default(), Rng::with_seed(seed));
        let flush = |world: &mut World, random: &mut Rng| {
            let (start, width) = (random.u16(..1000), 1 << random.u8(..11));
            let (tables, count) = (if random.u8(..8) == 0 { 2 } else { 1 }, 1 << random.u8(..7));
            world.flush((0..count).map(|_| {
                let key = key(random.u8(..tables), (start + random.u16(..width)) % 1000);
                (key, (random.u8(..4) > 0).then(|| random.u32(..)))
            }));
        };
        for _ in 0..200 {
            flush(&mut world, &mut random);
            world.merge(WasteLimit::Normal, |world| flush(world, &mut random));
            match random.u8(..40) {
                0 => world.settle(WasteLimit::Minimal),
                1 => world.settle(WasteLimit::Reduced),
                2..6 => world.settle(WasteLimit::Normal),
                _ => {}
            }
        }
        world.settle(WasteLimit::Minimal);
        let live = world.model.values().flatten().count() as u64;
        assert!(world.bytes() <= live + live / 8, "seed {seed}: {} for {live}", world.bytes());
    }
}

#[test]
fn appended_records_are_written_once_and_only_deleted_stretches_again() {
    let mut world = World::default();
    for file in 0..100 {
        world.flush((0..32).map(|at| (key(1, file * 32 + at), Some(0))));
        world.settle(WasteLimit::Reduced);
    }
    assert_eq!((world.rewritten, world.runs.len()), (0, 1));
    world.flush((2560..3200).chain([0]).map(|at| (key(1, at), None)));
    world.settle(WasteLimit::Reduced);
    assert!(world.bytes() <= 2561, "{} bytes", world.bytes());
    assert!(world.rewritten <= 641, "only deletions are written again: {}", world.rewritten);
}

#[test]
fn small_files_are_joined() {
    let mut world = World::default();
    for at in 0..640 {
        world.flush([(key(1, at), Some(0))]);
        world.settle(WasteLimit::Normal);
    }
    assert!(world.runs[0].len() <= 640 / 4, "{} files", world.runs[0].len());
    assert!(world.rewritten <= 3 * 640, "{} records", world.rewritten);
}

#[test]
fn a_nearly_full_disk_first_loses_its_deleted_records() {
    let mut world = World::default();
    for (table, value) in [(1, Some(0)), (1, None)].into_iter().chain([(2, Some(0)); RUNS_MAX + 1])
    {
        world.flush((0..32).map(|at| (key(table, at), value)));
    }
    for (spare_bytes, table) in [(1000, 2), (10, 1)] {
        let plan = choose(&world.runs, FILE_BYTES, WasteLimit::Normal).expect("a table is deep");
        let plan = affordable(plan, &world.runs, FILE_BYTES, spare_bytes);
        assert_eq!(plan.parts[0][0].first()[0], table);
    }
}

/// A single deleted value can be larger than thousands of its neighbours.
#[test]
fn a_defragmentation_removes_even_a_few_deleted_records() {
    let mut world = World::default();
    for file in 0..20 {
        world.flush((0..32).map(|at| (key(1, file * 32 + at), Some(0))));
    }
    world.flush([0, 300, 639].map(|at| (key(1, at), None)));
    world.settle(WasteLimit::Minimal);
    assert_eq!(world.bytes(), 637);
}
