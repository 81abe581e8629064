//! The messages of a repair.

use std::fmt;
use std::ops::ControlFlow;

use backend::{Direction, Fault, Projection};
use bytes::Bytes;
use mvcc::{Interval, Walk};
use prost::{Enumeration, Message};
use state::read::hash_all;
use state::{Members, Published};
use units::NodeId;

/// How many records a digest reads ahead. Even the largest ones then take less than 100 MB.
const AHEAD: usize = 64;

/// The arguments of `Question::Repair`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Step {
    #[prost(enumeration = "Action", tag = "1")]
    pub(crate) action: i32,
    /// The member that is repaired.
    #[prost(uint64, tag = "2")]
    pub(crate) member: u64,
    /// Identifies the attempt, so that a late message does not disturb the next one.
    #[prost(uint64, tag = "3")]
    pub(crate) repair: u64,
}

/// What a [`Step`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(crate) enum Action {
    /// List the voters.
    Roster = 0,
    /// Keep the state after the mark, once that is applied.
    Prepare = 1,
    /// Propose the mark.
    Mark = 2,
    /// Answer with the digest of the kept state, or with `Answer::Pending`.
    Digest = 3,
    /// Answer with the next bytes of the kept state. Only versions without [`Action::Push`] do so.
    Chunk = 4,
    /// Drop the kept state.
    Release = 5,
    /// To the member that is repaired: begin, unless a repair runs.
    Begin = 6,
    /// To the member that is repaired: answer with the outcome, or with `Answer::Pending`.
    Outcome = 7,
    /// Send the next bytes of the kept state to the member that is repaired, and answer then.
    Push = 8,
}

/// The voters of a cluster, sorted by id.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Roster {
    #[prost(message, repeated, tag = "1")]
    pub(crate) voters: Vec<Voter>,
}

/// A voter and its peer URLs.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Voter {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, repeated, tag = "2")]
    pub(crate) urls: Vec<String>,
}

impl Roster {
    pub(crate) fn of(members: &Members) -> Self {
        let voters = members.current.values().filter(|member| !member.is_learner);
        let voters = voters.map(|member| Voter { id: member.id, urls: member.peer_urls.clone() });
        Self { voters: voters.collect() }
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.voters.iter().map(|voter| NodeId(voter.id)).collect()
    }
}

/// Identifies the content of a state, however an engine stores it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Digest {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
    /// The hash of history, leases, members, alarms, users and roles.
    #[prost(uint32, tag = "4")]
    pub(crate) stored: u32,
    /// The hash of all keys as a range returns them. Ranges do not read the history.
    #[prost(uint32, tag = "5")]
    pub(crate) served: u32,
}

impl Digest {
    /// Reads the whole state.
    pub(crate) fn of(state: &Published) -> Result<Self, Fault> {
        let stored = hash_all(state)?.map_err(|refusal| Fault::Corrupt {
            file: "the keyspace".into(),
            what: format!("its newest revision cannot be read: {refusal}"),
        })?;
        let (revision, mut served) = (state.snapshot.revision(), 0);
        let walk =
            Walk { order: Direction::Ascending, projection: Projection::Records, ahead: AHEAD };
        state.snapshot.reader().scan(&Interval::all(), revision, walk, &mut |found| {
            served = crc32c::crc32c_append(served, found.bytes());
            ControlFlow::Continue(())
        })?;
        let (term, index) = (state.applied.term.0, state.applied.index.0);
        Ok(Self { term, index, revision: revision.0, stored, served })
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, revision, stored, served, .. } = self;
        write!(f, "hash {stored:08x}{served:08x} at index {index}, revision {revision}")
    }
}

/// The arguments of `Question::Deliver`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Delivery {
    /// The attempt that has asked for the chunk. Only the voters know this number.
    #[prost(uint64, tag = "1")]
    pub(crate) repair: u64,
    /// The next bytes of the kept state. The chunk after the last one is empty.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) chunk: Bytes,
}
