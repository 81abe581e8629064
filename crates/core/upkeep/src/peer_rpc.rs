//! The RPCs that members send each other outside of Raft, and their wire format.
//!
//! A message is a version byte followed by protobuf. A member does not respond to a request that it
//! cannot decode, so members of different releases can share a cluster.
//!
//! Unless peers use TLS, the caller might not be a member. So responses contain no keys, values or
//! users.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::{Enumeration, Message, Oneof};
use proto::autopilotpb::EventList;
use proto::etcdserverpb::HashKvResponse;
use proto::upgradepb;
use state::{Members, Refusal};
use units::NodeId;

use crate::digest::Digest;
use crate::request_error::{RequestError, TimeoutCause};

/// The version of the encoding.
const VERSION: u8 = 1;

/// A request to another member.
#[derive(Clone, Copy, PartialEq, Eq, Oneof)]
#[non_exhaustive]
pub enum PeerRequest {
    /// Renews the lease with this ID. Only the leader can do that.
    #[prost(int64, tag = "1")]
    KeepAlive(i64),
    /// Requests a lease's remaining TTL. Only the leader knows it.
    #[prost(message, tag = "2")]
    TimeToLive(LeaseTtlQuery),
    /// Promotes the learner with this ID. Only the leader knows whether the learner is ready.
    #[prost(uint64, tag = "3")]
    Promote(u64),
    /// Requests the etcd version that the member implements.
    #[prost(message, tag = "4")]
    Version(()),
    /// Requests the member's keyspace hash at this revision; 0 means the latest.
    #[prost(int64, tag = "5")]
    Hash(i64),
    /// Requests the highest command level that the member supports.
    #[prost(message, tag = "6")]
    Level(()),
    /// Requests a hash for a corruption check.
    #[prost(message, tag = "7")]
    CheckHash(CheckHashRequest),
    /// Runs one step of a repair.
    #[prost(message, tag = "8")]
    Repair(RepairStep),
    /// Requests the member's [`PeerStatusReport`]. etcd does not respond.
    #[prost(message, tag = "9")]
    Status(()),
    /// Queries whether the member has found the journal's database to be full. Only members that
    /// use a journal send this.
    #[prost(message, tag = "10")]
    JournalFull(()),
    /// Requests the member's etcdd release. etcd does not respond.
    #[prost(message, tag = "11")]
    Release(()),
    /// Requests the member's [`ProbeReport`].
    #[prost(message, tag = "12")]
    Probe(()),
    /// Requests the member's [`ReconcilerSettings`].
    #[prost(message, tag = "13")]
    ReconcilerSettings(()),
    /// Requests the cluster events that the member has recorded since it started.
    #[prost(message, tag = "14")]
    Events(()),
    /// Requests the member's [`PeerFeatures`]. etcd does not respond.
    #[prost(message, tag = "15")]
    Features(()),
}

/// A response to a [`PeerRequest`]. Tag 11 is reserved.
#[derive(Clone, PartialEq, Oneof)]
#[non_exhaustive]
pub enum PeerResponse {
    /// The request failed with this error code. [`PeerResponse::into_result`] decodes it.
    #[prost(uint32, tag = "1")]
    Refused(u32),
    /// The renewed lease's TTL in seconds; 0 if the lease does not exist.
    #[prost(int64, tag = "2")]
    Renewed(i64),
    /// The lease's remaining TTL.
    #[prost(message, tag = "3")]
    TimeToLive(LeaseTtlReply),
    /// The request succeeded.
    #[prost(message, tag = "4")]
    Done(()),
    /// The version of etcd that the member implements.
    #[prost(string, tag = "5")]
    Version(String),
    /// The hash of the keyspace.
    #[prost(message, tag = "6")]
    HashReport(HashReport),
    /// The highest command level that the member supports.
    #[prost(uint32, tag = "7")]
    Level(u32),
    /// The work takes longer than the RPC timeout, and is still running. The member has already
    /// waited for a while, so the caller can resend the request immediately.
    #[prost(message, tag = "8")]
    Pending(()),
    /// The voters of the cluster.
    #[prost(message, tag = "9")]
    Voters(VoterList),
    /// The digest of the state that the member retains for a repair.
    #[prost(message, tag = "10")]
    Digest(Digest),
    /// The reason why a repair step failed.
    #[prost(string, tag = "12")]
    RepairFailed(String),
    /// The member's migration status and capabilities.
    #[prost(message, tag = "13")]
    Status(PeerStatusReport),
    /// The migration cannot be finished, or the cluster cannot be made mixed. Only an
    /// operator receives this response.
    #[prost(message, tag = "14")]
    Blocked(MigrationBlockers),
    /// Whether the journal's database is full.
    #[prost(bool, tag = "15")]
    JournalFull(bool),
    /// The reason why the member is out of service, that is, why it votes but does not serve its
    /// data. This is sent instead of [`Status`](Self::Status), so that no peer treats the member as
    /// ready.
    #[prost(string, tag = "16")]
    OutOfService(String),
    /// The member's etcdd release.
    #[prost(string, tag = "17")]
    Release(String),
    /// The releases of all members. Only an operator receives this response.
    #[prost(message, tag = "18")]
    Releases(upgradepb::StatusResponse),
    /// A [`ProbeReport`].
    #[prost(enumeration = "ProbeReport", tag = "19")]
    Probe(i32),
    /// The member's settings for the reconciler.
    #[prost(message, tag = "20")]
    ReconcilerSettings(ReconcilerSettings),
    /// The cluster events that the member has recorded.
    #[prost(message, tag = "21")]
    Events(EventList),
    /// The response to [`PeerRequest::Features`].
    #[prost(message, tag = "22")]
    Features(PeerFeatures),
}

