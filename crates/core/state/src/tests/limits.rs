//! Tests of prefix quotas and per-user rate limits.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroUsize;

use backend::{Backend, MemBackend, MemDisk};
use bytes::Bytes;
use fastrand::Rng;
use mvcc::{Interval, change_memory};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp};
use proto::limits::{LIMITS_MAX, LimitChange, NAME_BYTES_MAX, PrefixQuota, UserLimit};

use super::database::{dumped, file, loaded};
use super::world::{CONFIG, VERSION, World, bytes, delete, op, put, range, txn_of};
use crate::database::{LIMITS, META, STORAGE_VERSION, compare, needed_level};
use crate::mixed::ClusterTransition;
use crate::mixed::Forbidden;
use crate::{Command, Config, Level, Outcome, OwnCommand, Refusal, ReplicatedState, StateExport};

/// Nested prefixes, and siblings that sort between a prefix and its keys.
const PREFIXES: [&str; 6] = ["", "a", "aa", "ab", "aba", "b"];

/// Maps each live key to the length of its value.
type Model = BTreeMap<Bytes, usize>;

fn world() -> World {
    let mut world = World::new();
    world.raise_level(Level::LIMITS);
    world
}

fn change_limits(change: LimitChange) -> Command {
    OwnCommand::ChangeLimits(change).into()
}

fn set_quota(prefix: &str, bytes_max: Option<u64>, keys_max: Option<u64>) -> Command {
    change_limits(LimitChange::SetQuota(PrefixQuota::new(bytes(prefix), bytes_max, keys_max)))
}

fn delete_quota(prefix: &str) -> Command {
    change_limits(LimitChange::DeleteQuota(bytes(prefix)))
}

fn limit_user(name: &str) -> Command {
    change_limits(LimitChange::SetUserLimit(UserLimit::new(name, Some(5), None)))
}

/// Runs a single put directly, and any other operations as a transaction. Returns the prefix whose
/// quota refuses the write, if any.
fn write(world: &mut World, ops: &[RequestOp]) -> Result<Option<Bytes>, Refusal> {
    let command = match ops {
        [RequestOp { request: Some(Request::RequestPut(put)) }] => {
            Command { put: Some(put.clone()), ..Command::default() }
        }
        _ => Command { txn: Some(txn_of([op(txn_of(ops.to_vec()))])), ..Command::default() },
    };
    Ok(match world.run(command)? {
        Outcome::OverQuota(quota) => Some(quota.prefix),
        _ => None,
    })
}

fn live_keys(world: &World) -> Model {
    let kvs = world.range(&range("\0", "\0")).expect("the newest can be read").kvs;
    kvs.into_iter().map(|kv| (kv.key, kv.value.len())).collect()
}

/// Counts the keys and bytes under a prefix in the model.
fn recount(model: &Model, prefix: &[u8]) -> (u64, u64) {
    let matching = model.iter().filter(|(key, _)| key.starts_with(prefix));
    matching
        .fold((0, 0), |(keys, bytes), (key, value)| (keys + 1, bytes + (key.len() + value) as u64))
}

#[test]
fn a_full_prefix_refuses_only_its_own_growth() {
    let mut world = world();
    world.put("a/1", "12345");
    world.run(set_quota("a/", Some(12), Some(2))).unwrap();
    assert_eq!(write(&mut world, &[op(put("a/2", "1"))]), Ok(None));
    let revision = world.revision();
    let refused = Ok(Some(bytes("a/")));
    assert_eq!(write(&mut world, &[op(put("a/2", "12"))]), refused);
    assert_eq!(write(&mut world, &[op(put("b", "")), op(put("a/3", ""))]), refused);
    assert_eq!((world.revision(), world.get("b")), (revision, None));
    assert_eq!(write(&mut world, &[op(put("b", "any length"))]), Ok(None));
    assert_eq!(write(&mut world, &[op(put("a/3", "1")), op(delete("a/2", ""))]), Ok(None));
    // A prefix that is above its quota can still shrink.
    world.run(set_quota("a/", Some(1), Some(1))).unwrap();
    assert_eq!(write(&mut world, &[op(put("a/1", "1234"))]), Ok(None));
    let usage = |end| world.published().limits().usage(&Interval::new(bytes("a/"), bytes(end)));
    assert_eq!(usage("a0").map(|usage| (usage.keys, usage.bytes)), Some((2, 11)));
    assert_eq!(usage("a/2"), None);
}

