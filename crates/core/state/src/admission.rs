//! Decides whether this member may propose a write.
//!
//! This is the only check of space and of a mixed cluster's restrictions before a proposal. Two
//! later checks remain, because they see what the proposer cannot: the node rejects proposals when
//! the leader's disk is full, and apply enforces alarms and the exact quota in log order.

use crate::open::Forbidden;
use crate::{Command, MemberChange, Published, StorageQuota, cost};

/// A write that is about to be proposed.
#[derive(Clone, Copy, Debug)]
pub enum ProposedWrite<'a> {
    /// A command, and the space that this member has for it.
    Command(&'a Command, AvailableSpace),
    /// A membership change. It needs no space, so that a full cluster can be repaired.
    MemberChange(&'a MemberChange),
}

/// The limits on the space that a command may use.
#[derive(Clone, Copy, Debug)]
pub struct AvailableSpace {
    /// The member's `--quota-backend-bytes`, which the cluster's shared setting overrides. `None`
    /// leaves the quota to apply.
    pub quota: Option<StorageQuota>,
    /// Whether the member's disk is nearly full.
    pub is_disk_low: bool,
}

impl AvailableSpace {
    /// Leaves only the restrictions of a mixed cluster to check.
    pub const UNLIMITED: Self = Self { quota: None, is_disk_low: false };
}

/// Why a write is rejected before it is proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteRejection {
    /// etcd may be a member of the cluster, and would not apply the write as etcdd does.
    #[error(transparent)]
    MixedCluster(Forbidden),
    /// The write would exceed the backend quota. As in etcd, the caller raises the NOSPACE alarm.
    #[error("the backend quota would be exceeded")]
    BackendQuota,
    /// The member's disk is nearly full. This needs no alarm, because it ends when space is freed.
    #[error("the disk is nearly full")]
    DiskLow,
}

/// Checks a write against the member's published state, without reading the engine.
///
/// Commands that add no data, such as deletions and compactions, need no space, so clients can
/// always free some. Proposals in flight are not counted against the quota.
///
/// # Errors
///
/// Returns the first reason that applies, in the order of [`WriteRejection`].
#[inline]
pub fn admit(state: &Published, write: ProposedWrite<'_>) -> Result<(), WriteRejection> {
    let forbidden = match write {
        ProposedWrite::Command(command, _) => state.forbids(command),
        ProposedWrite::MemberChange(change) => state.forbids_change(change),
    };
    if let Some(forbidden) = forbidden {
        return Err(WriteRejection::MixedCluster(forbidden));
    }
    let ProposedWrite::Command(command, space) = write else { return Ok(()) };
    let cost = cost(command);
    let fits = |quota: StorageQuota| quota.or_shared(state.registry()).allows(state.size(), cost);
    if !space.quota.is_none_or(fits) {
        return Err(WriteRejection::BackendQuota);
    }
    if cost > 0 && space.is_disk_low {
        return Err(WriteRejection::DiskLow);
    }
    Ok(())
}
