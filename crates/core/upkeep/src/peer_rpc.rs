//! The questions that members ask each other outside of raft, and their encoding.
//!
//! A message is a version byte followed by protobuf. A member gives no answer to a question that it
//! cannot decode, so that members of different versions can be mixed.
//!
//! The caller may be no member, unless peers use TLS. So answers contain no keys, values or users.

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

/// A question to another member.
#[derive(Clone, Copy, PartialEq, Eq, Oneof)]
#[non_exhaustive]
pub enum PeerRequest {
    /// Renew the lease with this id. Only the leader can do that.
    #[prost(int64, tag = "1")]
    KeepAlive(i64),
    /// The remaining time of the lease. Only the leader knows it.
    #[prost(message, tag = "2")]
    TimeToLive(LeaseTtlQuery),
    /// Make the learner with this id a voter. Only the leader knows whether the learner is ready.
    #[prost(uint64, tag = "3")]
    Promote(u64),
    /// The version of etcd that the member implements.
    #[prost(message, tag = "4")]
    Version(()),
    /// A hash of the member's keyspace at the revision; 0 is the newest.
    #[prost(int64, tag = "5")]
    Hash(i64),
    /// The highest command level that the member knows. Programs without levels do not answer.
    #[prost(message, tag = "6")]
    Level(()),
    /// A hash for a corruption check. Programs without these checks do not answer.
    #[prost(message, tag = "7")]
    CheckHash(CheckHashRequest),
    /// A step of a repair. Programs without repairs do not answer.
    #[prost(message, tag = "8")]
    Repair(RepairStep),
    /// Whether the member's cluster is open for etcd, and what the member supports. Neither etcd
    /// nor programs without open clusters answer.
    #[prost(message, tag = "9")]
    Status(()),
    /// Whether the member has found its journal's database full. Only members with a journal ask.
    #[prost(message, tag = "10")]
    JournalFull(()),
    /// The member's release of etcdd. Neither etcd nor releases up to 0.1.2 answer.
    #[prost(message, tag = "11")]
    Release(()),
    /// Whether the member's own reads are late. Programs that make none do not answer.
    #[prost(message, tag = "12")]
    Probe(()),
    /// The member's settings for the reconciler. Releases without one do not answer.
    #[prost(message, tag = "13")]
    ReconcilerSettings(()),
    /// What the member has seen since its start. Programs that keep no events do not answer.
    #[prost(message, tag = "14")]
    Events(()),
    /// The member's [`PeerFeatures`]. Neither etcd nor releases up to 0.1.4 respond.
    #[doc(hidden)]
    #[prost(message, tag = "15")]
    Features(()),
}

/// An answer to a [`PeerRequest`].
#[derive(Clone, PartialEq, Oneof)]
#[non_exhaustive]
pub enum PeerResponse {
    /// The request failed. [`PeerResponse::into_result`] knows the numbers.
    #[prost(uint32, tag = "1")]
    Refused(u32),
    /// The lease's TTL in seconds, which begins anew; 0 if there is no such lease.
    #[prost(int64, tag = "2")]
    Renewed(i64),
    /// The remaining time of the lease.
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
    Hashed(Hashed),
    /// The highest command level that the member knows.
    #[prost(uint32, tag = "7")]
    Level(u32),
    /// The work takes longer than a question may. The member has waited for a while, so the
    /// question can be repeated at once.
    #[prost(message, tag = "8")]
    Pending(()),
    /// The voters of the cluster.
    #[prost(message, tag = "9")]
    Voters(VoterList),
    /// The digest of the state that is kept for a repair.
    #[prost(message, tag = "10")]
    Digest(Digest),
    /// The next bytes of that state. Only versions without [`RepairAction::Send`] answer so.
    #[prost(bytes = "bytes", tag = "11")]
    Chunk(Bytes),
    /// Why a step of a repair has failed.
    #[prost(string, tag = "12")]
    RepairFailed(String),
    /// How the member stands towards etcd.
    #[prost(message, tag = "13")]
    Status(PeerStatusReport),
    /// The cluster cannot be closed or reopened. Only an operator gets this answer.
    #[prost(message, tag = "14")]
    Blocked(MigrationObstacles),
    /// Whether the journal's database is full.
    #[prost(bool, tag = "15")]
    JournalFull(bool),
    /// Why the member is out of service. This replaces [`Status`](Self::Status), so that
    /// releases up to 0.1.2 do not count the member as ready, either.
    #[prost(string, tag = "16")]
    OutOfService(String),
    /// The member's release of etcdd.
    #[prost(string, tag = "17")]
    Release(String),
    /// The releases of all members. Only an operator gets this answer.
    #[prost(message, tag = "18")]
    Releases(upgradepb::StatusResponse),
    /// A [`ProbeReport`].
    #[prost(enumeration = "ProbeReport", tag = "19")]
    Probe(i32),
    /// The member's settings for the reconciler.
    #[prost(message, tag = "20")]
    ReconcilerSettings(ReconcilerSettings),
    /// What the member has seen.
    #[prost(message, tag = "21")]
    Events(EventList),
    /// The response to [`PeerRequest::Features`].
    #[doc(hidden)]
    #[prost(message, tag = "22")]
    Features(PeerFeatures),
}

