//! The results of commands.

use alloc::sync::Arc;

use prost::Message;
use proto::etcdserverpb::{
    AlarmResponse, AuthenticateResponse, CompactionResponse, LeaseGrantResponse,
    LeaseRevokeResponse, ResponseHeader,
};
use proto::limits::PrefixQuota;
use proto::spliced::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};
use units::{Index, Revision};

use crate::members::Members;

/// The result of a command, for the caller that waits for it.
#[derive(Clone, Debug)]
pub struct Completion {
    /// The index of the command's entry.
    pub index: Index,
    /// The request id of the command. It is never 0, because no caller waits for a command without
    /// an id.
    pub request: u64,
    /// The result.
    pub result: Result<Outcome, Refusal>,
}

/// The response to a command. If it has a header, the header contains only the revision, and the
/// API layer adds the other fields.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The response to an alarm request: the alarms that it lists or changes.
    Alarm(AlarmResponse),
    /// The response to a login, with the token.
    Authenticate(AuthenticateResponse),
    /// The response to a compaction. The compaction is scheduled at this point. It has finished
    /// when the published store's `finished` has reached its revision.
    Compact(CompactionResponse),
    /// The response to a deletion. For a put or a transaction, this is a refusal: see
    /// [`exceeded_quota`](Self::exceeded_quota).
    DeleteRange(DeleteRangeResponse),
    /// The command has succeeded and has no response, or one that exceeds
    /// [`ANSWER_BYTES_MAX`](crate::ANSWER_BYTES_MAX).
    Done,
    /// The response to the grant of a lease.
    LeaseGrant(LeaseGrantResponse),
    /// The response to the revocation of a lease.
    LeaseRevoke(LeaseRevokeResponse),
    /// The members after a membership change.
    Members(Arc<Members>),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a range that went through the log.
    Range(RangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
}

impl Outcome {
    /// The quota of a prefix that a put or a transaction would have exceeded, with the usage that
    /// it would have had. Such a command has changed nothing. [`Refusal`] is released and cannot
    /// name a prefix, so a deletion without a header carries this refusal.
    #[must_use]
    #[inline]
    pub fn exceeded_quota(&self) -> Option<PrefixQuota> {
        let Self::DeleteRange(DeleteRangeResponse { header: None, prev_kvs, .. }) = self else {
            return None;
        };
        PrefixQuota::decode(&prev_kvs.first()?[..]).ok()
    }

    /// The outcome of a command that would exceed this quota.
    pub(crate) fn over_quota(quota: &PrefixQuota) -> Self {
        let prev_kvs = alloc::vec![quota.encode_to_vec().into()];
        Self::DeleteRange(DeleteRangeResponse { header: None, deleted: 0, prev_kvs })
    }
}

/// Why a valid command was refused. Every member refuses it for the same reason, except for
/// [`NoSpace`](Self::NoSpace).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refusal {
    /// The alarm request has an unknown action.
    #[error("the alarm request has an unknown action")]
    AlarmAction,
    /// The caller has no permission, or a change of users or roles is refused.
    #[error(transparent)]
    Auth(#[from] auth::Refusal),
    /// The revision has been compacted.
    #[error("the revision has been compacted")]
    Compacted,
    /// An alarm says that the cluster's data is corrupt.
    #[error("an alarm says that the cluster's data is corrupt")]
    Corrupt,
    /// The revision is higher than the newest.
    #[error("the revision is higher than the newest")]
    Future,
    /// The key is empty.
    #[error("the key is empty")]
    KeyLength,
    /// The key whose value or lease is to be kept does not exist.
    #[error("the key does not exist")]
    KeyNotFound,
    /// The last voter cannot be removed, because the cluster would have no quorum.
    #[error("the last voter cannot be removed")]
    LastVoter,
    /// The lease's id is in use.
    #[error("the lease already exists")]
    LeaseExists,
    /// There is no such lease.
    #[error("there is no such lease")]
    LeaseNotFound,
    /// The TTL is too large.
    #[error("the TTL is too large")]
    LeaseTtlTooLarge,
    /// The member already exists.
    #[error("the member already exists")]
    MemberExists,
    /// There is no such member, or it was removed. A removed member cannot be added again.
    #[error("there is no such member")]
    MemberNotFound,
    /// The member to promote is not a learner.
    #[error("the member is not a learner")]
    MemberNotLearner,
    /// The stored data has reached the quota, or would exceed it with this command. If an alarm
    /// refused the command, it changed nothing. If this member found the quota exceeded while it
    /// applied the command, the command's changes are kept.
    #[error("the stored data has reached its quota")]
    NoSpace,
    /// A peer URL belongs to another member.
    #[error("a peer URL belongs to another member")]
    PeerUrlExists,
    /// The cluster would have too many learners.
    #[error("the cluster would have too many learners")]
    TooManyLearners,
    /// The command is unknown, or the cluster's level does not include it yet.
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

impl From<lease::Refusal> for Refusal {
    fn from(refusal: lease::Refusal) -> Self {
        match refusal {
            lease::Refusal::Exists => Self::LeaseExists,
            lease::Refusal::NotFound => Self::LeaseNotFound,
            lease::Refusal::TtlTooLarge => Self::LeaseTtlTooLarge,
        }
    }
}

/// A response header that contains only the revision.
pub(crate) fn header(revision: Revision) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: revision.0, ..ResponseHeader::default() })
}
