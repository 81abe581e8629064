//! Encodes and decodes frames. A frame is a Raft message on the wire: one version byte, followed by
//! etcd's `raftpb.Message`.
//!
//! Version 1 contains only what `raftpb` can express, so a transport for etcd's own peer protocol
//! only needs to drop the first byte. [`decode`] validates everything that can be checked without
//! the log: the sender and the recipient, that entries are contiguous, and that no term or index is
//! large enough to overflow when incremented. Consensus relies on these checks.
//!
//! Frames also carry two flags that consensus does not know about. They use fields of appends and
//! heartbeats that etcd neither sets nor reads:
//!
//! - `reject` is set if the leader's [`Intake`] is closed.
//! - `reject_hint` is 1 if the leader offers to bind proposals to a term (`binding.rs`).
//!
//! A [`Marker`] is encoded as `raftpb.SnapshotMetadata`.
//!
//! Version 2 is used only for forwarded proposals with a [`TermBinding`], and is sent only to a
//! leader that has made the offer. A binary without support for bindings rejects this version, so a
//! delayed frame is harmless even if its recipient has restarted with such a binary.

use alloc::format;
use alloc::vec::Vec;

use bytes::{Buf, Bytes};
use consensus::{Body, Marker, Message, ReadTicket};
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use proto::raftpb::{self, MessageType};
use units::{ConfState, Entry, EntryKind, Index, NodeId, Position, Term};

use crate::Intake;

/// The version of all frames without a binding.
const VERSION: u8 = 1;

/// The version of frames with bound proposals.
const VERSION_BOUND: u8 = 2;

/// The `reject_hint` with which a leader advertises support for bound proposals.
const BINDING_OFFER: u64 = 1;

/// The context with which etcd marks a campaign that is caused by a leadership transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// The largest accepted term or index. It is half of the range, so that later increments cannot
/// overflow.
const TERM_OR_INDEX_MAX: u64 = u64::MAX >> 1;

/// The smallest encoded entry that a member sends. Rejecting smaller ones keeps a decoded frame
/// from using more than about twenty times its wire size in memory.
const ENTRY_BYTES_MIN: u64 = 2;

/// An encoded `raftpb.Message` starts with its `type` field: the protobuf key, and a one-byte
/// varint.
const TYPE_FIELD: u32 = 1;
const TYPE_KEY: u8 = 0x08;
const TYPE_MAX: u8 = 0x7f;

/// The numbers of the `raftpb.Message` fields that contain repeated nested messages.
const ENTRIES_FIELD: u32 = 7;
const RESPONSES_FIELD: u32 = 14;

/// Restricts forwarded proposals to one term, and identifies their frame so that the leader can
/// drop duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TermBinding {
    /// The only term in which the proposals may be appended. It is sent as `log_term`.
    pub term: Term,
    /// Changes each time the sender restarts. It is sent as `context`.
    pub incarnation: u64,
    /// Increases with each frame of this incarnation. It is sent as `index`.
    pub sequence: u64,
}

impl TermBinding {
    /// Creates a binding.
    #[must_use]
    pub const fn new(term: Term, incarnation: u64, sequence: u64) -> Self {
        Self { term, incarnation, sequence }
    }
}

/// The contents of a decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DecodedFrame {
    /// The message for consensus.
    pub message: Message,
    /// Whether the sender accepts commands. Set only for a leader's appends and heartbeats.
    pub intake: Option<Intake>,
    /// Whether the sender is a leader that supports bound proposals.
    pub offers_binding: bool,
    /// The binding, if the message contains bound proposals.
    pub binding: Option<TermBinding>,
}

/// Why a frame was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame is addressed to another member, which may have had this network address before.
    #[error("the message is for member {to:x}")]
    WrongRecipient {
        /// The recipient named in the frame.
        to: u64,
    },
    /// The sender named in the frame is not the member that sent it.
    #[error("the message claims to be from member {from:x}")]
    WrongSender {
        /// The sender named in the frame.
        from: u64,
    },
    /// The frame cannot be parsed as a Raft message.
    #[error("the frame does not contain a raft message")]
    Malformed,
    /// The frame can be parsed, but no correct member sends such a message.
    #[error("no member sends this: {what}")]
    Invalid {
        /// What is wrong with the message.
        what: &'static str,
    },
    /// The frame has an unknown version.
    #[error("the frame is {}", .version.map_or("empty".into(), |n| format!("of version {n}")))]
    UnknownVersion {
        /// The version; `None` if the frame is empty.
        version: Option<u8>,
    },
}

