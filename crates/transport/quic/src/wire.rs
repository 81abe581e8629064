//! The wire format of the streams in a QUIC peer connection.
//!
//! The first byte of a stream is its kind. A unidirectional stream carries a lane, and its first
//! byte is the lane's number, starting at one. The first bidirectional stream of a connection is
//! either a hello or an HTTP tunnel. Once its hello is accepted, a member opens further streams for
//! RPCs and snapshots.
//!
//! ```text
//!   stream    after the kind byte                            response
//!   lane      a record per frame
//!   hello     record(cluster, from, to, incarnation, URLs)   record(incarnation)
//!   RPC       record(request)                                0, or 1 record(response)
//!   snapshot  1 record(header), 2 record(content) …,         0 record(reason) if rejected,
//!             3 content length, checksum                     1 record() if accepted
//!   tunnel    HTTP requests                                  HTTP responses
//!
//!   record = length (4 bytes), then that many bytes
//! ```
//!
//! An *incarnation* identifies one run of a member's transport, so that peers can detect a restart.
//!
//! Integers are big-endian. IDs, incarnations, the content length and the checksum take eight bytes
//! each. A member rejects a caller by closing the connection with an error code that gives the
//! reason.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use links::{CHUNK_BYTES_MAX, HelloRejection, PeerHello, SnapshotMessage};
use quinn::{ReadError, ReadExactError, RecvStream, VarInt, WriteError};
use transport::Lane;
use units::{ClusterId, NodeId};

/// The ALPN protocol name. Its number changes with every incompatible change to the wire format, so
/// that incompatible members do not connect.
pub const PROTOCOL: &[u8] = b"etcdd-peer/1";

/// Kinds of bidirectional streams.
pub(crate) const HELLO: u8 = 1;
pub(crate) const RPC: u8 = 2;
pub(crate) const SNAPSHOT: u8 = 3;
pub(crate) const TUNNEL: u8 = 4;

/// The connection close codes, other than those for a [`HelloRejection`]:
///
/// - `CLOSE_NORMAL`: the member is stopping, or is done with the connection.
/// - `CLOSE_RESTARTED`: the peer has restarted.
/// - `CLOSE_VIOLATION`: the other side violated the protocol.
/// - `CLOSE_BUSY`: too many tunnels are waiting.
pub(crate) const CLOSE_NORMAL: VarInt = VarInt::from_u32(0);
pub(crate) const CLOSE_RESTARTED: VarInt = VarInt::from_u32(5);
pub(crate) const CLOSE_VIOLATION: VarInt = VarInt::from_u32(6);
pub(crate) const CLOSE_BUSY: VarInt = VarInt::from_u32(7);

/// The size limit for a hello, which is enough for hundreds of URLs.
pub(crate) const HELLO_BYTES_MAX: usize = 16 << 10;

/// The size limit for the reason in a snapshot rejection.
pub(crate) const REASON_BYTES_MAX: usize = 4 << 10;

/// The size of a record's length prefix.
const LENGTH_BYTES: usize = 4;

/// Frames up to this size are copied, so that a batch of them is one contiguous buffer when it is
/// encrypted. Larger frames are not copied.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The maximum memory that is allocated for a record before its bytes arrive, so that a sender
/// cannot exhaust memory just by announcing a large record.
const PREALLOCATED_BYTES_MAX: usize = 64 << 10;

/// The kinds of snapshot messages.
const HEADER: u8 = 1;
const CONTENT: u8 = 2;
const END: u8 = 3;

/// Why a stream cannot be read or written any further.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamFailure {
    /// The other side violated the protocol.
    #[error("{0}")]
    Violation(&'static str),
    /// The stream or its connection was lost.
    #[error("{0}")]
    Lost(String),
}

impl From<ReadError> for StreamFailure {
    fn from(error: ReadError) -> Self {
        Self::Lost(error.to_string())
    }
}

impl From<WriteError> for StreamFailure {
    fn from(error: WriteError) -> Self {
        Self::Lost(error.to_string())
    }
}

impl From<ReadExactError> for StreamFailure {
    fn from(error: ReadExactError) -> Self {
        match error {
            ReadExactError::FinishedEarly(_) => Self::Violation("a stream ended too early"),
            ReadExactError::ReadError(error) => error.into(),
        }
    }
}

/// Returns the error code with which a rejected caller's connection is closed.
pub(crate) fn close_code(rejection: HelloRejection) -> VarInt {
    VarInt::from_u32(match rejection {
        HelloRejection::ClusterMismatch => 1,
        HelloRejection::MemberMismatch => 2,
        HelloRejection::Removed => 3,
        HelloRejection::UnknownSender => 4,
    })
}

