//! The questions that members ask each other outside of raft, and their encoding.
//!
//! A message is a version byte followed by protobuf. A member gives no answer to a question that it
//! cannot decode, so that members of different versions can be mixed.
//!
//! The caller may be no member, unless peers use TLS. So answers contain no keys, values or users.

use prost::Message;
use units::{LeaseId, NodeId, Revision};

use super::steps::{Delivery, Digest, Roster, Step};
use crate::error::{Error, TimeoutCause};
use state::Refusal;

/// The version of the encoding.
const VERSION: u8 = 1;

/// A question to another member.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub(crate) enum Question {
    /// Renew the lease. Only the leader can do that.
    #[prost(int64, tag = "1")]
    KeepAlive(i64),
    /// The remaining time of the lease. Only the leader knows it.
    #[prost(message, tag = "2")]
    TimeToLive(LeaseAsked),
    /// Make the learner a voter. Only the leader knows whether the learner is ready.
    #[prost(uint64, tag = "3")]
    Promote(u64),
    /// The version of etcd that the member implements.
    #[prost(message, tag = "4")]
    Versions(Nothing),
    /// A hash of the member's keyspace at the revision; 0 is the newest.
    #[prost(int64, tag = "5")]
    Hash(i64),
    /// The highest command level that the member knows. Programs without levels do not answer.
    #[prost(message, tag = "6")]
    Level(Nothing),
    /// A hash for a corruption check. Programs without these checks do not answer.
    #[prost(message, tag = "7")]
    Sample(Sample),
    /// A step of a repair. Programs without repairs do not answer.
    #[prost(message, tag = "8")]
    Repair(Step),
    /// A chunk of a copy, for the member that is repaired.
    #[prost(message, tag = "9")]
    Deliver(Delivery),
}

/// An answer to a [`Question`].
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub(crate) enum Answer {
    /// The request failed. The number stands for an [`Error`].
    #[prost(uint32, tag = "1")]
    Refused(u32),
    /// The lease's TTL in seconds, which begins anew; 0 if there is no such lease.
    #[prost(int64, tag = "2")]
    Renewed(i64),
    /// The remaining time of the lease.
    #[prost(message, tag = "3")]
    Left(LeaseLeft),
    /// The request succeeded.
    #[prost(message, tag = "4")]
    Done(Nothing),
    /// The version of etcd that the member implements.
    #[prost(string, tag = "5")]
    Version(String),
    /// The hash of the keyspace.
    #[prost(message, tag = "6")]
    Hashed(Hashed),
    /// The highest command level that the member knows.
    #[prost(uint32, tag = "7")]
    Level(u32),
    /// The hash or the repair is not finished. The question must be repeated.
    #[prost(message, tag = "8")]
    Pending(Nothing),
    /// The voters of the cluster.
    #[prost(message, tag = "9")]
    Roster(Roster),
    /// The digest of the state that is kept for a repair.
    #[prost(message, tag = "10")]
    Digest(Digest),
    /// The next bytes of that state. Only older versions answer so.
    #[prost(bytes = "bytes", tag = "11")]
    Chunk(bytes::Bytes),
    /// Why a step of a repair has failed.
    #[prost(string, tag = "12")]
    Unrepaired(String),
}

/// The arguments of [`Question::Sample`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Sample {
    /// Identifies the check, so that a repeated question gets the result of the same computation.
    #[prost(uint64, tag = "1")]
    pub(crate) check: u64,
    /// The index that the member must have applied first.
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    /// The newest revision that the hash covers.
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
    /// Whether to answer with the hash that the compaction to this revision has left.
    #[prost(bool, tag = "4")]
    pub(crate) of_compaction: bool,
}

/// The arguments of [`Question::TimeToLive`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct LeaseAsked {
    #[prost(int64, tag = "1")]
    /// The lease.
    pub(crate) id: i64,
    #[prost(bool, tag = "2")]
    /// Whether the answer includes the lease's keys. Only older versions ask for them.
    pub(crate) keys: bool,
}

/// The remaining time of a lease.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct LeaseLeft {
    /// Whether there is such a lease. If not, the other fields have no meaning.
    #[prost(bool, tag = "1")]
    pub(crate) known: bool,
    #[prost(int64, tag = "2")]
    pub(crate) remaining_s: i64,
    #[prost(int64, tag = "3")]
    pub(crate) ttl_s: i64,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(crate) keys: Vec<bytes::Bytes>,
}

/// A hash of a keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Hashed {
    #[prost(uint32, tag = "1")]
    pub(crate) hash: u32,
    /// The newest revision that the hash covers.
    #[prost(int64, tag = "2")]
    pub(crate) revision: i64,
    #[prost(int64, tag = "3")]
    pub(crate) compacted: i64,
    /// The newest revision of the member.
    #[prost(int64, tag = "4")]
    pub(crate) newest: i64,
}

/// A message without fields.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Nothing {}

#[derive(Clone, PartialEq, Message)]
struct Asked {
    #[prost(oneof = "Question", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    question: Option<Question>,
}