/// Encodes a message as a frame. `intake` says whether the sender accepts commands. The frame of a
/// snapshot message is used as the header of the snapshot stream.
#[must_use]
pub fn encode(message: &Message, intake: Intake) -> Bytes {
    encode_tagged(message, intake, &[])
}

/// Like [`encode`], but appends the [tag](recovery::TimelineGate::tag) that identifies the sender's
/// timeline.
pub(crate) fn encode_tagged(message: &Message, intake: Intake, timeline_tag: &[u8]) -> Bytes {
    to_frame(VERSION, &to_wire_with_intake(message, intake), timeline_tag)
}

/// Like [`encode`], but an append or a heartbeat also advertises support for bound proposals.
#[must_use]
pub fn encode_with_offer(message: &Message, intake: Intake) -> Bytes {
    encode_tagged_offer(message, intake, &[])
}

pub(crate) fn encode_tagged_offer(message: &Message, intake: Intake, timeline_tag: &[u8]) -> Bytes {
    let mut wire = to_wire_with_intake(message, intake);
    if is_leader_message(&message.body) {
        wire.reject_hint = Some(BINDING_OFFER);
    }
    to_frame(VERSION, &wire, timeline_tag)
}

/// Encodes proposals with a binding, for a leader that has advertised support for it.
#[must_use]
pub fn encode_bound(
    from: NodeId,
    to: NodeId,
    binding: TermBinding,
    entries: Vec<(EntryKind, Bytes)>,
) -> Bytes {
    encode_tagged_bound(from, to, binding, entries, &[])
}

pub(crate) fn encode_tagged_bound(
    from: NodeId,
    to: NodeId,
    binding: TermBinding,
    entries: Vec<(EntryKind, Bytes)>,
    timeline_tag: &[u8],
) -> Bytes {
    let mut wire = to_wire(&Message { from, to, term: None, body: Body::Propose { entries } });
    set_position(&mut wire, Position { term: binding.term, index: Index(binding.sequence) });
    wire.context = Some(Bytes::copy_from_slice(&binding.incarnation.to_be_bytes()));
    to_frame(VERSION_BOUND, &wire, timeline_tag)
}

/// Decodes a frame that `from` has sent to `to`. Returns the message and, if the sender is a
/// leader, whether it accepts commands. The entries share the frame's buffer.
///
/// # Errors
///
/// Fails if the frame is invalid. Its message must not be passed to consensus.
pub fn decode(
    from: NodeId,
    to: NodeId,
    frame: &Bytes,
) -> Result<(Message, Option<Intake>), FrameError> {
    decode_all(from, to, frame).map(|decoded| (decoded.message, decoded.intake))
}

/// Like [`decode`], but also returns the offer and the binding.
///
/// # Errors
///
/// Fails if the frame is invalid. Its message must not be passed to consensus.
pub fn decode_all(from: NodeId, to: NodeId, frame: &Bytes) -> Result<DecodedFrame, FrameError> {
    let has_binding = is_bound(frame);
    if !has_binding && frame.first() != Some(&VERSION) {
        return Err(FrameError::UnknownVersion { version: frame.first().copied() });
    }
    let frame = frame.slice(1..);
    check_before_decoding(&frame)?;
    let wire = raftpb::Message::decode(frame).map_err(|_| FrameError::Malformed)?;
    let binding = has_binding.then(|| binding_from_wire(&wire)).transpose()?;
    let intake = if wire.reject() { Intake::Closed } else { Intake::Open };
    let has_offer = wire.reject_hint() == BINDING_OFFER;
    let message = from_wire(from, to, wire)?;
    let is_from_leader = is_leader_message(&message.body);
    Ok(DecodedFrame {
        message,
        intake: is_from_leader.then_some(intake),
        offers_binding: is_from_leader && has_offer,
        binding,
    })
}

/// Builds the header with which a member passes a checkpoint to its own node, in an
/// [`Event::SnapshotReceived`](crate::Event::SnapshotReceived). The marker of a journal's
/// checkpoint need not list voters.
#[must_use]
pub fn checkpoint_header(id: NodeId, marker: &Marker) -> Bytes {
    let term = Some(marker.position.term);
    let body = Body::Snapshot { marker: marker.clone() };
    encode(&Message { from: id, to: id, term, body }, Intake::Open)
}