/// Returns the rejection that a close code stands for, or `None` for any other code.
pub(crate) fn parse_close_code(code: VarInt) -> Option<HelloRejection> {
    HelloRejection::ALL.into_iter().find(|rejection| close_code(*rejection) == code)
}

/// Returns the first byte of a lane's stream.
pub(crate) fn lane_byte(lane: Lane) -> u8 {
    lane as u8 + 1
}

/// Returns the lane whose stream starts with this byte.
pub(crate) fn parse_lane(byte: u8) -> Option<Lane> {
    Lane::ALL.into_iter().find(|lane| lane_byte(*lane) == byte)
}

/// Encodes a hello, including the kind byte of its stream.
pub(crate) fn write_hello(hello: &PeerHello, incarnation: u64) -> Bytes {
    let mut record = BytesMut::new();
    for field in [hello.cluster.0, hello.from.0, hello.to.0, incarnation] {
        record.put_u64(field);
    }
    record.put_slice(hello.urls.join(",").as_bytes());
    let mut message = BytesMut::from(&[HELLO][..]);
    put_record(&mut message, &record);
    message.freeze()
}

/// Decodes a hello, and returns it with the caller's incarnation.
pub(crate) fn read_hello(mut record: Bytes) -> Result<(PeerHello, u64), StreamFailure> {
    let cluster = ClusterId(read_u64(&mut record)?);
    let from = NodeId(read_u64(&mut record)?);
    let to = NodeId(read_u64(&mut record)?);
    let incarnation = read_u64(&mut record)?;
    if cluster.0 == 0 || from.0 == 0 || to.0 == 0 {
        return Err(StreamFailure::Violation("an id is zero"));
    }
    let urls = std::str::from_utf8(&record);
    let urls = urls.map_err(|_| StreamFailure::Violation("the URLs are not valid UTF-8"))?;
    let urls = urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect();
    Ok((PeerHello { cluster, from, to, urls }, incarnation))
}

/// Encodes the response to an accepted hello.
pub(crate) fn write_hello_ack(incarnation: u64) -> Bytes {
    let mut message = BytesMut::new();
    put_record(&mut message, &incarnation.to_be_bytes());
    message.freeze()
}

/// Decodes the response to an accepted hello. Returns the peer's incarnation.
pub(crate) fn read_hello_ack(mut record: Bytes) -> Result<u64, StreamFailure> {
    read_u64(&mut record)
}

/// Encodes a batch of frames as records.
pub(crate) fn write_batch(frames: Vec<Bytes>) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    let mut copy_buffer = BytesMut::new();
    for frame in frames {
        if frame.len() <= COPIED_BYTES_MAX {
            put_record(&mut copy_buffer, &frame);
            continue;
        }
        // Append the length prefix to the copied frames, so that it needs no chunk of its own.
        put_length(&mut copy_buffer, frame.len());
        chunks.extend([copy_buffer.split().freeze(), frame]);
    }
    if !copy_buffer.is_empty() {
        chunks.push(copy_buffer.freeze());
    }
    chunks
}

/// Encodes one message of a snapshot transfer.
pub(crate) fn write_snapshot_message(message: SnapshotMessage) -> Vec<Bytes> {
    let (kind, content) = match message {
        SnapshotMessage::Header(header) => (HEADER, header),
        SnapshotMessage::Content(content) => (CONTENT, content),
        SnapshotMessage::End { bytes, checksum } => {
            let mut end = BytesMut::from(&[END][..]);
            end.put_u64(bytes);
            end.put_u64(u64::from(checksum));
            return vec![end.freeze()];
        }
    };
    let mut head = BytesMut::from(&[kind][..]);
    put_length(&mut head, content.len());
    vec![head.freeze(), content]
}

/// Reads the next message of a snapshot transfer, or `None` if the stream has ended.
pub(crate) async fn read_snapshot_message(
    stream: &mut RecvStream,
    header_bytes_max: usize,
) -> Result<Option<SnapshotMessage>, StreamFailure> {
    let mut kind = [0];
    if stream.read(&mut kind).await?.is_none() {
        return Ok(None);
    }
    match kind {
        [HEADER] => Ok(Some(SnapshotMessage::Header(read_record(stream, header_bytes_max).await?))),
        [CONTENT] => {
            Ok(Some(SnapshotMessage::Content(read_record(stream, CHUNK_BYTES_MAX).await?)))
        }
        [END] => {
            let mut end = [0; 16];
            stream.read_exact(&mut end).await?;
            let mut end = &end[..];
            let bytes = end.get_u64();
            let checksum = end.get_u64();
            let checksum = u32::try_from(checksum);
            let checksum =
                checksum.map_err(|_| StreamFailure::Violation("a checksum is too large"))?;
            Ok(Some(SnapshotMessage::End { bytes, checksum }))
        }
        _ => Err(StreamFailure::Violation("a piece of a snapshot has an unknown kind")),
    }
}

