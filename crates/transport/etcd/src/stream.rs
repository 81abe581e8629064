//! The wire formats of etcd's two Raft streams, which are long-lived HTTP response bodies. All
//! lengths and other integers are big-endian `u64`s.
//!
//! The `message` stream is a sequence of length-prefixed messages. In the `msgapp` stream, each
//! record starts with a type byte. One type is the *continuation*, a short form of an append that
//! directly follows the previous one: it contains only the entries and the commit index.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use proto::raftpb::{Entry, Message, MessageType};
use transport::Lane;
use units::NodeId;

use crate::message::{self, ENTRIES_MAX};

/// The timeout for a single read or write on a stream, as in etcd.
pub(crate) const STREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// The encoded size of a length or other integer.
pub(crate) const U64_BYTES: usize = 8;

/// The record types of `msgapp`: a keep-alive, entries that continue the previous append, and a
/// complete append message.
const KEEP_ALIVE: u8 = 0;
const CONTINUATION: u8 = 1;
const FULL_APPEND: u8 = 2;

/// The keep-alive of the `message` stream: a heartbeat whose receiver and sender are both 0.
const LINK_HEARTBEAT: &[u8] = b"\x08\x08\x10\x00\x18\x00";

const TOO_LONG: &str = "the message exceeds the size limit";

/// One of the two streams from a peer to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// Carries appends.
    Appends,
    /// Carries any message.
    Messages,
}

impl StreamKind {
    pub(crate) const ALL: [Self; 2] = [Self::Appends, Self::Messages];

    /// Returns the stream's name in the URL path.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Appends => "msgapp",
            Self::Messages => "message",
        }
    }

    /// Returns the lane that counts as connected while this stream is being read.
    pub(crate) fn lane(self) -> Lane {
        match self {
            Self::Appends => Lane::Append,
            Self::Messages => Lane::Heartbeat,
        }
    }

    /// Wraps an encoded message in a record for this stream.
    pub(crate) fn encode_record(self, message: &[u8]) -> Bytes {
        let mut record = BytesMut::with_capacity(1 + U64_BYTES + message.len());
        if self == Self::Appends {
            record.put_u8(FULL_APPEND);
        }
        record.put_u64(message.len() as u64);
        record.put_slice(message);
        record.freeze()
    }

    /// Returns this stream's keep-alive record.
    pub(crate) fn keep_alive(self) -> Bytes {
        match self {
            Self::Appends => Bytes::from_static(&[KEEP_ALIVE]),
            Self::Messages => self.encode_record(LINK_HEARTBEAT),
        }
    }
}

/// An incremental decoder for one stream, which accepts chunks of any size. After an error, the
/// stream must be closed.
pub(crate) struct StreamDecoder {
    kind: StreamKind,
    from: NodeId,
    to: NodeId,
    bytes_max: usize,
    buffer: BytesMut,
    /// The term and the last index of the latest append, which a continuation record omits.
    term: u64,
    index: u64,
    continuation: Option<PartialAppend>,
}

/// A continuation record that has only been partly received.
struct PartialAppend {
    count: usize,
    entries: Vec<Entry>,
    /// The remaining size budget for the entries that have not arrived yet.
    bytes_left: usize,
}

impl StreamDecoder {
    /// Creates a decoder that rejects messages larger than `bytes_max`.
    pub(crate) fn new(kind: StreamKind, from: NodeId, to: NodeId, bytes_max: usize) -> Self {
        let buffer = BytesMut::new();
        Self { kind, from, to, bytes_max, buffer, term: 0, index: 0, continuation: None }
    }