/// Decodes the result of [`checkpoint_header`].
pub(crate) fn decode_checkpoint(id: NodeId, header: &Bytes) -> Result<Message, FrameError> {
    let Some(wire) = header.strip_prefix(&[VERSION]) else {
        return Err(FrameError::UnknownVersion { version: header.first().copied() });
    };
    let wire = raftpb::Message::decode(wire).map_err(|_| FrameError::Malformed)?;
    let marker = marker_from_wire(wire.snapshot)?;
    let term = Some(marker.position.term);
    Ok(Message { from: id, to: id, term, body: Body::Snapshot { marker } })
}

/// Returns whether the message is an append or a heartbeat, which only a leader sends.
fn is_leader_message(body: &Body) -> bool {
    matches!(body, Body::Append { .. } | Body::Heartbeat { .. })
}

/// Returns whether a valid frame contains forwarded proposals. It reads only the first bytes,
/// because it is called for every frame from every peer.
#[must_use]
pub fn is_proposal(frame: &Bytes) -> bool {
    frame.starts_with(&[VERSION, TYPE_KEY, MessageType::MsgProp as u8]) || is_bound(frame)
}

/// Returns whether a valid frame contains proposals with a [`TermBinding`]. A leader appends them
/// at most once, even if the frame is duplicated.
#[must_use]
pub fn is_bound(frame: &Bytes) -> bool {
    frame.starts_with(&[VERSION_BOUND, TYPE_KEY, MessageType::MsgProp as u8])
}

fn to_wire_with_intake(message: &Message, intake: Intake) -> raftpb::Message {
    let mut wire = to_wire(message);
    // etcd does not read `reject` in these messages, so the field is free.
    if is_leader_message(&message.body) && intake == Intake::Closed {
        wire.reject = Some(true);
    }
    wire
}

fn to_frame(version: u8, wire: &raftpb::Message, timeline_tag: &[u8]) -> Bytes {
    let mut frame = Vec::with_capacity(1 + wire.encoded_len() + timeline_tag.len());
    frame.push(version);
    wire.encode_raw(&mut frame);
    frame.extend_from_slice(timeline_tag);
    frame.into()
}

fn binding_from_wire(wire: &raftpb::Message) -> Result<TermBinding, FrameError> {
    let Ok(incarnation) = <[u8; 8]>::try_from(wire.context.as_deref().unwrap_or_default()) else {
        // The message calls the incarnation a "life".
        return invalid("a binding whose life does not have eight bytes");
    };
    if wire.log_term() == 0 || wire.term() != 0 {
        return invalid("a binding without a term, or in a message with its own term");
    }
    Ok(TermBinding::new(Term(wire.log_term()), u64::from_be_bytes(incarnation), wire.index()))
}

/// Scans the top-level fields before decoding, because decoded nested messages can take far more
/// memory than their encoding.
fn check_before_decoding(frame: &Bytes) -> Result<(), FrameError> {
    let [TYPE_KEY, (..=TYPE_MAX), rest @ ..] = &**frame else {
        return invalid("a message that does not begin with its kind");
    };
    let mut rest: &[u8] = rest;
    while rest.has_remaining() {
        let (field, wire_type) = decode_key(&mut rest).map_err(|_| FrameError::Malformed)?;
        let skipped = match wire_type {
            WireType::Varint => {
                decode_varint(&mut rest).map_err(|_| FrameError::Malformed)?;
                0
            }
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::LengthDelimited => {
                let length = decode_varint(&mut rest).map_err(|_| FrameError::Malformed)?;
                if field == ENTRIES_FIELD && length < ENTRY_BYTES_MIN {
                    return invalid("an empty entry");
                }
                length
            }
            WireType::StartGroup | WireType::EndGroup => return Err(FrameError::Malformed),
        };
        // In protobuf the last value wins, so a second `type` field would mislead `is_proposal`.
        if field == TYPE_FIELD {
            return invalid("a message with two kinds");
        }
        if field == RESPONSES_FIELD {
            return invalid("responses, which a node sends only to itself");
        }
        match usize::try_from(skipped) {
            Ok(skipped) if skipped <= rest.remaining() => rest.advance(skipped),
            _ => return Err(FrameError::Malformed),
        }
    }
    Ok(())
}

fn invalid<T>(problem: &'static str) -> Result<T, FrameError> {
    Err(FrameError::Invalid { what: problem })
}

