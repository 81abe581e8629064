//! Tests that a state behaves like the original after it is dumped to etcd's database format and
//! loaded again.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{Fault, MemBackend, MemDisk};
use bytes::Bytes;
use fastrand::Rng;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use units::Revision;

use super::world::{CONFIG, World, delete, op, put, range, txn_of};
use crate::database::{
    BucketRecords, DatabaseFile, DumpItem, KEY, compare, dump, load, set_members,
};
use crate::{Budget, Members, ReplicatedState, read};

pub(super) type Buckets = BTreeMap<String, Vec<(Bytes, Bytes)>>;

pub(super) fn dumped(world: &World) -> Buckets {
    collect_buckets(|visit| dump(world.published(), visit))
}

pub(super) type Visitor<'a> = &'a mut dyn FnMut(DumpItem<'_>) -> Result<(), ()>;

pub(super) fn collect_buckets(
    dump: impl FnOnce(Visitor<'_>) -> Result<Result<(), ()>, Fault>,
) -> Buckets {
    let mut buckets = Buckets::new();
    let mut current = "";
    let result = dump(&mut |item| {
        match item {
            DumpItem::BucketStart(name) => current = name,
            DumpItem::Record(key, value) => {
                let record = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                buckets.entry(current.into()).or_default().push(record);
            }
        }
        Ok(())
    });
    assert_eq!(result, Ok(Ok(())));
    buckets
}

pub(super) fn file<'a>(buckets: &'a Buckets) -> DatabaseFile<'a> {
    let bucket = |name: &str| -> Result<BucketRecords<'a>, Fault> {
        Ok(Box::new(buckets.get(name).into_iter().flatten().cloned().map(Ok)))
    };
    DatabaseFile { name: "file".into(), bucket: Box::new(bucket) }
}

pub(super) fn loaded(buckets: &Buckets) -> Result<World, Fault> {
    let engine = || MemBackend::open(&MemDisk::new()).expect("no faults");
    let into = engine();
    load(&file(buckets), &engine(), &into)?;
    set_members(&into, &Members::default(), units::Position::default())?;
    Ok(World {
        machine: ReplicatedState::open(Arc::new(into), CONFIG).expect("no faults"),
        ..World::new()
    })
}

/// Applies random writes and compactions. Compactions advance only a step at a time, so the history
/// may end in the middle of one.
fn write_random_history(world: &mut World, seed: u64) {
    let mut random = Rng::with_seed(seed);
    for _ in 0..40 {
        let [key, other] = [(); 2].map(|()| format!("k{}", random.u8(..8)));
        match random.u8(..10) {
            0 | 1 => _ = world.txn(txn_of([op(delete(&key, &other))])).expect("it is valid"),
            2 => {
                let to = world.revision() - random.i64(0..3);
                if to > world.published().snapshot.compacted().0 {
                    world.compact(to).expect("the revision exists");
                }
            }
            3 => {
                let budget = Budget { versions_max: 3, bytes_max: usize::MAX };
                world.machine.compaction_step(budget).expect("no faults");
            }
            _ => {
                let value = "v".repeat(random.usize(..1000));
                let leased = PutRequest { lease: random.i64(0..2), ..put(&key, &value) };
                world.txn(txn_of([op(delete(&other, "")), op(leased)])).expect("it is valid");
            }
        }
    }
}

pub(super) fn assert_equal(one: &World, other: &World) {
    let oldest = one.published().snapshot.compacted().0.max(1);
    for revision in oldest - 1..=one.revision() + 1 {
        let request = RangeRequest { revision, ..range("k", "l") };
        assert_eq!(one.range(&request), other.range(&request));
        let hash = |world: &World| read::hash_kv(world.published(), Revision(revision));
        assert_eq!(hash(one), hash(other));
    }
    assert_eq!(one.lease_keys(1), other.lease_keys(1));
    assert_eq!(one.published().size(), other.published().size());
}

pub(super) fn random_world(seed: u64) -> World {
    let mut world = World::new();
    world.grant(1, 100).expect("the id is free");
    write_random_history(&mut world, seed);
    world
}

#[test]
fn a_loaded_state_behaves_like_the_original() {
    for seed in 0..100 {
        let mut original = random_world(seed);
        let mut copy = loaded(&dumped(&original)).expect("no faults");
        assert_equal(&original, &copy);
        for world in [&mut original, &mut copy] {
            write_random_history(world, !seed);
            while world.machine.has_compaction() {
                world.finish_compaction();
            }
        }
        assert_equal(&original, &copy);
        compare(copy.published(), &file(&dumped(&original))).expect("both have the same records");
    }
}

#[test]
fn key_counts_are_correct_after_a_load_in_many_batches() {
    let mut world = World::new();
    let puts = (0..6000).map(|nth| op(put(&format!("k{}", nth * 7 % 6000), "v")));
    world.txn(txn_of(puts)).expect("it is valid");
    world.txn(txn_of([op(delete("k2", "k4"))])).expect("it is valid");
    world.compact(3).expect("the revision exists");
    world.finish_compaction();
    let copy = loaded(&dumped(&world)).expect("no faults");
    let count = RangeRequest { count_only: true, ..range("k1", "k5") };
    assert_eq!(copy.range(&count).expect("it is valid").count, 2222);
}

#[test]
fn corrupted_records_are_detected_without_a_panic() {
    let world = random_world(1);
    let intact = dumped(&world);
    let mut random = Rng::with_seed(1);
    for _ in 0..500 {
        let mut buckets = intact.clone();
        let versions = buckets.get_mut(KEY).expect("there are keys");
        let (key, value) = random.choice(versions).expect("there are keys");
        let changed = if random.bool() { key } else { value };
        let mut bytes = changed.to_vec();
        bytes[random.usize(..changed.len().min(18))] ^= 1 << random.u8(..8);
        *changed = bytes.into();
        compare(world.published(), &file(&buckets)).expect_err("a record differs");
        match loaded(&buckets) {
            Ok(mut copy) => _ = copy.finish_compaction(),
            Err(fault) => assert!(fault.to_string().starts_with("file is damaged: bucket key, ")),
        }
    }
}

#[test]
fn a_long_key_is_loaded() {
    let mut world = World::new();
    let long = "x".repeat(70_000);
    world.put(&long, "1");
    world.put(&long, "2");
    let copy = loaded(&dumped(&world)).expect("the file is valid");
    for (revision, value) in [(2, "1"), (3, "2")] {
        let found = copy.published().snapshot.reader().get(long.as_bytes(), Revision(revision));
        assert_eq!(found.expect("no faults").expect("the key exists").value(), value);
    }
}
