//! The messages of a repair, and how they are sent.

use std::fmt;
use std::ops::ControlFlow;

use backend::{Direction, Fault, Projection};
use bytes::Bytes;
use mvcc::{Interval, Walk};
use prost::{Enumeration, Message};
use state::read::hash_all;
use state::{Members, Published};
use transport::CallError;
use units::NodeId;

use super::Unrepaired;
use super::delivery::Mailbox;
use crate::ask::{Answer, Question};

/// How many records a digest reads ahead. Even the largest ones then take less than 100 MB.
const AHEAD: usize = 64;

/// The arguments of [`Question::Repair`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Step {
    #[prost(enumeration = "Action", tag = "1")]
    pub(super) action: i32,
    /// The member that is repaired.
    #[prost(uint64, tag = "2")]
    pub(super) member: u64,
    /// Identifies the attempt, so that a late message does not disturb the next one.
    #[prost(uint64, tag = "3")]
    pub(super) repair: u64,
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
    /// Answer with the digest of the kept state, or with [`Answer::Pending`].
    Digest = 3,
    /// Answer with the next bytes of the kept state. Only versions without [`Action::Push`] do so.
    Chunk = 4,
    /// Drop the kept state.
    Release = 5,
    /// To the member that is repaired: begin, unless a repair runs.
    Begin = 6,
    /// To the member that is repaired: answer with the outcome, or with [`Answer::Pending`].
    Outcome = 7,
    /// Send the next bytes of the kept state to the member that is repaired, and answer then.
    Push = 8,
}

/// The voters of a cluster, sorted by id.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Roster {
    #[prost(message, repeated, tag = "1")]
    pub(super) voters: Vec<Voter>,
}

/// A voter and its peer URLs.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Voter {
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    #[prost(string, repeated, tag = "2")]
    pub(super) urls: Vec<String>,
}

impl Roster {
    pub(super) fn of(members: &Members) -> Self {
        let voters = members.current.values().filter(|member| !member.is_learner);
        let voters = voters.map(|member| Voter { id: member.id, urls: member.peer_urls.clone() });
        Self { voters: voters.collect() }
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.voters.iter().map(|voter| NodeId(voter.id)).collect()
    }
}

/// Identifies the content of a state, however an engine stores it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Digest {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "2")]
    pub(super) index: u64,
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
    /// The hash of history, leases, members, alarms, users and roles.
    #[prost(uint32, tag = "4")]
    pub(super) stored: u32,
    /// The hash of all keys as a range returns them. Ranges do not read the history.
    #[prost(uint32, tag = "5")]
    pub(super) served: u32,
}

impl Digest {
    /// Reads the whole state.
    pub(super) fn of(state: &Published) -> Result<Self, Fault> {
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

/// Sends requests to members.
pub(super) trait Calls: Sync {
    fn send(&self, to: NodeId, step: Step)
    -> impl Future<Output = Result<Bytes, CallError>> + Send;

    /// Where the chunks arrive that members send to this one.
    fn mailbox(&self) -> &Mailbox;
}

impl Step {
    pub(super) fn into_wire(self) -> Bytes {
        Question::Repair(self).into_wire()
    }
}

/// One attempt to repair a member.
pub(super) struct Attempt<'a, C> {
    pub(super) calls: &'a C,
    pub(super) member: NodeId,
    /// A random number.
    pub(super) id: u64,
}

impl<C: Calls> Attempt<'_, C> {
    /// Sends a step, and waits for the answer. An error names the member that was asked.
    pub(super) async fn ask(&self, to: NodeId, action: Action) -> Result<Answer, Unrepaired> {
        answer_of(to, action, self.send(to, action).await)
    }

    /// The next bytes of the state that a member keeps. The chunk after the last one is empty.
    pub(super) async fn next_chunk(&self, from: NodeId) -> Result<Bytes, Unrepaired> {
        self.calls.mailbox().open(self.id);
        let pushed = self.send(from, Action::Push).await;
        let delivered = self.calls.mailbox().close();
        let answer = match pushed {
            // An older version does not know this step.
            Err(CallError::NoAnswer) if delivered.is_none() => self.ask(from, Action::Chunk).await,
            pushed => answer_of(from, Action::Push, pushed),
        };
        match (answer?, delivered) {
            (Answer::Done(_), Some(chunk)) | (Answer::Chunk(chunk), None) => Ok(chunk),
            _ => Err(Unrepaired::unexpected(from)),
        }
    }

    async fn send(&self, to: NodeId, action: Action) -> Result<Bytes, CallError> {
        let step = Step { action: action.into(), member: self.member.0, repair: self.id };
        self.calls.send(to, step).await
    }
}

/// Decodes a member's answer to an action. An error names that member.
pub(super) fn answer_of(
    from: NodeId,
    action: Action,
    result: Result<Bytes, CallError>,
) -> Result<Answer, Unrepaired> {
    let is_first = matches!(action, Action::Roster | Action::Prepare | Action::Begin);
    let why = match result.map(|bytes| Answer::from_wire(&bytes)) {
        Ok(Some(Answer::Unrepaired(why))) => why,
        Ok(answer) => return answer.ok_or_else(|| Unrepaired::unexpected(from)),
        Err(error @ CallError::NoAnswer) if is_first => {
            format!("{error}; if it runs a version of etcdd without repairs, upgrade it")
        }
        Err(error) => error.to_string(),
    };
    Err(Unrepaired(format!("member {from}: {why}")))
}
