//! Tests of v2 API writes that clients send through the etcd members of a mixed cluster.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroUsize;

use prost::Message;
use proto::etcdserverpb::AlarmType;
use units::NodeId;

use super::files::{dumped, load_from_etcd};
use super::{mixed, set_etcd_version, url, v2_request};
use crate::mixed::ClusterTransition;
use crate::mixed::{Forbidden, V2Request};
use crate::tests::v2::set;
use crate::tests::world::v2_command;
use crate::tests::world::{World, bytes, member};
use crate::v2::{self, Node, Path, Request};
use crate::{Command, Halt, Level, MemberChange, Outcome, Version, read};

const EXPIRY_NS: i64 = 1_800_000_000_000_000_001;

fn request(method: &str, path: &str, value: &str) -> V2Request {
    let method = method.into();
    let path = bytes(path);
    let value = bytes(value);
    V2Request { method, path, value, ..V2Request::default() }
}

/// Applies the request, and returns etcd's v2 index afterwards.
fn apply(world: &mut World, request: &V2Request) -> u64 {
    let data = request.encode_to_vec();
    assert!(world.published().admits_proposal(&data.clone().into()));
    world.apply_bytes(data).unwrap();
    index(world)
}

fn index(world: &World) -> u64 {
    world.published().v2_content().unwrap().index
}

fn paths(world: &World) -> Vec<String> {
    let path = |node: &Node| String::from_utf8_lossy(node.stored_path()).into_owned();
    world.published().v2().unwrap().nodes().unwrap().iter().map(path).collect()
}

#[test]
fn v2_writes_follow_etcds_index_which_also_counts_member_and_version_changes() {
    let mut world = mixed(5);
    world.change(&MemberChange::Add(member(1, &url(1)))).unwrap();
    world.change(&MemberChange::Add(member(2, &url(2)))).unwrap();
    world.change(&MemberChange::Add(member(2, &url(2)))).unwrap_err();
    world.change(&MemberChange::Remove { id: NodeId(2) }).unwrap();
    assert_eq!(apply(&mut world, &request("PUT", "/0/members/1/attributes", "{}")), 6);
    assert_eq!(apply(&mut world, &request("PUT", "/0/members/2/attributes", "{}")), 6);
    world.raise_alarm(AlarmType::Nospace);
    assert_eq!(apply(&mut world, &request("PUT", "/1/k", "a")), 7);
    for (prev_index, expected) in [(6, 7), (7, 8)] {
        let swap = V2Request { prev_index, ..request("PUT", "/1/k", "b") };
        assert_eq!(apply(&mut world, &swap), expected);
    }
    let delete = V2Request { prev_value: bytes("b"), ..request("DELETE", "/1/k", "") };
    assert_eq!(apply(&mut world, &delete), 9);
    let mut world = world.restart(usize::MAX);
    apply(&mut world, &request("POST", "/1/q", "job"));
    assert_eq!(paths(&world), ["/1/q", "/1/q/00000000000000000010"]);
}

#[test]
fn only_etcd_3_4_updates_a_directory() {
    for (minor, expected) in [(4, 3), (5, 2)] {
        let mut world = mixed(minor);
        apply(&mut world, &request("PUT", "/1/d/k", "v"));
        let update = V2Request { prev_exist: Some(true), ..request("PUT", "/1/d", "") };
        assert_eq!(apply(&mut world, &update), expected);
    }
}

#[test]
fn an_expiry_is_proposed_as_a_v2_sync_and_counts_each_key_across_chunks() {
    let mut world = mixed(5);
    world.machine = world.machine.with_batch_bytes_max(NonZeroUsize::MIN);
    for number in 0..5 {
        let put = request("PUT", &format!("/1/{number}"), "v");
        apply(&mut world, &V2Request { expiry_ns: EXPIRY_NS + number, ..put });
    }
    let sync = Command { id: 7, ..v2_command(&Request::sync(EXPIRY_NS + 3)) };
    assert_eq!(mixed(6).published().forbids(&sync), Some(Forbidden::V2Api));
    assert_eq!(world.published().forbids(&sync), None);
    let data = world.published().encode(&sync);
    assert!(!mixed(6).published().admits_proposal(&data));
    let done = world.apply_bytes(data.to_vec()).unwrap().completions.remove(0);
    assert_eq!((done.request, done.result), (7, Ok(Outcome::Done)));
    assert_eq!(paths(&world), ["/1/4"]);
    assert_eq!(index(&world), 10);
}

#[test]
fn a_member_loaded_from_a_snapshot_still_matches_the_others_after_finish() {
    let mut original = mixed(5);
    original.change(&MemberChange::Add(member(1, &url(1)))).unwrap();
    let directory = V2Request { is_directory: true, ..request("PUT", "/1/d", "") };
    apply(&mut original, &V2Request { expiry_ns: EXPIRY_NS, ..directory });
    apply(&mut original, &request("PUT", "/1/_hidden/k", ""));
    apply(&mut original, &request("PUT", "/2/users/root", "{}"));
    let mut copy = load_from_etcd(&dumped(&original), &original, 5).unwrap();
    assert_eq!(copy.published().v2_content(), original.published().v2_content());
    for world in [&mut original, &mut copy] {
        assert_eq!(apply(world, &request("POST", "/1/d", "job")), 6);
        assert_eq!(
            world.run(ClusterTransition::Finish.command(&world.published().members)),
            Ok(Outcome::Done)
        );
        assert_eq!(paths(world).len(), 7);
        let halt = world.apply_bytes(v2_request("PUT", "/1/k", "v")).unwrap_err();
        assert!(matches!(halt, Halt::Incompatible { .. }), "{halt}");
    }
    assert_eq!(read::hash_all(copy.published()), read::hash_all(original.published()));
}

#[test]
fn upgrading_to_3_6_drops_the_v2_store() {
    let mut world = mixed(5);
    apply(&mut world, &request("PUT", "/1/k", "v"));
    world.run_from_etcd(set_etcd_version(6)).unwrap();
    assert!(!world.published().v2_summary().is_used);
}

#[test]
fn reopening_for_etcd_3_5_keeps_v2_keys_if_json_can_hold_them() {
    let mut world = World::new();
    let version = Version::etcd(5);
    world.change(&MemberChange::Add(member(1, &url(1)))).unwrap();
    world.raise_level(Level::MIGRATION);
    let mut binary = Request::new(v2::Method::Put, &Path::key(b"/k"));
    binary.value = alloc::vec![0xff_u8].into();
    world.run(v2_command(&binary)).unwrap();
    assert!(world.published().obstacles_to_reopen(version).unwrap()[0].contains("UTF-8"));
    world.run(v2_command(&set("/k", "v"))).unwrap();
    assert_eq!(
        world.run(ClusterTransition::Reopen(version).command(&world.published().members)),
        Ok(Outcome::Done)
    );
    assert_eq!(apply(&mut world, &request("PUT", "/1/other", "v")), 6);
    assert_eq!(paths(&world), ["/1/k", "/1/other"]);
    let copy = load_from_etcd(&dumped(&world), &world, 5).unwrap();
    assert_eq!(read::hash_all(copy.published()), read::hash_all(world.published()));
}