#[test]
fn the_proposers_count_is_updated_with_later_changes() {
    // The proposer's count is made 100 bytes too high, to show whether it is used. With four
    // changed keys, the member counts all keys itself, so the error disappears.
    for (changed, excess) in [(&["a1", "a3"][..], 100), (&["a1", "a3", "a4"], 0)] {
        let mut world = world();
        for key in ["a1", "a2"] {
            world.put(key, "12345");
        }
        let published = world.published();
        let requested = PrefixQuota::new("a", None, Some(9));
        let mut quota =
            published.limits().counted(&published.snapshot.reader(), &requested).unwrap();
        assert_eq!((quota.keys, quota.bytes), (2, 14));
        quota.bytes += 100;
        for key in changed.iter().chain(&["a1", "b"]) {
            world.put(key, "1");
        }
        write(&mut world, &[op(delete("a2", ""))]).unwrap();
        world.run(change_limits(LimitChange::SetQuota(quota))).unwrap();
        let stored = world.published().limits().list().quotas.remove(0);
        assert_eq!((stored.keys, stored.bytes - excess), recount(&live_keys(&world), b"a"));
        assert_eq!(stored.counted_at, 0);
    }
}

#[test]
fn overlapping_deletes_free_each_key_once() {
    let mut world = world();
    for key in ["a1", "a2", "a3", "a4", "a5"] {
        world.put(key, "");
    }
    world.run(set_quota("a", Some(10), None)).unwrap();
    // Together they delete four keys of two bytes.
    let ranges = [("a2", "a5"), ("a1", ""), ("a1", "a3"), ("a3", ""), ("a5", "a1"), ("a2", "a4")];
    for (value, refused) in [("1234567", Some(bytes("a"))), ("123456", None)] {
        let mut ops = ranges.map(|(key, end)| op(delete(key, end))).to_vec();
        ops.push(op(put("a9", value)));
        assert_eq!(write(&mut world, &ops), Ok(refused));
    }
}

#[test]
fn a_refused_write_raises_no_alarm_and_counts_as_refused() {
    let mut world = World::with(Config { quota_bytes: Some(1), ..CONFIG });
    world.raise_level(Level::LIMITS);
    world.run(set_quota("a", None, Some(0))).unwrap();
    let applied = world.apply(Command { put: Some(put("a", "")), ..Command::default() });
    let outcome = applied.completions[0].result.clone().unwrap();
    assert!(matches!(outcome, Outcome::OverQuota(_)), "{outcome:?}");
    assert!(applied.proposals.is_empty() && applied.events.is_empty());
    assert_eq!(applied.stats.commands[crate::CommandKind::Put as usize], [1, 0]);
}

#[test]
fn limits_require_their_level_and_prevent_reopening_for_etcd() {
    let mut world = World::new();
    world.raise_level(Level::MIGRATION);
    assert_eq!(world.run(limit_user("ann")), Err(Refusal::Unsupported));
    world.raise_level(Level::LIMITS);
    assert_eq!(world.run(limit_user("ann")), Ok(Outcome::Done));
    let open = ClusterTransition::Reopen(VERSION).command(&world.published().members);
    assert!(world.published().obstacles_to_reopen(VERSION).unwrap()[0].contains("limit delete"));
    assert_eq!(world.run(open.clone()), Err(Refusal::Unsupported));
    world.run(change_limits(LimitChange::DeleteUserLimit("ann".into()))).unwrap();
    assert_eq!(world.run(open), Ok(Outcome::Done));
    assert_eq!(world.published().forbids(&limit_user("ann")), Some(Forbidden::Limits));
    assert_eq!(world.run(limit_user("ann")), Err(Refusal::Unsupported));
}

#[test]
fn the_number_and_the_names_of_limits_are_bounded() {
    let mut world = world();
    assert_eq!(world.run(delete_quota("a")), Err(Refusal::LimitNotFound));
    assert_eq!(world.run(limit_user("")), Err(Refusal::LimitOutOfBounds));
    let long = "a".repeat(NAME_BYTES_MAX + 1);
    assert_eq!(world.run(set_quota(&long, None, None)), Err(Refusal::LimitOutOfBounds));
    for number in 0..LIMITS_MAX {
        world.run(limit_user(&format!("{number}"))).unwrap();
    }
    assert_eq!(world.run(limit_user("ann")), Err(Refusal::LimitOutOfBounds));
    assert_eq!(world.run(limit_user("0")), Ok(Outcome::Done));
}

#[test]
fn a_dump_includes_limits_and_their_level_only_if_any_are_set() {
    let mut world = world();
    assert!(!dumped(&world).contains_key(LIMITS));
    world.put("a", "1");
    world.run(set_quota("a", Some(9), None)).unwrap();
    world.run(limit_user("ann")).unwrap();
    let mut buckets = dumped(&world);
    assert!(buckets[META].contains(&(Bytes::from_static(STORAGE_VERSION), bytes("3.6.0+8"))));
    let copy = loaded(&buckets).unwrap();
    assert_eq!(copy.published().limits().list(), world.published().limits().list());
    assert_eq!(needed_level(&**copy.published().snapshot.view()), Ok(Level::LIMITS));
    compare(copy.published(), &file(&buckets)).unwrap();
    buckets.get_mut(LIMITS).unwrap()[0].1.truncate(3);
    assert!(loaded(&buckets).is_err());
}

