//! The results of commands.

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

/// The result of a command, for the caller that waits for it.
#[derive(Clone, Debug)]
pub struct Completion {
    /// The index of the command's entry.
    pub index: Index,
    /// The request id of the command. It is never 0, because no caller waits for a command without
    /// an id.
    pub request: u64,
    /// The result.
    pub result: Result<Verdict, Refusal>,
}

/// What the state machine answers to a command. A header contains only the revision, and the API
/// layer adds the other fields.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Verdict {
    /// The response to an alarm request: the alarms that it lists or changes.
    Alarm(AlarmResponse),
    /// The response to a login, with the token.
    Authenticate(AuthenticateResponse),
    /// The response to a compaction. The compaction is scheduled at this point. It has finished
    /// when the published store's `finished` has reached its revision.
    Compact(CompactionResponse),
    /// The response to a deletion.
    DeleteRange(DeleteRangeResponse),
    /// The command has succeeded and has no response, or one that exceeds
    /// [`RESPONSE_BYTES_MAX`](crate::RESPONSE_BYTES_MAX).
    Done,
    /// The response to the grant of a lease.
    LeaseGrant(LeaseGrantResponse),
    /// The response to the revocation of a lease.
    LeaseRevoke(LeaseRevokeResponse),
    /// The members after a membership change.
    Members(Arc<Members>),
    /// The put or transaction has changed nothing, because it would exceed this quota of a prefix.
    /// The quota has the usage that the command would have caused.
    OverQuota(Box<PrefixQuota>),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a range that went through the log.
    Range(RangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The answer to a write of the v2 API.
    V2(Box<Result<v2store::Event, v2store::Rejection>>),
}
