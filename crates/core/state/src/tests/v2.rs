//! Tests of the v2 store in the state machine: command levels, alarms, permissions, crashes and
//! snapshots.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroUsize;

use backend::{Backend, MemBackend, MemDisk};
use proto::etcdserverpb::RequestHeader;
use units::Revision;

use super::database::{dumped, loaded};
use super::users::with_auth;
use super::world::{CONFIG, World, bytes, op, txn_of};
use crate::tests::world::v2_command;
use crate::v2::{self, Code, Event, Method, Path, Rejection, Request, Scope};
use crate::{Command, Config, Level, Refusal, ReplicatedState, StateExport, check, describe, read};

pub(super) fn set(key: &str, value: &str) -> Request {
    let mut request = Request::new(Method::Put, &Path::key(key.as_bytes()));
    request.value = bytes(value);
    request
}

pub(super) fn remove(key: &str) -> Request {
    let mut request = Request::new(Method::Delete, &Path::key(key.as_bytes()));
    request.is_recursive = true;
    request
}

fn at_v2_level(config: Config) -> World {
    let mut world = World::with(config);
    world.raise_level(Level::V2);
    world
}

fn run(world: &mut World, request: &Request) -> Result<Event, Rejection> {
    let outcome = world.run(v2_command(request)).expect("it is not refused");
    let crate::Outcome::V2(response) = outcome else {
        panic!("a write has no answer: {outcome:?}")
    };
    *response
}

fn records(machine: &ReplicatedState) -> Vec<(Vec<u8>, Vec<u8>)> {
    let view = machine.published().snapshot.view();
    let mut all = Vec::new();
    let read = crate::tables::for_each_record(&**view, v2store::TABLE, &mut |key, value| {
        all.push((key.to_vec(), value.to_vec()));
        Ok(())
    });
    read.expect("no faults");
    all
}

#[test]
fn a_v2_write_requires_its_level_and_is_invisible_to_v3() {
    let mut world = World::new();
    let command = v2_command(&set("/k", "secret"));
    assert!(!describe::command(&command).contains("secret"));
    assert_eq!(world.run(command.clone()), Err(Refusal::Unsupported));
    world.raise_level(Level::V2);
    let before = Arc::clone(world.published());
    let applied = world.apply(command);
    let after = &applied.published;
    assert!(applied.events.is_empty());
    assert_eq!((after.v2_summary().index, world.revision()), (4, 1));
    assert_eq!(read::hash_kv(&before, Revision(0)), read::hash_kv(after, Revision(0)));
    assert_ne!(read::hash_all(&before), read::hash_all(after));
    assert!(after.size() > before.size());
    let probe = Revision(proto::V2_PROBE_REVISION);
    assert_eq!(read::hash_kv(&before, probe), Ok(Err(Refusal::Future)));
    assert_eq!(read::hash_kv(after, probe).unwrap().unwrap().hash_revision, 4);
    assert_eq!(run(&mut world, &set("/k/l", "")).unwrap_err().code(), Code::NotADirectory);
}

#[test]
fn a_range_in_a_transaction_cannot_carry_a_v2_request() {
    let mut world = at_v2_level(CONFIG);
    let carrier = v2_command(&set("/k", "v")).range.expect("a range carries the request");
    assert!(check::range(&carrier).is_err());
    // Even a transaction that skipped validation treats it as an ordinary v3 range.
    world.txn(txn_of([op(carrier)])).expect("it is applied");
    assert!(records(&world.machine).is_empty());
}

#[test]
fn a_full_store_accepts_only_removals() {
    let mut world = at_v2_level(Config { quota_bytes: Some(10_000), ..CONFIG });
    let applied = world.apply(v2_command(&set("/k", &"v".repeat(10_000))));
    assert_eq!(applied.completions[0].result, Err(Refusal::NoSpace));
    world.run(applied.proposals[0].clone()).expect("the alarm is raised");
    assert_eq!(world.run(v2_command(&set("/other", ""))), Err(Refusal::NoSpace));
    run(&mut world, &remove("/k")).expect("it exists");
    assert_eq!(world.published().v2_summary().bytes, 0);
}

#[test]
fn with_v3_auth_only_root_can_use_the_store_until_v2_auth_is_enabled() {
    let mut world = with_auth();
    let mut enable = Request::new(Method::Put, &Path::auth(b"/enabled"));
    enable.value = bytes("true");
    let as_user = |user: &str, request: &Request| {
        let header = RequestHeader { username: user.into(), ..RequestHeader::default() };
        Command { header: Some(header), ..v2_command(request) }
    };
    for user in ["", "ann"] {
        assert!(matches!(v2::permit(world.published(), user), Ok(Err(Refusal::Auth(_)))));
        for request in [&enable, &set("/k", ""), &remove("/k")] {
            assert!(matches!(world.run(as_user(user, request)), Err(Refusal::Auth(_))));
        }
    }
    world.run(as_user("", &Request::sync(1))).expect("nodes expire");
    world.run(as_user("root", &enable)).expect("root is permitted");
    run(&mut world, &set("/k", "")).expect("the users of v2 decide");
}

#[test]
fn a_large_removal_survives_a_crash_after_any_chunk() {
    let prepared = || {
        let mut world = at_v2_level(CONFIG);
        for number in 0..6 {
            let mut request = set(&format!("/{}/{number}", number % 2), "v");
            request.expiry_ns = 10 + number;
            run(&mut world, &request).expect("it is set");
        }
        world
    };
    for last in [remove("/0"), Request::sync(13)] {
        let mut uninterrupted = prepared();
        uninterrupted.apply(v2_command(&last));
        for lost in 0..4 {
            let world = prepared();
            let machine = world.machine.with_batch_bytes_max(NonZeroUsize::MIN);
            let mut world = World { machine, ..world };
            let before = world.disk.unsynced();
            world.apply(v2_command(&last));
            let batches = world.disk.unsynced();
            assert!(batches >= before + 3, "the removal has chunks");
            let world = world.restart(batches - lost);
            assert_eq!(records(&world.machine), records(&uninterrupted.machine), "{last:?} {lost}");
            assert_eq!(world.published().v2_summary(), uninterrupted.published().v2_summary());
        }
    }
}

#[test]
fn snapshots_and_their_files_contain_the_store() {
    let mut world = at_v2_level(CONFIG);
    assert!(!dumped(&world).contains_key(crate::database::V2));
    let key = format!("/d/{}", "k".repeat(70_000));
    run(&mut world, &set(&key, "v")).expect("it is set");

    let backend = MemBackend::open(&MemDisk::new()).expect("the disk is new");
    backend.replace(&mut StateExport::new(world.published())).expect("no faults");
    let installed = ReplicatedState::open(Arc::new(backend), CONFIG).expect("no faults");
    let mut buckets = dumped(&world);
    let restored = loaded(&buckets).expect("it is valid").machine;
    for machine in [installed, restored] {
        assert_eq!(records(&machine), records(&world.machine));
        assert_eq!(machine.published().size(), world.published().size());
        let store = machine.published().v2().expect("no faults");
        let listing = store.get(&Path::key(b"/d"), Scope::Node).unwrap().unwrap();
        assert_eq!(listing.children[0].node.key(), key.as_bytes());
    }

    buckets.get_mut(crate::database::V2).expect("the store is used")[0].1.truncate(3);
    assert!(loaded(&buckets).is_err());
}
