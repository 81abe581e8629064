//! Which writes a member may propose.

use super::world::{VERSION, World, delete, put};
use crate::admission::{AvailableSpace, ProposedWrite, WriteRejection, check_write};
use crate::mixed::ClusterTransition;
use crate::mixed::Forbidden;
use crate::{Command, Level, MemberChange, StorageQuota, cost, downgrade_to};

const FULL: AvailableSpace =
    AvailableSpace { quota: Some(StorageQuota { bytes_max: Some(1) }), is_disk_low: true };

fn check(world: &World, command: &Command, space: AvailableSpace) -> Result<(), WriteRejection> {
    check_write(world.published(), ProposedWrite::Command(command, space))
}

#[test]
fn a_put_needs_space_within_the_quota_and_on_the_disk() {
    let world = World::new();
    let command = Command { put: Some(put("a", "1")), ..Command::default() };
    let size = world.published().size() + cost(&command);
    let with_quota = |bytes| AvailableSpace {
        quota: Some(StorageQuota { bytes_max: Some(bytes) }),
        is_disk_low: false,
    };
    assert_eq!(check(&world, &command, with_quota(size + 1)), Ok(()));
    assert_eq!(check(&world, &command, with_quota(size)), Err(WriteRejection::BackendQuota));
    assert_eq!(check(&world, &command, FULL), Err(WriteRejection::BackendQuota));
    let low_disk = AvailableSpace { quota: None, ..FULL };
    assert_eq!(check(&world, &command, low_disk), Err(WriteRejection::DiskLow));
}

#[test]
fn a_full_member_admits_deletions_and_membership_changes() {
    let world = World::new();
    let command = Command { delete_range: Some(delete("a", "")), ..Command::default() };
    assert_eq!(check(&world, &command, FULL), Ok(()));
    let removal = MemberChange::Remove { id: units::NodeId(1) };
    assert_eq!(check_write(world.published(), ProposedWrite::MemberChange(&removal)), Ok(()));
}

#[test]
fn a_mixed_cluster_rejects_what_etcd_would_apply_differently() {
    let mut world = World::new();
    world.raise_level(Level::MIGRATION);
    let downgrade = downgrade_to(None);
    assert_eq!(check(&world, &downgrade, AvailableSpace::UNLIMITED), Ok(()));
    world.run(ClusterTransition::Reopen(VERSION).command(&world.published().members)).unwrap();
    let rejection = WriteRejection::MixedCluster(Forbidden::Downgrade);
    assert_eq!(check(&world, &downgrade, AvailableSpace::UNLIMITED), Err(rejection));
}
