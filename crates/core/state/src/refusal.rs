//! The reasons for which the state machine refuses a command or a read.

use proto::etcdserverpb::ResponseHeader;
use units::Revision;

/// Why a valid command was refused. Every member refuses it for the same reason, except for
/// [`NoSpace`](Self::NoSpace).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refusal {
    /// The alarm request has an unknown action.
    #[error("the alarm request has an unknown action")]
    AlarmAction,
    /// The caller lacks permission, or a change to users or roles is invalid.
    #[error(transparent)]
    Auth(#[from] auth::AuthRefusal),
    /// The revision has been compacted.
    #[error("the revision has been compacted")]
    Compacted,
    /// The CORRUPT alarm is active.
    #[error("an alarm says that the cluster's data is corrupt")]
    Corrupt,
    /// The revision is higher than the current revision.
    #[error("the revision is higher than the newest")]
    Future,
    /// The key is empty.
    #[error("the key is empty")]
    KeyLength,
    /// The put sets `ignore_value` or `ignore_lease`, but the key does not exist.
    #[error("the key does not exist")]
    KeyNotFound,
    /// The last voter cannot be removed, because the cluster would have no quorum.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The lease ID is already in use.
    #[error("the lease already exists")]
    LeaseExists,
    /// There is no such lease.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// The TTL is too large.
    #[error("the TTL is too large")]
    LeaseTtlTooLarge,
    /// The quota or the user's limit that is to be deleted does not exist.
    #[error("there is no such limit")]
    LimitNotFound,
    /// The limit's name is empty or too long, or the cluster would have too many limits.
    #[error("the limit is invalid, or there would be too many limits")]
    LimitOutOfBounds,
    /// The member already exists.
    #[error("the member already exists")]
    MemberExists,
    /// There is no such member, or it was removed. A removed member cannot be added again.
    #[error("there is no such member")]
    MemberNotFound,
    /// The member to promote is not a learner.
    #[error("the member is not a learner")]
    MemberNotLearner,
    /// The stored data has reached the quota, or would exceed it with this command. If the NOSPACE
    /// alarm refused the command, it changed nothing. If this member found the quota exceeded while
    /// applying the command, the command's changes still take effect.
    #[error("the stored data has reached its quota")]
    NoSpace,
    /// A peer URL belongs to another member.
    #[error("a peer URL belongs to another member")]
    PeerUrlExists,
    /// Another change of the registry was applied first.
    #[error("the registry has changed since it was read")]
    RegistryChanged,
    /// The registry would exceed its size limit.
    #[error("the registry is full")]
    RegistryFull,
    /// The cluster would have too many learners.
    #[error("the cluster would have too many learners")]
    TooManyLearners,
    /// The command is unknown, or the cluster has not yet enabled it by raising its command
    /// [`Level`](crate::Level).
    #[error("the command is not supported")]
    Unsupported,
}

impl From<mvcc::Refused> for Refusal {
    fn from(refused: mvcc::Refused) -> Self {
        match refused {
            mvcc::Refused::Compacted => Self::Compacted,
            mvcc::Refused::Future => Self::Future,
        }
    }
}

impl From<lease::LeaseRefusal> for Refusal {
    fn from(refusal: lease::LeaseRefusal) -> Self {
        match refusal {
            lease::LeaseRefusal::Exists => Self::LeaseExists,
            lease::LeaseRefusal::NotFound => Self::LeaseNotFound,
            lease::LeaseRefusal::TtlTooLarge => Self::LeaseTtlTooLarge,
        }
    }
}

/// Returns a response header that contains only the revision.
pub(crate) fn header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: revision.0, ..ResponseHeader::default() })
}
