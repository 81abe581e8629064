//! The Raft messages that members exchange.

use alloc::vec::Vec;

use bytes::Bytes;
use units::{Entry, EntryKind, Index, NodeId, Position, Term};

use crate::{Marker, ReadTicket};

/// A Raft message. Each body corresponds to one of raftpb's message types, so a message can be
/// encoded losslessly as a `raftpb.Message`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term. A pre-vote request and a granted pre-vote carry the term of the future
    /// campaign. `None` in forwarded proposals and forwarded read requests, which carry no term.
    pub term: Option<Term>,
    /// The message type and its payload.
    pub body: Body,
}

/// The type and payload of a message. Each § refers to the Raft dissertation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Replicates the entries that follow `previous` in the leader's log (§3.5; MsgApp).
    Append {
        /// The entry before the first one sent.
        previous: Position,
        /// The entries after `previous`. Empty if the message only carries the commit index.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The follower's log durably matches the leader's up to this index (MsgAppResp).
    AppendAccepted {
        /// The last index known to match.
        matched: Index,
    },
    /// The follower's log does not contain the append's `previous` entry (MsgAppResp, reject).
    AppendRejected {
        /// The index of the missing entry.
        refused: Index,
        /// Where the leader should try next, with the follower's term at that index.
        hint: Position,
    },
    /// Tells followers that the leader is alive (MsgHeartbeat).
    Heartbeat {
        /// The leader's commit index, limited to the index up to which the receiver's log is known
        /// to match.
        commit: Index,
        /// An opaque value that the follower echoes. It identifies a round of read confirmations,
        /// and the echo confirms all reads up to that round (§6.4). Empty if no read is pending.
        context: Bytes,
    },
    /// A follower's response to a heartbeat (MsgHeartbeatResp).
    HeartbeatAnswer {
        /// The context of the heartbeat.
        context: Bytes,
    },
    /// Asks whether the receiver would vote for the sender (§9.6; MsgPreVote).
    PreVote {
        /// The position of the candidate's last entry.
        last: Position,
        /// Whether the campaign is part of a leadership transfer, so that voters ignore the leader
        /// lease (§4.2.3).
        transfer: bool,
        /// As in [`Vote`](Self::Vote).
        committed: Position,
    },
    /// The response to a pre-vote request (MsgPreVoteResp).
    PreVoteAnswer {
        /// Whether the sender would vote for the candidate.
        granted: bool,
        /// As in [`VoteAnswer`](Self::VoteAnswer).
        committed: Position,
    },
    /// Proposals that a follower forwards to its leader (MsgProp).
    Propose {
        /// The kind and data of each entry.
        entries: Vec<(EntryKind, Bytes)>,
    },
    /// A read request that a follower forwards to its leader (MsgReadIndex).
    ReadIndex {
        /// The request ID, chosen by the follower.
        ticket: ReadTicket,
    },
    /// The leader's response to a forwarded read request (MsgReadIndexResp).
    ReadIndexAnswer {
        /// The ID of the request.
        ticket: ReadTicket,
        /// The index that must be applied before the read.
        index: Index,
    },
    /// Announces a snapshot (§5; MsgSnap). The transport streams the snapshot's data along with
    /// this message.
    Snapshot {
        /// The snapshot's metadata: the log position at which it was taken, and its configuration.
        marker: Marker,
    },
    /// The leader tells the receiver to campaign at once (§3.10; MsgTimeoutNow).
    TimeoutNow,
    /// A request to transfer leadership that a follower forwards to its leader (MsgTransferLeader).
    TransferLeader {
        /// The member that should become leader.
        transferee: NodeId,
    },
    /// Requests the receiver's vote (§3.4; MsgVote).
    Vote {
        /// The position of the candidate's last entry.
        last: Position,
        /// Whether the campaign is part of a leadership transfer, so that voters ignore the leader
        /// lease (§4.2.3).
        transfer: bool,
        /// The last entry that the candidate knows to be committed. The receiver may have this
        /// entry without knowing that it is committed. etcd neither sends nor reads this field, so
        /// it is index 0 in requests from etcd members.
        committed: Position,
    },
    /// The response to a vote request (MsgVoteResp).
    VoteAnswer {
        /// Whether the sender votes for the candidate.
        granted: bool,
        /// In a rejection, the last entry that the voter knows to be committed. The candidate may
        /// have this entry without knowing that it is committed. It is index 0 in a granted vote,
        /// and in responses from etcd members, which neither send nor read this field.
        committed: Position,
    },
}