/// A member's settings that let its peers skip unnecessary work.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PeerFeatures {
    /// The format in which the member accepts a snapshot as raw storage engine files; empty if it
    /// accepts none.
    #[prost(string, tag = "1")]
    pub image_format: String,
    /// Whether the member compares compaction hashes while it is the leader.
    #[prost(bool, tag = "2")]
    pub checks_compactions: bool,
}

/// The settings of a member that the leader's reconciler uses to choose voters and leaders.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReconcilerSettings {
    /// Whether the member runs with the autopilot.
    #[prost(bool, tag = "1")]
    pub has_autopilot: bool,
    /// Whether the member is a read replica, which stays a learner.
    #[prost(bool, tag = "2")]
    pub is_replica: bool,
    /// The member's leader priority.
    #[prost(sint64, tag = "3")]
    pub priority: i64,
    /// Whether the member declines leadership, because it has just lost it or is being repaired.
    #[prost(bool, tag = "4")]
    pub declines_leadership: bool,
    /// Whether the member has a backup target.
    #[prost(bool, tag = "5")]
    pub saves_backups: bool,
}

/// The result of a member's health probe, a periodic read. It is the response to
/// [`PeerRequest::Probe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[non_exhaustive]
pub enum ProbeReport {
    /// The member runs no probes.
    Unknown = 0,
    /// The last probe succeeded in time, and the member serves all calls.
    Timely = 1,
    /// The last probe succeeded in time, but the member rejects writes that need disk space.
    LowOnSpace = 2,
    /// The running probe has not finished in time, or the last one succeeded late while the member
    /// was low on disk space.
    Overdue = 3,
    /// The last probe succeeded late, and the member has enough disk space.
    SucceededLate = 4,
}

/// A member's migration status and capabilities. It is the response to [`PeerRequest::Status`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PeerStatusReport {
    /// Whether the cluster is mixed, according to the member's applied state.
    #[prost(bool, tag = "1")]
    pub is_mixed: bool,
    /// The command level of the member's applied state.
    #[prost(uint32, tag = "2")]
    pub level: u32,
    /// The highest command level that the member supports.
    #[prost(uint32, tag = "3")]
    pub supported_level: u32,
    /// Whether the member's transport speaks etcd's protocol.
    #[prost(bool, tag = "4")]
    pub speaks_etcd: bool,
    /// Whether the member is a read replica, which stays a learner.
    #[prost(bool, tag = "5")]
    pub is_replica: bool,
    /// A hash of the users, the roles and the auth revision, without passwords. `None` in an
    /// etcdd-only cluster.
    #[prost(fixed32, optional, tag = "6")]
    pub auth_digest: Option<u32>,
}

/// The reasons why a migration cannot be finished, or a cluster cannot be made mixed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MigrationBlockers {
    /// One message for each reason.
    #[prost(string, repeated, tag = "1")]
    pub reasons: Vec<String>,
}

/// The arguments of [`PeerRequest::CheckHash`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct CheckHashRequest {
    /// Identifies the check, so that a resent request gets the result of the same computation.
    #[prost(uint64, tag = "1")]
    pub check_id: u64,
    /// The index that the member must have applied first.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The newest revision that the hash covers.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// Whether to return the hash of the compaction to `revision`, instead of hashing the keyspace.
    #[prost(bool, tag = "4")]
    pub is_compaction: bool,
}

/// The arguments of [`PeerRequest::TimeToLive`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LeaseTtlQuery {
    /// The lease ID.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Whether the response should include the lease's keys. Only etcd sets this.
    #[prost(bool, tag = "2")]
    pub keys: bool,
}

