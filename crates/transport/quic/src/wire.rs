//! The encoding of the streams of a connection.
//!
//! The first byte of a stream is its kind. A unidirectional stream is a lane and carries frames.
//! Its first byte is the lane's number, counted from one. The first bidirectional stream of a
//! connection is an introduction or a tunnel. After its introduction is accepted, a member opens
//! further streams for requests and snapshots.
//!
//! ```text
//!   lane          record (a frame) …
//!   introduction  record: cluster, from, to, life, URLs      ─► record: life
//!   question      record (a request)                         ─► 0, or 1 and a record (answer)
//!   snapshot      1 record (header) · 2 record (content) …   ─► 0 and a record (the reason) if
//!                 · 3, length of the content, checksum          rejected, or 1 and an empty one
//!   tunnel        HTTP requests                              ─► HTTP answers
//!
//!   record        length (4 bytes), bytes
//! ```
//!
//! A member's *life* is one run of its transport. It lets peers notice a restart.
//!
//! Numbers are big-endian. Ids, lives, the length of the content and the checksum have eight bytes.
//! If a member refuses a caller, it closes the connection with a code that says why.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use links::{CHUNK_BYTES_MAX, HelloRejection, PeerHello, SnapshotMessage};
use quinn::{ReadError, ReadExactError, RecvStream, VarInt, WriteError};
use transport::Lane;
use units::{ClusterId, NodeId};

/// The protocol's name in ALPN. The number changes with every incompatible change of the encoding,
/// so that members with different encodings do not connect.
pub const PROTOCOL: &[u8] = b"etcdd-peer/1";

/// Kinds of bidirectional streams.
pub(crate) const HELLO: u8 = 1;
pub(crate) const RPC: u8 = 2;
pub(crate) const SNAPSHOT: u8 = 3;
pub(crate) const TUNNEL: u8 = 4;

/// Codes with which a connection is closed, beside those of refusals. `GONE`: the member or the
/// connection has ended. `ANEW`: the peer has restarted. `BROKEN`: the other side violated the
/// protocol. `BUSY`: too many tunnels are waiting.
pub(crate) const CLOSE_NORMAL: VarInt = VarInt::from_u32(0);
pub(crate) const CLOSE_RESTARTED: VarInt = VarInt::from_u32(5);
pub(crate) const CLOSE_VIOLATION: VarInt = VarInt::from_u32(6);
pub(crate) const CLOSE_BUSY: VarInt = VarInt::from_u32(7);

/// The longest introduction, in bytes: enough for hundreds of URLs.
pub(crate) const HELLO_BYTES_MAX: usize = 16 << 10;

/// The longest reason for rejecting a snapshot, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 4 << 10;

/// How many bytes the length of a record has.
const LENGTH_BYTES: usize = 4;

/// Frames up to this length are copied, so that a batch of them is one contiguous chunk when it is
/// encrypted. Longer frames are not copied.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The most memory that is allocated for a record before its bytes arrive. A sender that announces
/// a long record must send the bytes to occupy more.
const PREALLOCATED_BYTES_MAX: usize = 64 << 10;

/// Kinds of the pieces of a snapshot.
const HEADER: u8 = 1;
const CONTENT: u8 = 2;
const END: u8 = 3;