fn to_wire(message: &Message) -> raftpb::Message {
    let mut wire = raftpb::Message {
        to: Some(message.to.0),
        from: Some(message.from.0),
        term: message.term.map(|term| term.0),
        ..raftpb::Message::default()
    };
    let message_type = set_body(&mut wire, &message.body);
    wire.r#type = Some(message_type as i32);
    wire
}

/// Sets the fields that encode `body`, and returns the message type.
fn set_body(wire: &mut raftpb::Message, body: &Body) -> MessageType {
    match body {
        Body::Append { previous, entries, commit } => {
            set_position(wire, *previous);
            wire.entries = entries.iter().map(entry_to_wire).collect();
            wire.commit = Some(commit.0);
            MessageType::MsgApp
        }
        Body::AppendAccepted { matched } => {
            wire.index = Some(matched.0);
            MessageType::MsgAppResp
        }
        Body::AppendRejected { refused, hint } => {
            set_position(wire, Position { term: hint.term, index: *refused });
            wire.reject = Some(true);
            wire.reject_hint = Some(hint.index.0);
            MessageType::MsgAppResp
        }
        Body::Heartbeat { commit, context } => {
            wire.commit = Some(commit.0);
            wire.context = non_empty(context);
            MessageType::MsgHeartbeat
        }
        Body::HeartbeatAnswer { context } => {
            wire.context = non_empty(context);
            MessageType::MsgHeartbeatResp
        }
        Body::PreVote { last, transfer, committed } => {
            set_vote_request(wire, (*last, *committed), *transfer);
            MessageType::MsgPreVote
        }
        Body::PreVoteAnswer { granted, committed } => {
            set_position(wire, *committed);
            wire.reject = Some(!granted);
            MessageType::MsgPreVoteResp
        }
        Body::Propose { entries } => {
            wire.entries = entries.iter().map(proposal_to_wire).collect();
            MessageType::MsgProp
        }
        Body::ReadIndex { ticket } => {
            wire.entries = [read_ticket_to_wire(*ticket)].to_vec();
            MessageType::MsgReadIndex
        }
        Body::ReadIndexAnswer { ticket, index } => {
            wire.entries = [read_ticket_to_wire(*ticket)].to_vec();
            wire.index = Some(index.0);
            MessageType::MsgReadIndexResp
        }
        Body::Snapshot { marker } => {
            wire.snapshot = Some(snapshot_to_wire(marker));
            MessageType::MsgSnap
        }
        Body::TimeoutNow => MessageType::MsgTimeoutNow,
        Body::TransferLeader { transferee } => {
            // etcd's Raft puts the transferee into the `from` field.
            wire.from = Some(transferee.0);
            MessageType::MsgTransferLeader
        }
        Body::Vote { last, transfer, committed } => {
            set_vote_request(wire, (*last, *committed), *transfer);
            MessageType::MsgVote
        }
        Body::VoteAnswer { granted, committed } => {
            set_position(wire, *committed);
            wire.reject = Some(!granted);
            MessageType::MsgVoteResp
        }
    }
}