    /// Adds the next bytes. Call [`poll`](Self::poll) until it returns `None` before adding more.
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the next message, or `None` if more bytes are needed. Skips keep-alives.
    pub(crate) fn poll(&mut self) -> Result<Option<Message>, &'static str> {
        match self.kind {
            StreamKind::Appends => self.poll_append(),
            StreamKind::Messages => self.poll_message(),
        }
    }

    fn poll_message(&mut self) -> Result<Option<Message>, &'static str> {
        while let Some(bytes) = self.take_prefixed(0, self.bytes_max)? {
            let message = message::decode(bytes)?;
            // A heartbeat without a sender and a receiver is a keep-alive.
            let is_anonymous = message.from() == 0 && message.to() == 0;
            if !(is_anonymous && message.r#type() == MessageType::MsgHeartbeat) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    fn poll_append(&mut self) -> Result<Option<Message>, &'static str> {
        loop {
            if let Some(continuation) = self.continuation.take() {
                return self.poll_continuation(continuation);
            }
            match self.buffer.first().copied() {
                None => return Ok(None),
                Some(KEEP_ALIVE) => self.buffer.advance(1),
                Some(CONTINUATION) => {
                    let Some(count) = self.peek_u64(1) else { return Ok(None) };
                    let count = checked_length(count, ENTRIES_MAX).ok_or(TOO_LONG)?;
                    self.buffer.advance(1 + U64_BYTES);
                    let entries = Vec::new();
                    let bytes_left = self.bytes_max;
                    self.continuation = Some(PartialAppend { count, entries, bytes_left });
                }
                Some(FULL_APPEND) => {
                    let Some(bytes) = self.take_prefixed(1, self.bytes_max)? else {
                        return Ok(None);
                    };
                    let append = message::decode(bytes)?;
                    self.term = append.term();
                    self.index = append.entries.last().map_or(append.index(), Entry::index);
                    return Ok(Some(append));
                }
                Some(_) => return Err("the stream has a record of an unknown form"),
            }
        }
    }

    fn poll_continuation(
        &mut self,
        mut continuation: PartialAppend,
    ) -> Result<Option<Message>, &'static str> {
        while continuation.entries.len() < continuation.count {
            let Some(bytes) = self.take_prefixed(0, continuation.bytes_left)? else { break };
            continuation.bytes_left -= bytes.len();
            let entry = Entry::decode(bytes).map_err(|_| "the bytes are not a raft entry")?;
            continuation.entries.push(entry);
        }
        let is_complete = continuation.entries.len() == continuation.count;
        let Some(commit) = self.peek_u64(0).filter(|_| is_complete) else {
            self.continuation = Some(continuation);
            return Ok(None);
        };
        self.buffer.advance(U64_BYTES);
        let previous = self.index;
        self.index = previous.checked_add(continuation.count as u64).ok_or("an index overflows")?;
        Ok(Some(Message {
            r#type: Some(MessageType::MsgApp as i32),
            to: Some(self.to.0),
            from: Some(self.from.0),
            term: Some(self.term),
            log_term: Some(self.term),
            index: Some(previous),
            entries: continuation.entries,
            commit: Some(commit),
            ..Message::default()
        }))
    }

    /// Consumes the length prefix at `offset` and the bytes that follow it, once all of them have
    /// arrived.
    fn take_prefixed(
        &mut self,
        offset: usize,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, &'static str> {
        let Some(length) = self.peek_u64(offset) else { return Ok(None) };
        let length = checked_length(length, bytes_max).ok_or(TOO_LONG)?;
        if self.buffer.len() - offset - U64_BYTES < length {
            return Ok(None);
        }
        self.buffer.advance(offset + U64_BYTES);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }

    fn peek_u64(&self, offset: usize) -> Option<u64> {
        let number = self.buffer.get(offset..)?.first_chunk::<U64_BYTES>()?;
        Some(u64::from_be_bytes(*number))
    }
}

/// Converts a length or count from a peer to `usize`. Returns `None` if it exceeds `limit`.
pub(crate) fn checked_length(number: u64, limit: usize) -> Option<usize> {
    usize::try_from(number).ok().filter(|number| *number <= limit)
}

#[cfg(test)]
mod tests;