/// Why a stream cannot be read or written any further.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamFailure {
    /// The other side violated the protocol.
    #[error("{0}")]
    Violation(&'static str),
    /// The stream or its connection is lost.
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

/// The code with which the connection of a refused caller is closed.
pub(crate) fn close_code(rejection: HelloRejection) -> VarInt {
    VarInt::from_u32(match rejection {
        HelloRejection::ClusterMismatch => 1,
        HelloRejection::MemberMismatch => 2,
        HelloRejection::Removed => 3,
        HelloRejection::UnknownSender => 4,
    })
}

/// The refusal that a code stands for, or `None` if it is another code.
pub(crate) fn parse_close_code(code: VarInt) -> Option<HelloRejection> {
    HelloRejection::ALL.into_iter().find(|rejection| close_code(*rejection) == code)
}

/// The byte that a lane's stream begins with.
pub(crate) fn lane_byte(lane: Lane) -> u8 {
    lane as u8 + 1
}

/// The lane whose stream begins with this byte.
pub(crate) fn parse_lane(byte: u8) -> Option<Lane> {
    Lane::ALL.into_iter().find(|lane| lane_byte(*lane) == byte)
}

/// Encodes an introduction, including the first byte of its stream.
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

/// Decodes an introduction. Returns it with the caller's life.
pub(crate) fn read_hello(mut record: Bytes) -> Result<(PeerHello, u64), StreamFailure> {
    let cluster = ClusterId(read_u64(&mut record)?);
    let (from, to) = (NodeId(read_u64(&mut record)?), NodeId(read_u64(&mut record)?));
    let incarnation = read_u64(&mut record)?;
    if cluster.0 == 0 || from.0 == 0 || to.0 == 0 {
        return Err(StreamFailure::Violation("an id is zero"));
    }
    let urls = std::str::from_utf8(&record);
    let urls = urls.map_err(|_| StreamFailure::Violation("the URLs are not valid UTF-8"))?;
    let urls = urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect();
    Ok((PeerHello { cluster, from, to, urls }, incarnation))
}

/// Encodes the answer to an accepted introduction.
pub(crate) fn write_hello_ack(incarnation: u64) -> Bytes {
    let mut message = BytesMut::new();
    put_record(&mut message, &incarnation.to_be_bytes());
    message.freeze()
}

/// Decodes the answer to an accepted introduction. Returns the peer's life.
pub(crate) fn read_hello_ack(mut record: Bytes) -> Result<u64, StreamFailure> {
    read_u64(&mut record)
}

/// Encodes a batch of frames as records.
pub(crate) fn write_batch(frames: Vec<Bytes>) -> Vec<Bytes> {
    let mut chunks = Vec::new();
    let mut copied = BytesMut::new();
    for frame in frames {
        if frame.len() <= COPIED_BYTES_MAX {
            put_record(&mut copied, &frame);
            continue;
        }
        // The length follows the copied frames, so that it needs no chunk of its own.
        put_length(&mut copied, frame.len());
        chunks.extend([copied.split().freeze(), frame]);
    }
    if !copied.is_empty() {
        chunks.push(copied.freeze());
    }
    chunks
}

/// Encodes one piece of a snapshot.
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

/// Reads the next piece of a snapshot, or `None` if the stream has ended.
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
            let (bytes, checksum) = (end.get_u64(), end.get_u64());
            let checksum = u32::try_from(checksum);
            let checksum =
                checksum.map_err(|_| StreamFailure::Violation("a checksum is too large"))?;
            Ok(Some(SnapshotMessage::End { bytes, checksum }))
        }
        _ => Err(StreamFailure::Violation("a piece of a snapshot has an unknown kind")),
    }
}

/// Reads the first byte of a stream or of an answer.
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

/// Reads this many bytes. Allocates memory as they arrive, and not as they are announced.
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
    /// The beginning of a record, with its length, whose end has not arrived yet.
    partial: BytesMut,
}

impl RecordDecoder {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, partial: BytesMut::new() }
    }

    /// Passes the records that end in this chunk to `deliver`. Records that the chunk contains whole
    /// are not copied.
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
            // Only the missing bytes of this record are copied, so that the next one can be shared.
            let missing = match self.peek_length(&self.partial)? {
                None => LENGTH_BYTES - self.partial.len(),
                Some(length) => LENGTH_BYTES + length - self.partial.len(),
            };
            self.partial.extend_from_slice(&chunk.split_to(missing.min(chunk.len())));
            if self
                .peek_length(&self.partial)?
                .is_some_and(|l| self.partial.len() == LENGTH_BYTES + l)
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

/// Appends a record. The caller has checked its length.
pub(crate) fn put_record(buffer: &mut BytesMut, record: &[u8]) {
    put_length(buffer, record.len());
    buffer.put_slice(record);
}

fn put_length(buffer: &mut BytesMut, length: usize) {
    buffer.put_u32(u32::try_from(length).expect("a frame is shorter than 4 GiB"));
}

#[cfg(test)]
mod tests;