fn from_wire(from: NodeId, to: NodeId, wire: raftpb::Message) -> Result<Message, FrameError> {
    let message_type = wire.r#type.map_or(Ok(MessageType::MsgHup), MessageType::try_from);
    let message_type = message_type.map_err(|_| FrameError::Malformed)?;
    if wire.to() != to.0 {
        return Err(FrameError::WrongRecipient { to: wire.to() });
    }
    if wire.from() != from.0 && message_type != MessageType::MsgTransferLeader {
        return Err(FrameError::WrongSender { from: wire.from() });
    }
    let numbers = [wire.term(), wire.log_term(), wire.index(), wire.commit(), wire.reject_hint()];
    if numbers.iter().any(|number| *number > TERM_OR_INDEX_MAX) {
        return invalid("a term or index above the limit");
    }
    let term = (wire.term() != 0).then(|| Term(wire.term()));
    let position = Position { term: Term(wire.log_term()), index: Index(wire.index()) };
    let context = wire.context.clone().unwrap_or_default();
    let transfer = *context == *CAMPAIGN_TRANSFER;
    let granted = !wire.reject();
    let commit = Index(wire.commit());
    let committed = Position { term: Term(wire.reject_hint()), index: commit };
    let carries_term = !matches!(message_type, MessageType::MsgProp | MessageType::MsgReadIndex);
    if carries_term && term.is_none() && message_type != MessageType::MsgTransferLeader {
        return invalid("a message without a term");
    }
    let body = match message_type {
        MessageType::MsgApp => {
            let entries = entries_from_wire(wire.entries, position, Term(wire.term.unwrap_or(0)))?;
            Body::Append { previous: position, entries, commit }
        }
        MessageType::MsgAppResp if granted => Body::AppendAccepted { matched: position.index },
        MessageType::MsgAppResp => Body::AppendRejected {
            refused: position.index,
            hint: Position { term: position.term, index: Index(wire.reject_hint()) },
        },
        MessageType::MsgHeartbeat => Body::Heartbeat { commit, context },
        MessageType::MsgHeartbeatResp => Body::HeartbeatAnswer { context },
        MessageType::MsgPreVote => Body::PreVote { last: position, transfer, committed },
        MessageType::MsgPreVoteResp => Body::PreVoteAnswer { granted, committed: position },
        MessageType::MsgProp => Body::Propose { entries: proposals_from_wire(wire.entries)? },
        MessageType::MsgReadIndex => Body::ReadIndex { ticket: ticket_from_wire(&wire)? },
        MessageType::MsgReadIndexResp => {
            Body::ReadIndexAnswer { ticket: ticket_from_wire(&wire)?, index: position.index }
        }
        MessageType::MsgSnap => Body::Snapshot { marker: snapshot_from_wire(wire.snapshot)? },
        MessageType::MsgTimeoutNow => Body::TimeoutNow,
        MessageType::MsgTransferLeader => match wire.from() {
            0 => return invalid("a transfer of leadership to member 0"),
            transferee => Body::TransferLeader { transferee: NodeId(transferee) },
        },
        MessageType::MsgVote => Body::Vote { last: position, transfer, committed },
        MessageType::MsgVoteResp => Body::VoteAnswer { granted, committed: position },
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgStorageAppend
        | MessageType::MsgStorageAppendResp
        | MessageType::MsgStorageApply
        | MessageType::MsgStorageApplyResp
        | MessageType::MsgForgetLeader => {
            return invalid("a message that a node sends only to itself");
        }
    };
    Ok(Message { from, to, term, body })
}

fn non_empty(bytes: &Bytes) -> Option<Bytes> {
    (!bytes.is_empty()).then(|| bytes.clone())
}

/// Sets the fields of a vote or pre-vote request. The committed position goes into two fields that
/// etcd leaves empty in these requests.
fn set_vote_request(
    wire: &mut raftpb::Message,
    (last, committed): (Position, Position),
    transfer: bool,
) {
    set_position(wire, last);
    wire.commit = (committed.index.0 > 0).then_some(committed.index.0);
    wire.reject_hint = (committed.term.0 > 0).then_some(committed.term.0);
    wire.context = transfer.then(|| Bytes::from_static(CAMPAIGN_TRANSFER));
}

fn set_position(wire: &mut raftpb::Message, position: Position) {
    wire.index = Some(position.index.0);
    wire.log_term = Some(position.term.0);
}

fn entry_to_wire(entry: &Entry) -> raftpb::Entry {
    raftpb::Entry {
        term: Some(entry.term.0),
        index: Some(entry.index.0),
        r#type: (entry.kind != EntryKind::Normal).then_some(i32::from(entry.kind as u8)),
        data: non_empty(&entry.data),
    }
}

/// Decodes a leader's entries. They must be contiguous, and their terms must neither decrease nor
/// exceed the leader's term.
fn entries_from_wire(
    wire: Vec<raftpb::Entry>,
    previous: Position,
    term: Term,
) -> Result<Vec<Entry>, FrameError> {
    let mut last = previous;
    let mut entries = Vec::with_capacity(wire.len());
    for entry in wire {
        let kind = kind_from_wire(&entry)?;
        let position = Position { term: Term(entry.term()), index: Index(entry.index()) };
        if position.index != last.index.next() {
            return invalid("entries that are not contiguous");
        }
        if position.term < last.term || position.term > term || position.term == Term(0) {
            return invalid("an entry with an impossible term");
        }
        let data = entry.data.unwrap_or_default();
        entries.push(Entry { kind, term: position.term, index: position.index, data });
        last = position;
    }
    Ok(entries)
}

fn kind_from_wire(entry: &raftpb::Entry) -> Result<EntryKind, FrameError> {
    match raftpb::EntryType::try_from(entry.r#type.unwrap_or_default()) {
        Ok(raftpb::EntryType::EntryNormal) => Ok(EntryKind::Normal),
        Ok(raftpb::EntryType::EntryConfChange) => Ok(EntryKind::ConfChange),
        Ok(raftpb::EntryType::EntryConfChangeV2) => Ok(EntryKind::ConfChangeV2),
        Err(_) => invalid("an entry of an unknown kind"),
    }
}