fn random_key(random: &mut Rng) -> alloc::string::String {
    (0..random.usize(1..=3)).map(|_| random.char('a'..='c')).collect()
}

fn random_op(random: &mut Rng) -> RequestOp {
    let key = random_key(random);
    match random.u8(..10) {
        0 => op(delete(&key, "")),
        1 => op(delete(&key, &random_key(random))),
        2 => op(PutRequest { ignore_value: true, ..put(&key, "") }),
        _ => {
            // Sometimes use a long value, because those are stored separately from the key index.
            let longest = if random.u8(..8) == 0 { 2000 } else { 20 };
            let value = "v".repeat(random.usize(..longest));
            op(PutRequest { lease: random.i64(0..2), ..put(&key, &value) })
        }
    }
}

/// Returns the prefix whose quota must refuse these operations, according to the model.
fn expected_refusal(world: &World, ops: &[RequestOp]) -> Option<Bytes> {
    let before = live_keys(world);
    let mut after = before.clone();
    for op in ops {
        match &op.request {
            Some(Request::RequestPut(put)) if put.ignore_value => {
                after.entry(put.key.clone()).or_default();
            }
            Some(Request::RequestPut(put)) => _ = after.insert(put.key.clone(), put.value.len()),
            Some(Request::RequestDeleteRange(delete)) => {
                let keys = Interval::new(delete.key.clone(), delete.range_end.clone());
                after.retain(|key, _| !keys.contains(key));
            }
            other => unreachable!("{other:?}"),
        }
    }
    let exceeds = |max: Option<u64>, from: u64, to: u64| to > from && max.is_some_and(|m| to > m);
    let found = world.published().limits().list().quotas.into_iter().rfind(|quota| {
        let from = recount(&before, &quota.prefix);
        let to = recount(&after, &quota.prefix);
        exceeds(quota.keys_max, from.0, to.0) || exceeds(quota.bytes_max, from.1, to.1)
    });
    found.map(|quota| quota.prefix)
}

/// Returns a member that has received this state as a snapshot.
fn via_snapshot(world: World) -> World {
    let disk = MemDisk::new();
    let backend = MemBackend::open(&disk).unwrap();
    backend.replace(&mut StateExport::new(world.published())).unwrap();
    backend.sync().unwrap();
    World { disk, machine: ReplicatedState::open(Arc::new(backend), CONFIG).unwrap(), ..world }
}

/// Makes one random change, or replaces the state machine with one that must have the same limits.
fn step(mut world: World, random: &mut Rng, refusals: &mut usize) -> World {
    let prefix = PREFIXES[random.usize(..6)];
    let list = world.published().limits().list();
    match random.u8(..20) {
        0..=2 => {
            let bytes_max = random.bool().then(|| random.u64(..3000));
            let keys_max = random.bool().then(|| random.u64(..12));
            world.run(set_quota(prefix, bytes_max, keys_max)).unwrap();
        }
        3 => _ = world.run(delete_quota(prefix)),
        4 => {
            world.revoke(1).unwrap();
            world.grant(1, 60).unwrap();
        }
        5 => _ = world.delete(delete(&random_key(random), "\0")).unwrap(),
        6 => {
            // The crash may happen between the chunks of a command.
            world = world.restart(random.usize(..40));
            assert_eq!(world.published().limits().list(), list);
        }
        7 => {
            world = via_snapshot(world);
            assert_eq!(world.published().limits().list(), list);
        }
        8 => assert_eq!(loaded(&dumped(&world)).unwrap().published().limits().list(), list),
        _ => {
            let ops: Vec<_> = (0..random.usize(1..6)).map(|_| random_op(random)).collect();
            let expected = expected_refusal(&world, &ops);
            let before = live_keys(&world);
            match write(&mut world, &ops) {
                Ok(refused) => assert_eq!(refused, expected, "{ops:?}"),
                Err(refusal) => assert_eq!(refusal, Refusal::KeyNotFound),
            }
            if expected.is_some() {
                assert_eq!(live_keys(&world), before);
                *refusals += 1;
            }
        }
    }
    world
}

#[test]
fn usage_equals_a_recount_after_any_history() {
    let mut refusals = 0;
    for seed in 0..30 {
        let mut random = Rng::with_seed(seed);
        let mut world = world();
        world.grant(1, 60).unwrap();
        for number in 0..150 {
            if seed % 2 == 0 {
                let small_batch = NonZeroUsize::new(2 * change_memory(3, 0)).unwrap();
                world.machine = world.machine.with_batch_bytes_max(small_batch);
            }
            world = step(world, &mut random, &mut refusals);
            let model = live_keys(&world);
            for quota in world.published().limits().list().quotas {
                let counted = recount(&model, &quota.prefix);
                assert_eq!((quota.keys, quota.bytes), counted, "seed {seed}, step {number}");
            }
        }
    }
    assert!(refusals > 50, "only {refusals} writes were refused");
}
