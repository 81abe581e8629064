//! Runs the shared engine test suite on `MemBackend`, and tests its simulated crashes and disk
//! faults.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;

use super::tree::CowTree;
use super::{MemBackend, MemDisk};
use crate::{Backend, Batch, Direction, Fault, Table};

const TABLE: Table = Table { id: 9, name: "mem-test" };

fn batch(number: u32) -> Batch {
    let mut batch = Batch::new();
    batch.put(TABLE, number.to_be_bytes().to_vec(), Bytes::new());
    batch
}

fn open(disk: &MemDisk) -> MemBackend {
    MemBackend::open(disk).expect("no other engine uses the disk")
}

fn contains(engine: &MemBackend, number: u32) -> bool {
    let found = engine.view().get(TABLE, &number.to_be_bytes());
    found.expect("memory is readable").is_some()
}

#[test]
fn a_crash_keeps_the_given_number_of_unsynced_batches() {
    let disk = MemDisk::new();
    let engine = open(&disk);
    for number in 0..10 {
        engine.write(batch(number)).expect("memory is writable");
        if number == 3 {
            engine.sync().expect("memory is writable");
        }
    }
    assert_eq!(disk.unsynced(), 6);
    disk.crash(2);
    assert!(matches!(engine.write(batch(10)), Err(Fault::Io { .. })), "the engine has crashed");
    let engine = open(&disk);
    assert!((0..6).all(|number| contains(&engine, number)));
    assert!((6..11).all(|number| !contains(&engine, number)));
    disk.crash(usize::MAX);
    assert!(contains(&open(&disk), 5), "all batches were durable");
}

#[test]
fn an_injected_fault_lasts_until_the_next_crash() {
    let disk = MemDisk::new();
    let engine = open(&disk);
    engine.write(batch(0)).expect("memory is writable");
    let full = Fault::Io { doing: "writing".to_string(), error: "no space".to_string() };
    disk.fail(full.clone());
    assert_eq!(engine.write(batch(1)), Err(full.clone()));
    assert_eq!(engine.sync(), Err(full));
    disk.crash(1);
    let engine = open(&disk);
    assert!(contains(&engine, 0) && !contains(&engine, 1));
}

#[test]
fn dropping_a_crashed_engine_does_not_release_the_next_engines_lock() {
    let disk = MemDisk::new();
    let dead = open(&disk);
    disk.crash(0);
    let alive = open(&disk);
    drop(dead);
    assert!(matches!(MemBackend::open(&disk), Err(Fault::Locked { .. })));
    drop(alive);
    drop(open(&disk));
}

#[test]
fn the_tree_behaves_like_a_btree_map() {
    let mut tree = CowTree::default();
    let mut model = BTreeMap::<Bytes, Bytes>::new();
    let mut random = fastrand::Rng::with_seed(11);
    for step in 0..20_000_u64 {
        let key = Bytes::from(format!("{:03}", random.u32(..600)));
        match random.u32(..40) {
            0 => {
                let end = Bytes::from(format!("{:03}", random.u32(..600)));
                let all = random.u32(..20) == 0;
                let end = (!all).then_some(end);
                tree.remove_range(&key, end.as_deref());
                model.retain(|other, _| {
                    *other < key || end.as_ref().is_some_and(|end| other >= end)
                });
            }
            1..=14 => {
                tree.remove(&key);
                model.remove(&key);
            }
            _ => {
                let value = Bytes::from(step.to_string());
                tree.insert(key.clone(), value.clone());
                model.insert(key.clone(), value);
            }
        }
        assert_eq!(tree.get(&key), model.get(&key).cloned());
        if step % 16 == 0 {
            let high = Bytes::from(format!("{:03}", random.u32(..600)));
            let bounds = (Bound::Excluded(&*key), Bound::Included(&*high));
            let mut seen = Vec::new();
            tree.visit(bounds, Direction::Descending, &mut |key, value| {
                seen.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                true
            });
            seen.reverse();
            let within = |other: &&Bytes| **other > key && **other <= high;
            let expected: Vec<_> = model.iter().filter(|(other, _)| within(other)).collect();
            assert_eq!(seen.iter().map(|(key, value)| (key, value)).collect::<Vec<_>>(), expected);
        }
    }
    let bytes: usize = model.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert_eq!(tree.bytes(), bytes as u64);
}

#[test]
fn a_full_disk_buffers_writes_until_space_is_freed() {
    let disk = MemDisk::new();
    let engine = open(&disk);
    disk.fill();
    assert!(!engine.stats().cramped, "no batch waits to become durable");
    engine.write(batch(1)).expect("a write needs no disk space");
    assert!(matches!(engine.sync(), Err(Fault::Full { .. })));
    assert!(engine.stats().cramped && contains(&engine, 1));
    disk.make_room();
    engine.sync().expect("there is room");
    assert_eq!((disk.unsynced(), engine.stats().cramped), (0, false));
}

/// Adapts a `MemDisk` to the shared test suite.
struct MemSubject(MemDisk);

impl crate::suite::Subject for MemSubject {
    fn open(&self) -> Result<Box<dyn Backend>, Fault> {
        Ok(Box::new(MemBackend::open(&self.0)?))
    }

    fn crash(&self, engine: Box<dyn Backend>) {
        self.0.crash(self.0.unsynced() / 2);
        drop(engine);
    }
}

crate::suite!(without_directory: MemSubject(MemDisk::new()));
crate::returns_space!(MemSubject(MemDisk::new()));
