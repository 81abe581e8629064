//! Converts between etcd's Raft messages and etcdd's frames. A frame is a version byte followed by
//! a `raftpb.Message`. Each message type travels on one lane.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use proto::raftpb::{EntryType, Message, MessageType};
use transport::Lane;
use units::Index;

/// The first byte of a frame.
const FRAME_VERSION: u8 = 1;

/// The maximum number of entries in a message. etcd sends up to 1 MiB of entries, each at least six
/// bytes long. The count needs its own limit, because a decoded entry takes far more than six bytes
/// of memory.
pub(crate) const ENTRIES_MAX: usize = 1 << 18;

/// The size limit for the `snapshot` field of an ordinary message. Up to version 3.5, etcd writes
/// an empty snapshot of about a dozen bytes into every message.
const EMPTY_SNAPSHOT_BYTES_MAX: usize = 64;

/// The length of a read request ID, and therefore of the context in etcd's heartbeats.
const READ_ID_BYTES: usize = 8;

/// The protobuf field numbers of the nested messages in a `raftpb.Message`.
const ENTRIES_FIELD: u32 = 7;
const SNAPSHOT_FIELD: u32 = 9;
const RESPONSES_FIELD: u32 = 14;

const MALFORMED: &str = "the bytes are not a raft message";
const UNEXPECTED_KIND: &str =
    "members do not send this kind of message in a stream or the pipeline";

/// The leading fields of a `raftpb.Message`. Decoding only these allocates nothing for the rest.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct MessageHead {
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) to: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) from: u64,
}

/// Decodes a message received on a stream or through the pipeline (`POST /raft`).
pub(crate) fn decode(bytes: Bytes) -> Result<Message, &'static str> {
    check_nested_sizes(&bytes)?;
    Message::decode(bytes).map_err(|_| MALFORMED)
}

/// Converts a message from etcd to a frame, and returns it with its lane.
pub(crate) fn to_frame(mut message: Message) -> Result<(Lane, Bytes), &'static str> {
    let lane = lane_of(message.r#type()).ok_or(UNEXPECTED_KIND)?;
    message.snapshot = None;
    strip_v2_offer(&mut message);
    let mut frame = Vec::with_capacity(1 + message.encoded_len());
    frame.push(FRAME_VERSION);
    message.encode(&mut frame).expect("a vector grows");
    Ok((lane, frame.into()))
}

/// Returns the type and encoding of the message in a frame. Fails if etcd must not receive that
/// message. `floor` is the index up to which entries must not be sent to etcd, for example because
/// they date from before etcd members were allowed.
pub(crate) fn from_frame(
    frame: &Bytes,
    floor: Index,
) -> Result<(MessageType, Bytes), &'static str> {
    if frame.first() != Some(&FRAME_VERSION) {
        return Err("the frame has a version that etcd cannot read");
    }
    let bytes = frame.slice(1..);
    let message = Message::decode(bytes.clone()).map_err(|_| MALFORMED)?;
    let kind = message.r#type();
    let is_joint =
        message.entries.iter().any(|entry| entry.r#type() == EntryType::EntryConfChangeV2);
    match kind {
        _ if lane_of(kind).is_none() => Err(UNEXPECTED_KIND),
        _ if is_joint => Err("etcd cannot apply a ConfChangeV2"),
        MessageType::MsgApp if message.index() < floor.0 => {
            Err("the append begins before the cluster became mixed")
        }
        MessageType::MsgProp | MessageType::MsgReadIndex if message.entries.is_empty() => {
            Err("a proposal or read request without entries stops etcd")
        }
        MessageType::MsgProp | MessageType::MsgReadIndex if message.term() != 0 => {
            Err("a proposal or read request with a term stops etcd")
        }
        MessageType::MsgHeartbeatResp if (1..READ_ID_BYTES).contains(&message.context().len()) => {
            Err("a heartbeat's answer with a context of less than eight bytes stops etcd")
        }
        _ => Ok((kind, bytes)),
    }
}

/// Clears `reject_hint` in a received append or heartbeat. An etcdd leader sets that field to ask
/// its followers for version 2 frames, which etcd's protocol cannot carry. Outgoing messages keep
/// the field, because etcd only reads it in an append response.
fn strip_v2_offer(message: &mut Message) {
    if matches!(message.r#type(), MessageType::MsgApp | MessageType::MsgHeartbeat) {
        message.reject_hint.take_if(|hint| *hint != 0);
    }
}

/// Returns the lane for a message type, or `None` for snapshots and for types that are never sent
/// to a peer.
fn lane_of(kind: MessageType) -> Option<Lane> {
    match kind {
        MessageType::MsgApp | MessageType::MsgAppResp => Some(Lane::Append),
        MessageType::MsgProp => Some(Lane::Bulk),
        MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResp
        | MessageType::MsgPreVote
        | MessageType::MsgPreVoteResp
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp
        | MessageType::MsgTimeoutNow
        | MessageType::MsgTransferLeader
        | MessageType::MsgVote
        | MessageType::MsgVoteResp => Some(Lane::Heartbeat),
        _ => None,
    }
}

/// Checks the number and size of the nested messages before they are decoded, because they can take
/// far more memory than their encoding.
fn check_nested_sizes(mut rest: &[u8]) -> Result<(), &'static str> {
    let mut entries = 0;
    let mut snapshot_bytes = 0;
    while !rest.is_empty() {
        let before = rest.len();
        let (field, wire_type) = decode_key(&mut rest).map_err(|_| MALFORMED)?;
        skip_field(wire_type, field, &mut rest, DecodeContext::default()).map_err(|_| MALFORMED)?;
        match field {
            ENTRIES_FIELD => entries += 1,
            SNAPSHOT_FIELD => snapshot_bytes += before - rest.len(),
            RESPONSES_FIELD => return Err(UNEXPECTED_KIND),
            _ => {}
        }
    }
    if entries > ENTRIES_MAX {
        return Err("the message has too many entries");
    }
    if snapshot_bytes > EMPTY_SNAPSHOT_BYTES_MAX { Err(UNEXPECTED_KIND) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
