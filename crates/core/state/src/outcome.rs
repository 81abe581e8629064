//! The results of applied commands.

use alloc::boxed::Box;
use alloc::sync::Arc;

use proto::etcdserverpb::{
    AlarmResponse, AuthenticateResponse, CompactionResponse, LeaseGrantResponse,
    LeaseRevokeResponse,
};
use proto::limits::PrefixQuota;
use proto::spliced::{DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse};
use units::Index;

use crate::records::members::Members;
use crate::refusal::Refusal;

/// The result of a command, for the caller that is waiting for it.
#[derive(Clone, Debug)]
pub struct Completion {
    /// The index of the command's entry.
    pub index: Index,
    /// The command's request ID. It is never 0, because no caller waits for a command without an
    /// ID.
    pub request: u64,
    /// The result.
    pub result: Result<Outcome, Refusal>,
}

/// The state machine's response to a command. A response header contains only the revision; the API
/// layer fills in the other fields.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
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
    /// The put or transaction changed nothing, because it would exceed this prefix quota. The quota
    /// shows the usage that the command would have caused.
    OverQuota(Box<PrefixQuota>),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a range that went through the Raft log.
    Range(RangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The response to a v2 API write.
    V2(Box<Result<v2store::Event, v2store::Rejection>>),
}