/// The remaining TTL of a lease.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LeaseTtlReply {
    /// Whether the lease exists. If not, the other fields are meaningless.
    #[prost(bool, tag = "1")]
    pub exists: bool,
    /// The seconds until the lease expires.
    #[prost(int64, tag = "2")]
    pub remaining_s: i64,
    /// The TTL with which the lease was granted.
    #[prost(int64, tag = "3")]
    pub ttl_s: i64,
    /// The lease's keys, if they were requested.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub keys: Vec<Bytes>,
}

/// A member's keyspace hash, and the revisions that it refers to.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HashReport {
    /// The hash, by etcd's rules.
    #[prost(uint32, tag = "1")]
    pub hash: u32,
    /// The newest revision that the hash covers.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The revision of the last compaction.
    #[prost(int64, tag = "3")]
    pub compacted: i64,
    /// The member's latest revision, which may be higher than `revision`.
    #[prost(int64, tag = "4")]
    pub newest: i64,
}

impl From<HashKvResponse> for HashReport {
    fn from(response: HashKvResponse) -> Self {
        Self {
            hash: response.hash,
            revision: response.hash_revision,
            compacted: response.compact_revision,
            newest: response.header.map_or(0, |header| header.revision),
        }
    }
}

/// The arguments of [`PeerRequest::Repair`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RepairStep {
    /// A [`RepairAction`].
    #[prost(enumeration = "RepairAction", tag = "1")]
    pub action: i32,
    /// The ID of the member under repair.
    #[prost(uint64, tag = "2")]
    pub member: u64,
    /// Identifies the repair attempt, so that a late message cannot affect the next one. Only the
    /// voters and the member under repair know this ID.
    #[prost(uint64, tag = "3")]
    pub repair_id: u64,
}

/// The operation that a [`RepairStep`] requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[non_exhaustive]
pub enum RepairAction {
    /// List the voters.
    ListVoters = 0,
    /// Retain the state at the repair mark, once the mark is applied.
    Prepare = 1,
    /// Propose the mark.
    Mark = 2,
    /// Respond with the digest of the retained state.
    Digest = 3,
    /// Drop the retained state.
    Release = 5,
    /// Sent to the member under repair: start a repair, unless one is running.
    Begin = 6,
    /// Sent to the member under repair: respond with the repair's outcome.
    Outcome = 7,
    /// Send the retained state to the member under repair as a snapshot, and respond once it has
    /// arrived.
    Send = 9,
}

/// The voters of a cluster, sorted by ID.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VoterList {
    /// The voters.
    #[prost(message, repeated, tag = "1")]
    pub voters: Vec<VoterAddress>,
}

/// A voter in a [`VoterList`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VoterAddress {
    /// The member ID.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The member's peer URLs.
    #[prost(string, repeated, tag = "2")]
    pub urls: Vec<String>,
}

impl VoterList {
    pub(crate) fn of(members: &Members) -> Self {
        let voters = members.current.values().filter(|member| !member.is_learner);
        let voters =
            voters.map(|member| VoterAddress { id: member.id, urls: member.peer_urls.clone() });
        Self { voters: voters.collect() }
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.voters.iter().map(|voter| NodeId(voter.id)).collect()
    }
}

/// The prefix of the snapshot header of a repair's copy. No Raft frame starts with it.
const COPY_PREFIX: &[u8] = b"\0repair";

/// Returns whether a snapshot with this header is a repair's copy, rather than a Raft snapshot.
#[must_use]
pub fn is_repair_copy(header: &[u8]) -> bool {
    header.starts_with(COPY_PREFIX)
}

/// Returns the snapshot header of the copy for a repair attempt.
pub(crate) fn copy_header(repair_id: u64) -> Bytes {
    [COPY_PREFIX, &repair_id.to_be_bytes()].concat().into()
}

#[derive(Clone, PartialEq, Message)]
struct RequestEnvelope {
    #[prost(oneof = "PeerRequest", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15")]
    request: Option<PeerRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseEnvelope {
    #[prost(
        oneof = "PeerResponse",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22"
    )]
    response: Option<PeerResponse>,
}

impl PeerRequest {
    /// Encodes the message.
    #[must_use]
    pub fn into_wire(self) -> Bytes {
        frame(&RequestEnvelope { request: Some(self) })
    }

    /// Decodes a message, or returns `None` if it is malformed or unknown.
    #[must_use]
    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        unframe::<RequestEnvelope>(bytes)?.request
    }
}

impl PeerResponse {
    /// Encodes the message.
    #[must_use]
    pub fn into_wire(self) -> Bytes {
        frame(&ResponseEnvelope { response: Some(self) })
    }

