//! Released types that are kept for API compatibility, and conversions to them from the types that
//! replace them.

use alloc::sync::Arc;

use proto::etcdserverpb::{
    AlarmResponse, AuthenticateResponse, CompactionResponse, LeaseGrantResponse,
    LeaseRevokeResponse,
};
use proto::limits::PrefixQuota;
use proto::spliced::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};

use crate::records::members::Members;
use crate::refusal::Refusal;
use crate::verdict::Verdict;

/// The response to a command, with only the revision in its header. [`Verdict`] supersedes this
/// type.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The response to an alarm request: the alarms that it lists or changes.
    Alarm(AlarmResponse),
    /// The response to a login, with the token.
    Authenticate(AuthenticateResponse),
    /// The response to a compaction. At this point the compaction is only scheduled. It is complete
    /// once [`Published::is_compacting`](crate::Published::is_compacting) returns false.
    Compact(CompactionResponse),
    /// The response to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The command succeeded, and either has no response or one that exceeds
    /// [`RESPONSE_BYTES_MAX`](crate::RESPONSE_BYTES_MAX).
    Done,
    /// The response to a lease grant.
    LeaseGrant(LeaseGrantResponse),
    /// The response to a lease revocation.
    LeaseRevoke(LeaseRevokeResponse),
    /// The members after a membership change.
    Members(Arc<Members>),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a range that went through the Raft log.
    Range(RangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
}

impl Outcome {
    /// Always returns `None`. A command that exceeds a prefix quota has no `Outcome`, and is
    /// refused with [`Refusal::NoSpace`]. Use [`Verdict::OverQuota`] to find out which quota it
    /// exceeded.
    #[must_use]
    pub fn exceeded_quota(&self) -> Option<PrefixQuota> {
        None
    }
}

impl TryFrom<Verdict> for Outcome {
    type Error = Refusal;

    fn try_from(verdict: Verdict) -> Result<Self, Refusal> {
        Ok(match verdict {
            Verdict::Alarm(response) => Self::Alarm(response),
            Verdict::Authenticate(response) => Self::Authenticate(response),
            Verdict::Compact(response) => Self::Compact(response),
            Verdict::DeleteRange(response) => Self::DeleteRange(response),
            Verdict::Done | Verdict::V2(_) => Self::Done,
            Verdict::LeaseGrant(response) => Self::LeaseGrant(response),
            Verdict::LeaseRevoke(response) => Self::LeaseRevoke(response),
            Verdict::Members(members) => Self::Members(members),
            Verdict::OverQuota(_) => return Err(Refusal::NoSpace),
            Verdict::Put(response) => Self::Put(response),
            Verdict::Range(response) => Self::Range(response),
            Verdict::Txn(response) => Self::Txn(response),
        })
    }
}
