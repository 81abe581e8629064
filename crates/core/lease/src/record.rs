//! The replicated record of a lease, and the reasons for refusing a lease command.

use units::LeaseId;

/// The longest TTL that a client may request, in seconds. It is etcd's limit; larger TTLs could
/// overflow etcd's clock.
pub const TTL_MAX_S: i64 = 9_000_000_000;

/// The replicated state of a lease, which every member persists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The lease's ID.
    pub id: LeaseId,
    /// The granted TTL in seconds, raised to this member's minimum TTL.
    pub ttl_s: i64,
    /// The remaining time in seconds at the last checkpoint, or 0 if there has been none since the
    /// last renewal.
    pub remaining_s: i64,
}

/// Why a lease command is refused. All members refuse it for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseRefusal {
    /// A lease with this ID exists.
    #[error("the lease already exists")]
    Exists,
    /// The lease does not exist.
    #[error("there is no such lease")]
    NotFound,
    /// The TTL is above [`TTL_MAX_S`].
    #[error("the TTL is too large")]
    TtlTooLarge,
}