#[derive(Clone, PartialEq, Message)]
struct Answered {
    #[prost(oneof = "Answer", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    answer: Option<Answer>,
}

impl Question {
    /// Asks for the renewal of a lease.
    pub(crate) fn keep_alive(id: LeaseId) -> Self {
        Self::KeepAlive(id.0)
    }

    /// Asks for the remaining time of a lease.
    pub(crate) fn time_to_live(id: LeaseId) -> Self {
        Self::TimeToLive(LeaseAsked { id: id.0, keys: false })
    }

    /// Asks for a learner to become a voter.
    pub(crate) fn promote(id: NodeId) -> Self {
        Self::Promote(id.0)
    }

    /// Asks for a hash of the keyspace at a revision.
    pub(crate) fn hash(revision: Revision) -> Self {
        Self::Hash(revision.0)
    }

    /// Encodes the message.
    pub(crate) fn into_wire(self) -> bytes::Bytes {
        frame(&Asked { question: Some(self) })
    }

    /// Decodes a message; `None` if that is not possible.
    pub(crate) fn from_wire(bytes: &[u8]) -> Option<Self> {
        unframe::<Asked>(bytes)?.question
    }
}

impl Answer {
    /// Encodes the message.
    pub(crate) fn into_wire(self) -> bytes::Bytes {
        frame(&Answered { answer: Some(self) })
    }

    /// Decodes a message; `None` if that is not possible.
    pub(crate) fn from_wire(bytes: &[u8]) -> Option<Self> {
        unframe::<Answered>(bytes)?.answer
    }
}

fn frame(message: &impl Message) -> bytes::Bytes {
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
/// cannot make use of any other error.
const ERRORS: [(u32, Error); 13] = [
    (1, Error::NotPrimary),
    (2, Error::NotLeader),
    (3, Error::NoLeader),
    (4, Error::LeaderChanged),
    (5, Error::LearnerNotReady),
    (6, Error::NotEnoughStarted),
    (7, Error::TooManyRequests),
    (8, Error::TimedOut(TimeoutCause::Applying)),
    (9, Error::Refused(Refusal::MemberNotFound)),
    (10, Error::Refused(Refusal::MemberNotLearner)),
    (11, Error::Refused(Refusal::Compacted)),
    (12, Error::Refused(Refusal::Future)),
    (13, Error::Unhealthy),
];

/// Stands for every other error. The outcome of the request is then unknown.
const OTHER: u32 = 0;

impl From<Error> for Answer {
    fn from(error: Error) -> Self {
        let known = ERRORS.iter().find(|(_, one)| *one == error);
        Self::Refused(known.map_or(OTHER, |(number, _)| *number))
    }
}

/// The error that a number stands for.
pub(crate) fn from_number(number: u32) -> Error {
    let known = ERRORS.iter().find(|(one, _)| *one == number);
    known.map_or(Error::TimedOut(TimeoutCause::Unknown), |(_, error)| *error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_and_answers_come_back_as_they_were() {
        let questions = [
            Question::keep_alive(LeaseId(-5)),
            Question::time_to_live(LeaseId(7)),
            Question::promote(NodeId(u64::MAX)),
            Question::Versions(Nothing {}),
            Question::hash(Revision(9)),
            Question::Level(Nothing {}),
            Question::Sample(Sample { check: 1, index: 2, revision: 3, of_compaction: true }),
        ];
        for question in questions {
            assert_eq!(Question::from_wire(&question.clone().into_wire()), Some(question));
        }
        let keys = vec!["a".into(), "b".into()];
        let answers = [
            Answer::from(Error::NotPrimary),
            Answer::Renewed(60),
            Answer::Left(LeaseLeft { known: true, remaining_s: -1, ttl_s: 60, keys }),
            Answer::Done(Nothing {}),
            Answer::Version("3.7.0".into()),
            Answer::Hashed(Hashed { hash: 1, revision: 2, compacted: 3, newest: 4 }),
            Answer::Level(1),
            Answer::Pending(Nothing {}),
        ];
        for answer in answers {
            assert_eq!(Answer::from_wire(&answer.clone().into_wire()), Some(answer));
        }
    }

    #[test]
    fn errors_come_back_as_they_were_or_as_uncertainty() {
        for (number, error) in ERRORS {
            assert_eq!(Answer::from(error), Answer::Refused(number));
            assert_eq!(from_number(number), error);
        }
        assert_eq!(Answer::from(Error::Stopped), Answer::Refused(OTHER));
        assert_eq!(from_number(OTHER), Error::TimedOut(TimeoutCause::Unknown));
    }

    #[test]
    fn unknown_questions_and_answers_are_not_decoded() {
        let unknown = [&b""[..], b"\x02", b"\x01\xff", b"\x01", b"\x01\x7a\x00"];
        for bytes in unknown {
            assert_eq!(Question::from_wire(bytes), None);
            assert_eq!(Answer::from_wire(bytes), None);
        }
    }
}