    /// Decodes a message, or returns `None` if it is malformed or unknown.
    #[must_use]
    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        unframe::<ResponseEnvelope>(bytes)?.response
    }

    /// Converts a `Refused` response into an error, and returns any other response unchanged.
    ///
    /// # Errors
    ///
    /// Returns the error that the code stands for. An unknown code becomes a timeout, because the
    /// request's outcome is unknown.
    pub fn into_result(self) -> Result<Self, RequestError> {
        let Self::Refused(code) = self else { return Ok(self) };
        let known = ERROR_CODES.iter().find(|(known_code, _)| *known_code == code);
        Err(known.map_or(RequestError::TimedOut(TimeoutCause::Unknown), |(_, error)| *error))
    }
}

fn frame(message: &impl Message) -> Bytes {
    let mut bytes = vec![VERSION];
    message.encode(&mut bytes).expect("encoding into a Vec cannot fail");
    bytes.into()
}

fn unframe<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => M::decode(rest).ok(),
        _ => None,
    }
}

/// The errors that a member can respond with, and their codes on the wire. A caller cannot act on
/// any other error, so all others have code 0.
const ERROR_CODES: [(u32, RequestError); 13] = [
    (1, RequestError::NotPrimary),
    (2, RequestError::NotLeader),
    (3, RequestError::NoLeader),
    (4, RequestError::LeaderChanged),
    (5, RequestError::LearnerNotReady),
    (6, RequestError::NotEnoughStarted),
    (7, RequestError::TooManyRequests),
    (8, RequestError::TimedOut(TimeoutCause::Applying)),
    (9, RequestError::Refused(Refusal::MemberNotFound)),
    (10, RequestError::Refused(Refusal::MemberNotLearner)),
    (11, RequestError::Refused(Refusal::Compacted)),
    (12, RequestError::Refused(Refusal::Future)),
    (13, RequestError::Unhealthy),
];

impl From<RequestError> for PeerResponse {
    fn from(error: RequestError) -> Self {
        let known = ERROR_CODES.iter().find(|(_, known_error)| *known_error == error);
        Self::Refused(known.map_or(0, |(code, _)| *code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_matches_released_versions() {
        let step = RepairStep { action: RepairAction::Digest.into(), member: 2, repair_id: 7 };
        for (request, bytes) in [
            (PeerRequest::KeepAlive(5), &b"\x01\x08\x05"[..]),
            (PeerRequest::Version(()), b"\x01\x22\x00"),
            (PeerRequest::JournalFull(()), b"\x01\x52\x00"),
            (PeerRequest::Repair(step), b"\x01\x42\x06\x08\x03\x10\x02\x18\x07"),
        ] {
            assert_eq!(request.into_wire(), bytes);
            assert_eq!(PeerRequest::from_wire(bytes), Some(request));
        }
        for (response, bytes) in [
            (PeerResponse::Done(()), &b"\x01\x22\x00"[..]),
            (PeerResponse::Pending(()), b"\x01\x42\x00"),
            (PeerResponse::JournalFull(false), b"\x01\x78\x00"),
            (PeerResponse::RepairFailed("no".into()), b"\x01\x62\x02no"),
        ] {
            assert_eq!(response.clone().into_wire(), bytes);
            assert_eq!(PeerResponse::from_wire(bytes), Some(response));
        }
    }

    #[test]
    fn status_and_blocked_responses_round_trip() {
        assert_eq!(PeerRequest::from_wire(b"\x01\x4a\x00"), Some(PeerRequest::Status(())));
        let status = PeerStatusReport {
            is_mixed: true,
            level: 0,
            supported_level: 7,
            ..PeerStatusReport::default()
        };
        let blockers = MigrationBlockers { reasons: vec!["one".into(), "two".into()] };
        for response in [PeerResponse::Status(status), PeerResponse::Blocked(blockers)] {
            assert_eq!(PeerResponse::from_wire(&response.clone().into_wire()), Some(response));
        }
    }

    #[test]
    fn errors_keep_their_meaning_or_become_an_unknown_outcome() {
        for (code, error) in ERROR_CODES {
            assert_eq!(PeerResponse::from(error), PeerResponse::Refused(code));
            assert_eq!(PeerResponse::Refused(code).into_result(), Err(error));
        }
        let unknown = RequestError::TimedOut(TimeoutCause::Unknown);
        assert_eq!(PeerResponse::from(RequestError::Stopped).into_result(), Err(unknown));
    }

    #[test]
    fn unknown_messages_are_not_decoded() {
        for bytes in [&b""[..], b"\x02", b"\x01\xff", b"\x01", b"\x01\xfa\x07\x00"] {
            assert_eq!(PeerRequest::from_wire(bytes), None);
            assert_eq!(PeerResponse::from_wire(bytes), None);
        }
    }
}
