//! Tests of recovery from a crash at every batch boundary, and of exporting the state as a snapshot
//! for peers.

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use backend::{Backend, MemBackend, MemDisk, Projection, Step, View};
use mvcc::Interval;
use prost::Message;
use proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use proto::membershippb::ClusterVersionSetRequest;
use units::{Entry, EntryKind, Time};

use super::world::{CONFIG, World, delete, member, op, put, range, txn_of};
use crate::{Command, MemberChange, ReplicatedState, StateExport, TABLES, Version};

/// Returns all records of all tables.
fn contents(view: &dyn View) -> Vec<(u8, Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    for table in TABLES {
        let keys = Interval::all();
        let ascending = backend::Direction::Ascending;
        view.scan(table, keys.bounds(), ascending, Projection::Records, &mut |key, value| {
            all.push((table.id, key.to_vec(), value.to_vec()));
            Step::Next
        })
        .expect("no faults");
    }
    all
}

#[test]
fn a_cluster_bootstrapped_as_mixed_stays_mixed_after_a_crash() {
    let mut world = World::new();
    let version = Version::etcd(7);
    world.machine.bootstrap_as_mixed(Time::ZERO, version).expect("no faults");
    assert_eq!(world.restart(0).published().mixed_version(), Some(version));
}

/// Builds a log with most kinds of commands, including some that are refused.
fn sample_log(world: &mut World) -> Vec<Entry> {
    let leased = |key: &str| PutRequest { lease: 4, ..put(key, &"v".repeat(key.len() * 400)) };
    let txn = txn_of([op(put("a", "2")), op(delete("x", "z")), op(range("a", "z"))]);
    let version = ClusterVersionSetRequest { ver: "3.7.0".into() };
    let compaction = CompactionRequest { revision: 5, physical: false };
    let commands = [
        Command { put: Some(put("a", "1")), ..Command::default() },
        Command { lease_grant: Some(LeaseGrantRequest { id: 4, ttl: 30 }), ..Command::default() },
        Command { put: Some(leased("leased")), ..Command::default() },
        Command { put: Some(PutRequest { lease: 99, ..put("b", "1") }), ..Command::default() },
        Command { txn: Some(txn), ..Command::default() },
        Command { delete_range: Some(delete("a", "")), ..Command::default() },
        Command { cluster_version_set: Some(version), ..Command::default() },
        Command { compaction: Some(compaction), ..Command::default() },
        Command { put: Some(leased("le")), ..Command::default() },
        Command { lease_revoke: Some(LeaseRevokeRequest { id: 4 }), ..Command::default() },
        Command::default(),
    ];
    let mut entries = Vec::new();
    for (id, url) in [(1, "http://a"), (2, "http://b")] {
        entries.push(world.change_entry(&MemberChange::Add(member(id, url))));
    }
    entries.push(world.entry(EntryKind::Normal, vec![]));
    entries.extend(commands.map(|command| world.command_entry(command)));
    entries
}

/// Returns a fixture that has applied the sample log in groups of `group` entries, with a
/// compaction step after each.
fn applied_in_groups(group: usize) -> World {
    let mut world = World::new();
    for entries in sample_log(&mut world).chunks(group) {
        world.machine.apply(world.now, entries).expect("no faults");
        let budget = mvcc::Budget { versions_max: 1, bytes_max: 1 << 20 };
        world.machine.compaction_step(budget).expect("no faults");
    }
    world
}

#[test]
fn a_crash_at_any_batch_boundary_neither_skips_nor_repeats_an_entry() {
    let mut uninterrupted = applied_in_groups(usize::MAX);
    uninterrupted.finish_compaction();
    let expected = contents(uninterrupted.published().snapshot.view().as_ref());
    for group in [1, 2, 3, 5] {
        let batches = applied_in_groups(group).disk.unsynced();
        for survivors in 0..=batches {
            // The restart replays the whole log, and skips the entries that the engine has already
            // applied.
            let mut world = applied_in_groups(group).restart(survivors);
            assert_eq!(world.published().applied.index.0, world.log.len() as u64);
            world.finish_compaction();
            let found = contents(world.published().snapshot.view().as_ref());
            assert_eq!(found, expected, "groups of {group}, {survivors} batches left");
        }
    }
}

#[test]
fn every_group_of_entries_is_one_batch() {
    let mut world = World::new();
    let entries = sample_log(&mut world);
    let applied = world.machine.apply_group(world.now, &entries, &|_| true).expect("no faults");
    assert_eq!(world.disk.unsynced(), 1);
    assert_eq!(applied.compacted.map(|revision| revision.0), Some(5));
    assert_eq!(applied.completions.len(), entries.len() - 1);
    let again = world.machine.apply_group(world.now, &entries, &|_| true).expect("no faults");
    assert_eq!(world.disk.unsynced(), 1, "the second call must not write");
    assert!(
        again.completions.is_empty() && again.conf_changes.is_empty() && again.events.is_empty()
    );
}

#[test]
fn installing_an_export_yields_an_identical_state() {
    assert!(TABLES.is_sorted_by_key(|table| table.id), "engines may rely on this order");
    let mut world = applied_in_groups(4);
    world.grant(11, 60).expect("it is new");
    for number in 0..3000 {
        world
            .put_request(PutRequest { lease: 11, ..put(&format!("k{number}"), &"v".repeat(200)) })
            .expect("it is put");
    }
    let published = world.published().clone();
    let mut export = StateExport::new(&published);
    world.put("later", "");
    let backend = MemBackend::open(&MemDisk::new()).expect("the disk is new");
    backend.replace(&mut export).expect("no faults");
    assert_eq!(contents(backend.view().as_ref()), contents(published.snapshot.view().as_ref()));
    let machine = ReplicatedState::open(alloc::sync::Arc::new(backend), CONFIG).expect("no faults");
    let other = machine.published();
    assert_eq!((other.applied, &other.members), (published.applied, &published.members));
    assert_eq!(machine.leases(), [units::LeaseId(11)]);
    let hash = |published| crate::read::hash_kv(published, units::Revision(0));
    assert_eq!(hash(other), hash(&published));
}

#[test]
fn a_malformed_entry_stops_the_member() {
    let mut world = World::new();
    let entry = world.entry(EntryKind::Normal, vec![0xff; 9]);
    assert!(world.machine.apply(world.now, &[entry]).is_err());
    let entry = Entry { kind: EntryKind::ConfChange, ..world.log[0].clone() };
    assert!(world.machine.apply(world.now, &[entry]).is_err());
}

#[test]
fn an_engine_fault_is_propagated() {
    let mut world = World::new();
    let fault = backend::Fault::Io { doing: "writing".into(), error: "no".into() };
    world.disk.fail(fault.clone());
    let command = Command { put: Some(put("k", "v")), ..Command::default() };
    let entry = world.entry(EntryKind::Normal, command.encode_to_vec());
    assert_eq!(world.machine.apply(world.now, &[entry]).map(|_| ()), Err(fault.into()));
}
