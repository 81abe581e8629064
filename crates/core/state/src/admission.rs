//! Decides whether this member may propose a write. The write must fit the storage quota and the
//! disk. In a mixed cluster, etcd must also be able to apply it.
//!
//! No other code checks these conditions before a proposal. Two later checks use information that
//! the proposer lacks: the Raft node rejects proposals when the leader's disk is full, and the
//! state machine enforces alarms and the exact quota when it applies the entry.

use crate::mixed::Forbidden;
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
    /// The member's `--quota-backend-bytes`, which a cluster-wide setting can override. With
    /// `None`, the quota is checked only when the command is applied.
    pub quota: Option<StorageQuota>,
    /// Whether the member's disk is nearly full.
    pub is_disk_low: bool,
}

impl AvailableSpace {
    /// No space limits, so that only the restrictions of a mixed cluster are checked.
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
    /// The member's disk is nearly full. No alarm is raised, because writes are accepted again as
    /// soon as space is freed.
    #[error("the disk is nearly full")]
    DiskLow,
}

/// Checks a write against the member's latest applied state, without reading the storage engine.
///
/// Commands that add no data, such as deletions and compactions, need no space, so clients can
/// always free some. Proposals in flight are not counted against the quota.
///
/// # Errors
///
/// Returns the first reason that applies, in the order of the variants of [`WriteRejection`].
#[inline]
pub fn check_write(state: &Published, write: ProposedWrite<'_>) -> Result<(), WriteRejection> {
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
