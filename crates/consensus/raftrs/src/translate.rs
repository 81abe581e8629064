//! Converts messages, entries and configurations between the `consensus` crate's types and
//! raft-rs's protobuf types (the "library" in the function names).
//!
//! Every `consensus` message is converted, except two that raft-rs never receives:
//! [`Raftrs`](crate::Raftrs) handles proposals and leadership transfer requests itself. The
//! remaining fields of raft-rs's messages belong to features that this crate does not use:
//! candidate priorities, commit indexes in acknowledgements, and follower-requested snapshots.

use consensus::{Body, Marker, Message, ReadTicket};
use raftrs::eraftpb::{self, EntryType, MessageType};
use units::{ConfState, Entry, EntryKind, Index, NodeId, Position, Term};

/// The `context` with which raft-rs marks a vote request that is part of a leadership transfer.
const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// Converts a message for raft-rs. Returns `None` for the messages that raft-rs is never given.
pub(crate) fn to_library(message: Message) -> Option<eraftpb::Message> {
    let Message { from, to, term, body } = message;
    let mut converted = eraftpb::Message {
        from: from.0,
        to: to.0,
        term: term.map_or(0, |term| term.0),
        ..eraftpb::Message::default()
    };
    let kind = match body {
        Body::Append { previous, entries, commit } => {
            set_log_position(&mut converted, previous);
            converted.entries = entries.into_iter().map(entry_to_library).collect();
            converted.commit = commit.0;
            MessageType::MsgAppend
        }
        Body::AppendAccepted { matched } => {
            converted.index = matched.0;
            MessageType::MsgAppendResponse
        }
        Body::AppendRejected { refused, hint } => {
            converted.index = refused.0;
            converted.reject = true;
            converted.reject_hint = hint.index.0;
            converted.log_term = hint.term.0;
            MessageType::MsgAppendResponse
        }
        Body::Heartbeat { commit, context } => {
            converted.commit = commit.0;
            converted.context = context;
            MessageType::MsgHeartbeat
        }
        Body::HeartbeatAnswer { context } => {
            converted.context = context;
            MessageType::MsgHeartbeatResponse
        }
        Body::PreVote { last, transfer, committed } => {
            set_vote_request(&mut converted, (last, committed), transfer);
            MessageType::MsgRequestPreVote
        }
        Body::PreVoteAnswer { granted, committed } => {
            set_vote_response(&mut converted, granted, committed);
            MessageType::MsgRequestPreVoteResponse
        }
        Body::ReadIndex { ticket } => {
            converted.entries = vec![read_request_entry(ticket)].into();
            MessageType::MsgReadIndex
        }
        Body::ReadIndexAnswer { ticket, index } => {
            converted.index = index.0;
            converted.entries = vec![read_request_entry(ticket)].into();
            MessageType::MsgReadIndexResp
        }
        Body::Snapshot { marker } => {
            converted.set_snapshot(snapshot_to_library(&marker));
            MessageType::MsgSnapshot
        }
        Body::TimeoutNow => MessageType::MsgTimeoutNow,
        Body::Vote { last, transfer, committed } => {
            set_vote_request(&mut converted, (last, committed), transfer);
            MessageType::MsgRequestVote
        }
        Body::VoteAnswer { granted, committed } => {
            set_vote_response(&mut converted, granted, committed);
            MessageType::MsgRequestVoteResponse
        }
        Body::Propose { .. } | Body::TransferLeader { .. } => return None,
    };
    converted.msg_type = kind;
    Some(converted)
}

/// Converts a message from raft-rs. Returns `None` if it has no equivalent in [`Body`].
pub(crate) fn from_library(message: eraftpb::Message) -> Option<Message> {
    let from = NodeId(message.from);
    let to = NodeId(message.to);
    let has_no_term = message.msg_type == MessageType::MsgReadIndex;
    let term = (!has_no_term).then_some(Term(message.term));
    let log_position = position(message.log_term, message.index);
    let transfer = message.context == TRANSFER_CONTEXT;
    let granted = !message.reject;
    let committed = position(message.commit_term, message.commit);
    let body = match message.msg_type {
        MessageType::MsgAppend => Body::Append {
            previous: log_position,
            entries: message.entries.into_iter().map(entry_from_library).collect(),
            commit: Index(message.commit),
        },
        MessageType::MsgAppendResponse if granted => {
            Body::AppendAccepted { matched: log_position.index }
        }
        MessageType::MsgAppendResponse => Body::AppendRejected {
            refused: log_position.index,
            hint: position(message.log_term, message.reject_hint),
        },
        MessageType::MsgHeartbeat => {
            Body::Heartbeat { commit: Index(message.commit), context: message.context }
        }
        MessageType::MsgHeartbeatResponse => Body::HeartbeatAnswer { context: message.context },
        MessageType::MsgRequestPreVote => Body::PreVote { last: log_position, transfer, committed },
        MessageType::MsgRequestPreVoteResponse => Body::PreVoteAnswer { granted, committed },
        MessageType::MsgReadIndex => Body::ReadIndex { ticket: read_request_ticket(&message)? },
        MessageType::MsgReadIndexResp => Body::ReadIndexAnswer {
            ticket: read_request_ticket(&message)?,
            index: log_position.index,
        },
        MessageType::MsgSnapshot => {
            Body::Snapshot { marker: marker_from_library(message.get_snapshot()) }
        }
        MessageType::MsgTimeoutNow => Body::TimeoutNow,
        MessageType::MsgRequestVote => Body::Vote { last: log_position, transfer, committed },
        MessageType::MsgRequestVoteResponse => Body::VoteAnswer { granted, committed },
        // Local messages, and messages that raft-rs does not send.
        MessageType::MsgBeat
        | MessageType::MsgCheckQuorum
        | MessageType::MsgHup
        | MessageType::MsgPropose
        | MessageType::MsgSnapStatus
        | MessageType::MsgTransferLeader
        | MessageType::MsgUnreachable => return None,
    };
    Some(Message { from, to, term, body })
}