/// Encodes a forwarded proposal as etcd does: without term and index, which the leader chooses.
fn proposal_to_wire((kind, data): &(EntryKind, Bytes)) -> raftpb::Entry {
    raftpb::Entry {
        r#type: (*kind != EntryKind::Normal).then_some(i32::from(*kind as u8)),
        data: non_empty(data),
        ..raftpb::Entry::default()
    }
}

fn proposals_from_wire(wire: Vec<raftpb::Entry>) -> Result<Vec<(EntryKind, Bytes)>, FrameError> {
    if wire.is_empty() {
        return invalid("a forwarded message without proposals");
    }
    let proposal = |entry: raftpb::Entry| {
        let kind = kind_from_wire(&entry)?;
        let data = entry.data.unwrap_or_default();
        match kind {
            // Empty entries are appended only by a leader itself, and are never proposed.
            EntryKind::Normal if data.is_empty() => invalid("an empty command"),
            _ => Ok((kind, data)),
        }
    };
    wire.into_iter().map(proposal).collect()
}

/// Encodes the ticket of a read index request as etcd does: as an entry with eight bytes of data.
fn read_ticket_to_wire(ticket: ReadTicket) -> raftpb::Entry {
    let data = Bytes::copy_from_slice(&ticket.0.to_be_bytes());
    raftpb::Entry { data: Some(data), ..raftpb::Entry::default() }
}

fn ticket_from_wire(wire: &raftpb::Message) -> Result<ReadTicket, FrameError> {
    let [entry] = &*wire.entries else {
        return invalid("a read request that does not have one entry");
    };
    match <[u8; 8]>::try_from(entry.data()) {
        Ok(ticket) => Ok(ReadTicket(u64::from_be_bytes(ticket))),
        Err(_) => invalid("a read request whose ticket does not have eight bytes"),
    }
}

fn snapshot_to_wire(marker: &Marker) -> raftpb::Snapshot {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let conf_state = raftpb::ConfState {
        voters: ids(&marker.conf_state.voters),
        learners: ids(&marker.conf_state.learners),
        voters_outgoing: ids(&marker.conf_state.voters_outgoing),
        learners_next: ids(&marker.conf_state.learners_next),
        auto_leave: Some(marker.conf_state.auto_leave),
    };
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(conf_state),
        index: Some(marker.position.index.0),
        term: Some(marker.position.term.0),
    };
    raftpb::Snapshot { data: None, metadata: Some(metadata) }
}

fn snapshot_from_wire(wire: Option<raftpb::Snapshot>) -> Result<Marker, FrameError> {
    let marker = marker_from_wire(wire)?;
    let Position { term, index } = marker.position;
    if index == Index(0) || term == Term(0) || marker.conf_state.voters.is_empty() {
        return invalid("a snapshot without a position or without voters");
    }
    Ok(marker)
}

fn marker_from_wire(wire: Option<raftpb::Snapshot>) -> Result<Marker, FrameError> {
    let Some(metadata) = wire.and_then(|snapshot| snapshot.metadata) else {
        return invalid("a snapshot without metadata");
    };
    let position = Position { term: Term(metadata.term()), index: Index(metadata.index()) };
    if position.index.0 > TERM_OR_INDEX_MAX || position.term.0 > TERM_OR_INDEX_MAX {
        return invalid("a term or index above the limit");
    }
    let conf_state = metadata.conf_state.unwrap_or_default();
    let conf_state = ConfState {
        auto_leave: conf_state.auto_leave(),
        voters: nodes_from_wire(conf_state.voters)?,
        learners: nodes_from_wire(conf_state.learners)?,
        voters_outgoing: nodes_from_wire(conf_state.voters_outgoing)?,
        learners_next: nodes_from_wire(conf_state.learners_next)?,
    };
    Ok(Marker { position, conf_state })
}

fn nodes_from_wire(mut wire: Vec<u64>) -> Result<Vec<NodeId>, FrameError> {
    wire.sort_unstable();
    wire.dedup();
    if wire.first() == Some(&0) {
        return invalid("a member with ID 0");
    }
    Ok(wire.into_iter().map(NodeId).collect())
}

#[cfg(test)]
mod tests;