/// Reads the kind byte at the start of a stream or a response.
pub(crate) async fn read_kind(stream: &mut RecvStream) -> Result<u8, StreamFailure> {
    let mut kind = [0];
    stream.read_exact(&mut kind).await?;
    Ok(kind[0])
}

/// Reads the length of the next record.
pub(crate) async fn read_length(
    stream: &mut RecvStream,
    max: usize,
) -> Result<usize, StreamFailure> {
    let mut length = [0; LENGTH_BYTES];
    stream.read_exact(&mut length).await?;
    checked_length(length, max)
}

/// Reads exactly `length` bytes. Memory is allocated as they arrive, because the announced length
/// is not trusted.
pub(crate) async fn read_bytes(
    stream: &mut RecvStream,
    length: usize,
) -> Result<Bytes, StreamFailure> {
    let mut bytes = BytesMut::with_capacity(length.min(PREALLOCATED_BYTES_MAX));
    while bytes.len() < length {
        let Some(chunk) = stream.read_chunk(length - bytes.len(), true).await? else {
            return Err(StreamFailure::Violation("a stream ended too early"));
        };
        bytes.extend_from_slice(&chunk.bytes);
    }
    Ok(bytes.freeze())
}

/// Reads a record of at most `max` bytes.
pub(crate) async fn read_record(
    stream: &mut RecvStream,
    max: usize,
) -> Result<Bytes, StreamFailure> {
    let length = read_length(stream, max).await?;
    read_bytes(stream, length).await
}

/// Decodes records from the chunks of a stream.
pub(crate) struct RecordDecoder {
    bytes_max: usize,
    /// The start of a record, including its length prefix, whose end has not arrived yet.
    partial: BytesMut,
}

impl RecordDecoder {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, partial: BytesMut::new() }
    }

    /// Passes every record that ends in this chunk to `deliver`. Records that lie entirely within
    /// the chunk are not copied.
    pub(crate) fn decode(
        &mut self,
        mut chunk: Bytes,
        mut deliver: impl FnMut(Bytes),
    ) -> Result<(), StreamFailure> {
        while !chunk.is_empty() {
            if self.partial.is_empty()
                && let Some(length) = self.peek_length(&chunk)?
                && chunk.len() >= LENGTH_BYTES + length
            {
                chunk.advance(LENGTH_BYTES);
                deliver(chunk.split_to(length));
                continue;
            }
            // Copy only the bytes that this record is missing, so that the next record can be
            // sliced without a copy.
            let missing = match self.peek_length(&self.partial)? {
                None => LENGTH_BYTES - self.partial.len(),
                Some(length) => LENGTH_BYTES + length - self.partial.len(),
            };
            self.partial.extend_from_slice(&chunk.split_to(missing.min(chunk.len())));
            if self
                .peek_length(&self.partial)?
                .is_some_and(|length| self.partial.len() == LENGTH_BYTES + length)
            {
                let mut record = self.partial.split().freeze();
                record.advance(LENGTH_BYTES);
                deliver(record);
            }
        }
        Ok(())
    }

    fn peek_length(&self, partial: &[u8]) -> Result<Option<usize>, StreamFailure> {
        let Some(length) = partial.first_chunk() else { return Ok(None) };
        checked_length(*length, self.bytes_max).map(Some)
    }
}

fn checked_length(length: [u8; LENGTH_BYTES], max: usize) -> Result<usize, StreamFailure> {
    let length = usize::try_from(u32::from_be_bytes(length)).ok();
    length.filter(|length| *length <= max).ok_or(StreamFailure::Violation("a record is too long"))
}

fn read_u64(record: &mut Bytes) -> Result<u64, StreamFailure> {
    record.try_get_u64().map_err(|_| StreamFailure::Violation("a record is too short"))
}

/// Appends a record. The caller must have checked its length.
pub(crate) fn put_record(buffer: &mut BytesMut, record: &[u8]) {
    put_length(buffer, record.len());
    buffer.put_slice(record);
}

fn put_length(buffer: &mut BytesMut, length: usize) {
    buffer.put_u32(u32::try_from(length).expect("a frame is shorter than 4 GiB"));
}

#[cfg(test)]
mod tests;