/// The settings of a member that let its peers save work.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PeerFeatures {
    /// The format of the engine images that it accepts as snapshots; empty if there is none.
    #[prost(string, tag = "1")]
    pub image_format: String,
    /// Whether it compares the hashes of compactions while it leads.
    #[prost(bool, tag = "2")]
    pub checks_compactions: bool,
}

/// The answer to [`PeerRequest::ReconcilerSettings`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReconcilerSettings {
    /// Whether the member runs with the autopilot.
    #[prost(bool, tag = "1")]
    pub has_autopilot: bool,
    /// Whether it is to stay a learner.
    #[prost(bool, tag = "2")]
    pub is_replica: bool,
    /// Its priority as a leader.
    #[prost(sint64, tag = "3")]
    pub priority: i64,
    /// Whether it does not claim the leadership, because it has just lost it.
    #[prost(bool, tag = "4")]
    pub declines_leadership: bool,
    /// Whether it has a target for backups.
    #[prost(bool, tag = "5")]
    pub saves_backups: bool,
}

/// The answer to [`PeerRequest::Probe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[non_exhaustive]
pub enum ProbeReport {
    /// The member makes no reads of its own.
    Unknown = 0,
    /// The member serves all calls.
    Timely = 1,
    /// Its reads are timely, but it refuses writes that take space.
    LowOnSpace = 2,
    /// It waits for a read.
    Late = 3,
    /// Its last read has succeeded late, and it has space.
    Slow = 4,
}

/// The answer to [`PeerRequest::Status`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PeerStatusReport {
    /// Whether the cluster is open for etcd, in the state that the member has applied.
    #[prost(bool, tag = "1")]
    pub is_open: bool,
    /// The command level of that state.
    #[prost(uint32, tag = "2")]
    pub level: u32,
    /// The highest command level that the member knows.
    #[prost(uint32, tag = "3")]
    pub supported_level: u32,
    /// Whether the member's transport speaks etcd's protocol.
    #[prost(bool, tag = "4")]
    pub speaks_etcd: bool,
    /// Whether the member serves as a learner, and is to stay one.
    #[prost(bool, tag = "5")]
    pub is_replica: bool,
    /// A digest of users, roles and their revision, without passwords. Releases up to 0.1.2 send
    /// none.
    #[prost(fixed32, optional, tag = "6")]
    pub auth_digest: Option<u32>,
}

/// What prevents an operator from closing or reopening a cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MigrationObstacles {
    /// A sentence for each obstacle.
    #[prost(string, repeated, tag = "1")]
    pub reasons: Vec<String>,
}

/// The arguments of [`PeerRequest::CheckHash`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct CheckHashRequest {
    /// Identifies the check, so that a repeated question gets the result of the same computation.
    #[prost(uint64, tag = "1")]
    pub check_id: u64,
    /// The index that the member must have applied first.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The newest revision that the hash covers.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// Whether to answer with the hash that the compaction to this revision has left.
    #[prost(bool, tag = "4")]
    pub is_compaction: bool,
}

/// The arguments of [`PeerRequest::TimeToLive`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LeaseTtlQuery {
    /// The lease.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Whether the answer includes the lease's keys. Only older versions ask for them.
    #[prost(bool, tag = "2")]
    pub keys: bool,
}

/// The remaining time of a lease.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LeaseTtlReply {
    /// Whether there is such a lease. If not, the other fields have no meaning.
    #[prost(bool, tag = "1")]
    pub exists: bool,
    /// The seconds until it expires.
    #[prost(int64, tag = "2")]
    pub remaining_s: i64,
    /// The TTL with which it was granted.
    #[prost(int64, tag = "3")]
    pub ttl_s: i64,
    /// Its keys, if the question has asked for them.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub keys: Vec<Bytes>,
}

