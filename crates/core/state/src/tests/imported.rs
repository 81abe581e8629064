//! Tests of two oddities that occur only in data imported from etcd: keys that refer to a missing
//! lease, and permissions with an empty key.

use alloc::vec;
use core::num::NonZeroUsize;

use prost::Message;
use proto::authpb::Role;
use proto::etcdserverpb::LeaseGrantRequest;

use super::database::{Buckets, dumped, loaded};
use super::users::{put_command, with_auth, with_user};
use super::world::{World, put};
use crate::{Command, Level, Refusal};

/// Returns a database in which `a`, `b` and `c` refer to lease 5, which is missing, and `d` has
/// lease 6.
pub(super) fn with_a_missing_lease() -> Buckets {
    let mut world = World::new();
    for (key, id) in [("a", 5), ("b", 5), ("c", 5), ("d", 6)] {
        assert!(matches!(world.grant(id, 60), Ok(60) | Err(Refusal::LeaseExists)));
        world.put_leased(key, id).expect("the lease exists");
    }
    let mut buckets = dumped(&world);
    buckets.get_mut("lease").expect("there are leases").remove(0);
    buckets
}

#[test]
fn a_key_with_a_missing_lease_outlives_a_later_lease_with_that_id() {
    for batch_bytes_max in [NonZeroUsize::MIN, NonZeroUsize::MAX] {
        let mut world = loaded(&with_a_missing_lease()).expect("it is valid");
        world.machine = world.machine.with_batch_bytes_max(batch_bytes_max);
        world.raise_level(Level::IMPORTED);
        assert_eq!(world.grant(5, 60), Ok(60));
        assert!(world.lease_keys(5).is_empty());
        // A put attaches the key, even though the key already has this lease ID.
        world.put_leased("b", 5).expect("the lease exists");
        world.revoke(5).expect("the lease exists");
        assert_eq!(world.keys(), ["a", "c", "d"]);
        assert_eq!(world.get("a").map(|record| record.lease), Some(5));
        assert_eq!(world.lease_keys(6), ["d"]);
    }
}

#[test]
fn granting_the_id_of_a_missing_lease_requires_the_imported_level() {
    let mut world = loaded(&with_a_missing_lease()).expect("it is valid");
    for (id, level) in [(5, Level::IMPORTED), (6, Level::FIRST), (7, Level::FIRST)] {
        let lease_grant = Some(LeaseGrantRequest { id, ttl: 60 });
        let grant = Command { lease_grant, ..Command::default() };
        assert_eq!(world.published().level_for(&grant), Ok(Ok(level)));
    }
    // If a member of an older release proposes the grant anyway, all members follow the old rule,
    // and attach the keys.
    assert_eq!(world.grant(5, 60), Ok(60));
    assert_eq!(world.lease_keys(5), ["a", "b", "c"]);
}

#[test]
fn a_permission_with_an_empty_key_grants_nothing() {
    let mut buckets = dumped(&with_auth());
    let (_, stored) = &mut buckets.get_mut("authRoles").expect("there is a role")[0];
    let mut role = Role::decode(stored.clone()).expect("it is a role");
    let mut everything = role.key_permission[0].clone();
    everything.key = vec![].into();
    everything.range_end = vec![0].into();
    role.key_permission.insert(0, everything);
    *stored = role.encode_to_vec().into();
    let mut world = loaded(&buckets).expect("it is valid");
    let revision = world.published().auth.revision();
    let put_as_ann = |key| with_user("ann", revision, put_command(put(key, "1")));
    let denied = Refusal::Auth(auth::AuthRefusal::Denied);
    assert_eq!(world.published().level_for(&put_as_ann("a")), Ok(Ok(Level::FIRST)));
    assert_eq!(world.published().level_for(&put_as_ann("z")), Ok(Err(denied)));
    // If a member of an older release proposes the put anyway, all members follow the old rule, and
    // allow it.
    assert!(world.run(put_as_ann("z")).is_ok());
    world.raise_level(Level::IMPORTED);
    assert_eq!(world.run(put_as_ann("z")), Err(denied));
    assert!(world.run(put_as_ann("a")).is_ok());
}
