//! Tests of the database files and v2 store JSON that are exchanged with etcd members.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{Backend, Fault, MemBackend, MemDisk};
use bytes::Bytes;
use mvcc::RevisionKey;
use units::{NodeId, Revision};

use super::{mixed, mixed_with_auth, set_etcd_version, url};
use crate::database::{
    KEY, META, MixedClusterState, STORAGE_VERSION, V2, dump_for_etcd, stream_from_etcd,
};
use crate::mixed::{V2Content, V2StoreSnapshot, read_store, write_store};
use crate::tests::database::{Buckets, assert_equal, collect_buckets, file, random_world};
use crate::tests::imported::with_a_missing_lease;
use crate::tests::v2::set;
use crate::tests::world::v2_command;
use crate::tests::world::{CONFIG, World, member};
use crate::{Level, Member, MemberChange, Members, ReplicatedState, Version, downgrade_to, read};

pub(super) fn dumped(world: &World) -> Buckets {
    collect_buckets(|visit| dump_for_etcd(world.published(), visit))
}

/// Loads `buckets` as a snapshot from an etcd `3.minor` member. The members, the applied position
/// and the v2 data come from `source`.
pub(super) fn load_from_etcd(
    buckets: &Buckets,
    source: &World,
    minor: u16,
) -> Result<World, Fault> {
    let engine = || MemBackend::open(&MemDisk::new()).unwrap();
    let members = &source.published().members;
    let v2 = source.published().v2_content()?;
    let state = MixedClusterState {
        v2: read_store(&write_store(members, None, &v2)).unwrap().v2,
        members: Members::clone(members),
        applied: source.published().applied,
        version: Some(Version::etcd(minor)),
        mixed_version: Version::etcd(4),
    };
    let into = engine();
    let mut order = Vec::new();
    stream_from_etcd(&file(buckets), &engine(), &state, &mut |records| {
        while let Some((table, key, _)) = records.next()? {
            order.push((table.id, key));
        }
        Ok(())
    })?;
    assert!(order[0].0 == 0 && order.is_sorted_by(|one, next| one < next));
    stream_from_etcd(&file(buckets), &engine(), &state, &mut |records| into.replace(records))?;
    let machine = ReplicatedState::open(Arc::new(into), CONFIG).unwrap();
    Ok(World { machine, log: source.log.clone(), ..World::new() })
}

#[test]
fn a_mixed_cluster_state_round_trips_through_etcds_format() {
    for seed in 0..20 {
        let mut original = random_world(seed);
        original.run(set_etcd_version(6)).unwrap();
        original.run_from_etcd(downgrade_to(Some(Version::etcd(5)))).unwrap();
        original.change(&MemberChange::Add(member(1, &url(1)))).unwrap();
        let copy = load_from_etcd(&dumped(&original), &original, 6).unwrap();
        assert_equal(&original, &copy);
        let one = original.published();
        let other = copy.published();
        assert_eq!(read::hash_all(one), read::hash_all(other));
        assert_eq!((one.applied, one.downgrade), (other.applied, other.downgrade));
        assert_eq!(one.is_compacting(), other.is_compacting());
        assert_eq!((other.level, other.mixed_version()), (Level::FIRST, Some(Version::etcd(6))));
    }
}

#[test]
fn a_file_for_etcd_has_the_cluster_versions_and_no_v2_store() {
    for (minor, storage) in [(4, None), (5, None), (6, Some("3.6.0")), (7, Some("3.7.0"))] {
        let buckets = dumped(&mixed(minor));
        let file = file(&buckets);
        assert_eq!(file.cluster_version(), Ok(Some(Version::etcd(minor))));
        let revision = file.read_value("auth", b"authRevision", |bytes| Some(bytes.to_vec()));
        assert_eq!(revision, Ok(Some(1_u64.to_be_bytes().to_vec())));
        let found = file.read_value(META, STORAGE_VERSION, |text| Some(text.to_vec())).unwrap();
        assert_eq!(found.as_deref(), storage.map(str::as_bytes));
    }
    let mut world = World::new();
    world.raise_level(Level::V2);
    world.run(v2_command(&set("/k", "v"))).unwrap();
    assert!(!dumped(&world).contains_key(V2));
}

#[test]
fn no_key_is_attached_to_a_missing_lease() {
    let mut world = load_from_etcd(&with_a_missing_lease(), &World::new(), 5).unwrap();
    assert_eq!(world.grant(5, 60), Ok(60));
    assert!(world.lease_keys(5).is_empty());
    world.put_leased("b", 5).unwrap();
    world.revoke(5).unwrap();
    assert_eq!(world.keys(), ["a", "c", "d"]);
    assert_eq!(world.lease_keys(6), ["d"]);
}

#[test]
fn a_file_that_would_diverge_from_etcd_is_refused() {
    let world = mixed_with_auth(5);
    let error = |buckets: &Buckets, minor| {
        load_from_etcd(buckets, &world, minor).map(drop).unwrap_err().to_string()
    };
    let intact = dumped(&world);
    assert!(load_from_etcd(&intact, &world, 5).unwrap().published().auth.is_enabled());
    assert!(error(&intact, 4).contains("authentication"));
    let mut bumped = intact.clone();
    let mut damaged = intact;
    let (key, length) = RevisionKey::first(Revision(1000)).etcd_key(false);
    let record = (Bytes::copy_from_slice(&key[..length]), Bytes::new());
    bumped.entry(KEY.into()).or_default().push(record);
    assert!(error(&bumped, 5).contains("--bump-revision"));
    damaged.get_mut("cluster").unwrap().push(("downgrade".into(), "{".into()));
    assert!(error(&damaged, 5).contains("downgrade"));
}

#[test]
fn members_and_the_version_round_trip_through_the_v2_store_json() {
    let mut members = Members::default();
    let learner = Member { is_learner: true, name: "one".into(), ..member(u64::MAX, &url(1)) };
    members.current.extend([(NodeId(u64::MAX), learner), (NodeId(2), member(2, &url(2)))]);
    members.removed.insert(NodeId(0xab));
    for (members, version) in [(members, Some(Version::etcd(5))), (Members::default(), None)] {
        let read = read_store(&write_store(&members, version, &V2Content::default()));
        assert_eq!(read, Some(V2StoreSnapshot { members, version, v2: V2Content::default() }));
    }
    let parse_with_children =
        |top: &str| read_store(["{\"Root\":{\"Children\":", top, "}}"].concat().as_bytes());
    for malformed in [
        r#"{"1":{"Children":{"k":{"Value":"v"}}}}"#,
        r#"{"0":{"Children":{"version":{"Value":"three"}}}}"#,
        r#"{"0":{"Children":{"members":{"Children":{"1":{"Children":{}}}}}}}"#,
        r#"{"0":{"Children":{"removed_members":{"Children":{"x":{}}}}}}"#,
    ] {
        assert_eq!(parse_with_children(malformed), None);
    }
    assert_eq!([read_store(b""), read_store(b"{}"), read_store(b"[]")], [None, None, None]);
}