/// A hash of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Hashed {
    /// The hash, by etcd's rules.
    #[prost(uint32, tag = "1")]
    pub hash: u32,
    /// The newest revision that the hash covers.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The revision of the last compaction.
    #[prost(int64, tag = "3")]
    pub compacted: i64,
    /// The newest revision of the member.
    #[prost(int64, tag = "4")]
    pub newest: i64,
}

impl From<HashKvResponse> for Hashed {
    fn from(hashed: HashKvResponse) -> Self {
        Self {
            hash: hashed.hash,
            revision: hashed.hash_revision,
            compacted: hashed.compact_revision,
            newest: hashed.header.map_or(0, |header| header.revision),
        }
    }
}

/// The arguments of [`PeerRequest::Repair`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RepairStep {
    /// A [`RepairAction`].
    #[prost(enumeration = "RepairAction", tag = "1")]
    pub action: i32,
    /// The member that is repaired.
    #[prost(uint64, tag = "2")]
    pub member: u64,
    /// Identifies the attempt, so that a late message does not disturb the next one. Only the
    /// voters and the repaired member know this number.
    #[prost(uint64, tag = "3")]
    pub repair_id: u64,
}

/// What a [`RepairStep`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[non_exhaustive]
pub enum RepairAction {
    /// List the voters.
    ListVoters = 0,
    /// Keep the state after the mark, once that is applied.
    Prepare = 1,
    /// Propose the mark.
    Mark = 2,
    /// Answer with the digest of the kept state.
    Digest = 3,
    /// Answer with the next bytes of the kept state. Only versions without `Send` do so.
    Chunk = 4,
    /// Drop the kept state.
    Release = 5,
    /// To the member that is repaired: begin, unless a repair runs.
    Begin = 6,
    /// To the member that is repaired: answer with the outcome.
    Outcome = 7,
    /// Send the kept state to the repaired member as a snapshot, and answer when it has arrived.
    Send = 9,
}

/// The voters of a cluster, sorted by id.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VoterList {
    /// The voters.
    #[prost(message, repeated, tag = "1")]
    pub voters: Vec<VoterAddress>,
}

/// A voter in a [`Roster`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VoterAddress {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Its peer URLs.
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

/// The first bytes of the header of a repair's copy. No frame begins with them.
const COPY_PREFIX: &[u8] = b"\0repair";

/// Whether a snapshot with this header is the copy of a repair, and not meant for the node.
#[must_use]
pub fn is_repair_copy(header: &[u8]) -> bool {
    header.starts_with(COPY_PREFIX)
}

/// The header of the copy for this attempt of a repair.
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
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22"
    )]
    response: Option<PeerResponse>,
}

impl PeerRequest {
    /// Encodes the message.
    #[must_use]
    pub fn into_wire(self) -> Bytes {
        frame(&RequestEnvelope { request: Some(self) })
    }

    /// Decodes a message; `None` if that is not possible.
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

    /// Decodes a message; `None` if that is not possible.
    #[must_use]
    pub fn from_wire(bytes: &[u8]) -> Option<Self> {
        unframe::<ResponseEnvelope>(bytes)?.response
    }

    /// This answer, unless it is a refusal.
    ///
    /// # Errors
    ///
    /// The reason of the refusal. An unknown reason means that the outcome is unknown.
    pub fn into_result(self) -> Result<Self, RequestError> {
        let Self::Refused(code) = self else { return Ok(self) };
        let known = ERROR_CODES.iter().find(|(one, _)| *one == code);
        Err(known.map_or(RequestError::TimedOut(TimeoutCause::Unknown), |(_, error)| *error))
    }
}

fn frame(message: &impl Message) -> Bytes {
    let mut bytes = vec![VERSION];
    message.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}

fn unframe<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => M::decode(rest).ok(),
        _ => None,
    }
}

/// The errors that a member can answer with, and their numbers in the encoding. A member that asks
/// cannot make use of any other error, so they all have the number 0.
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
        let known = ERROR_CODES.iter().find(|(_, one)| *one == error);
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
    fn status_and_obstacle_responses_round_trip() {
        assert_eq!(PeerRequest::from_wire(b"\x01\x4a\x00"), Some(PeerRequest::Status(())));
        let status = PeerStatusReport {
            is_open: true,
            level: 0,
            supported_level: 7,
            ..PeerStatusReport::default()
        };
        let obstacles = MigrationObstacles { reasons: vec!["one".into(), "two".into()] };
        for response in [PeerResponse::Status(status), PeerResponse::Blocked(obstacles)] {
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