fn set_log_position(message: &mut eraftpb::Message, log_position: Position) {
    message.index = log_position.index.0;
    message.log_term = log_position.term.0;
}

fn set_vote_request(
    message: &mut eraftpb::Message,
    (last, committed): (Position, Position),
    transfer: bool,
) {
    set_log_position(message, last);
    message.commit = committed.index.0;
    message.commit_term = committed.term.0;
    if transfer {
        message.context = TRANSFER_CONTEXT.into();
    }
}

fn set_vote_response(message: &mut eraftpb::Message, granted: bool, committed: Position) {
    message.reject = !granted;
    message.commit = committed.index.0;
    message.commit_term = committed.term.0;
}

fn position(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: Index(index) }
}

fn read_request_entry(ticket: ReadTicket) -> eraftpb::Entry {
    let data = ticket_to_library(ticket).into();
    eraftpb::Entry { data, ..eraftpb::Entry::default() }
}

fn read_request_ticket(message: &eraftpb::Message) -> Option<ReadTicket> {
    ticket_from_library(&message.entries.first()?.data)
}

/// Encodes a read ticket as a raft-rs request context.
pub(crate) fn ticket_to_library(ticket: ReadTicket) -> Vec<u8> {
    ticket.0.to_be_bytes().into()
}

/// Decodes a read ticket from a raft-rs request context.
pub(crate) fn ticket_from_library(bytes: &[u8]) -> Option<ReadTicket> {
    bytes.try_into().ok().map(|bytes| ReadTicket(u64::from_be_bytes(bytes)))
}

pub(crate) fn entry_to_library(entry: Entry) -> eraftpb::Entry {
    eraftpb::Entry {
        entry_type: kind_to_library(entry.kind),
        term: entry.term.0,
        index: entry.index.0,
        data: entry.data,
        ..eraftpb::Entry::default()
    }
}

pub(crate) fn entry_from_library(entry: eraftpb::Entry) -> Entry {
    Entry {
        kind: match entry.entry_type {
            EntryType::EntryNormal => EntryKind::Normal,
            EntryType::EntryConfChange => EntryKind::ConfChange,
            EntryType::EntryConfChangeV2 => EntryKind::ConfChangeV2,
        },
        term: Term(entry.term),
        index: Index(entry.index),
        data: entry.data,
    }
}

pub(crate) fn kind_to_library(kind: EntryKind) -> EntryType {
    match kind {
        EntryKind::Normal => EntryType::EntryNormal,
        EntryKind::ConfChange => EntryType::EntryConfChange,
        EntryKind::ConfChangeV2 => EntryType::EntryConfChangeV2,
    }
}

/// Builds a snapshot that has only metadata. The transport sends the data separately.
pub(crate) fn snapshot_to_library(marker: &Marker) -> eraftpb::Snapshot {
    let mut snapshot = eraftpb::Snapshot::default();
    let meta = snapshot.mut_metadata();
    meta.index = marker.position.index.0;
    meta.term = marker.position.term.0;
    meta.set_conf_state(conf_to_library(&marker.conf_state));
    snapshot
}

pub(crate) fn marker_from_library(snapshot: &eraftpb::Snapshot) -> Marker {
    let meta = snapshot.get_metadata();
    Marker {
        position: position(meta.term, meta.index),
        conf_state: conf_from_library(meta.get_conf_state()),
    }
}

pub(crate) fn conf_to_library(conf: &ConfState) -> eraftpb::ConfState {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    eraftpb::ConfState {
        voters: ids(&conf.voters),
        learners: ids(&conf.learners),
        voters_outgoing: ids(&conf.voters_outgoing),
        learners_next: ids(&conf.learners_next),
        auto_leave: conf.auto_leave,
        ..eraftpb::ConfState::default()
    }
}

/// Converts a configuration from raft-rs. This sorts the ID lists, which are unordered in raft-rs
/// but must be sorted in a [`ConfState`].
pub(crate) fn conf_from_library(conf: &eraftpb::ConfState) -> ConfState {
    let nodes = |ids: &[u64]| {
        let mut nodes: Vec<_> = ids.iter().map(|id| NodeId(*id)).collect();
        nodes.sort_unstable();
        nodes
    };
    ConfState {
        voters: nodes(&conf.voters),
        learners: nodes(&conf.learners),
        voters_outgoing: nodes(&conf.voters_outgoing),
        learners_next: nodes(&conf.learners_next),
        auto_leave: conf.auto_leave,
    }
}

#[cfg(test)]
mod tests;
