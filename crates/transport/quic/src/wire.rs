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
use links::{Introduction, PIECE_BYTES_MAX, Piece, Refusal};
use quinn::{ReadError, ReadExactError, RecvStream, VarInt, WriteError};
use transport::Lane;
use units::{ClusterId, NodeId};

/// The protocol's name in ALPN. The number changes with every incompatible change of the encoding,
/// so that members with different encodings do not connect.
pub const PROTOCOL: &[u8] = b"etcdd-peer/1";

/// Kinds of bidirectional streams.
pub(crate) const INTRODUCTION: u8 = 1;
pub(crate) const QUESTION: u8 = 2;
pub(crate) const SNAPSHOT: u8 = 3;
pub(crate) const TUNNEL: u8 = 4;

/// Codes with which a connection is closed, beside those of refusals. `GONE`: the member or the
/// connection has ended. `ANEW`: the peer has restarted. `BROKEN`: the other side violated the
/// protocol. `BUSY`: too many tunnels are waiting.
pub(crate) const GONE: VarInt = VarInt::from_u32(0);
pub(crate) const ANEW: VarInt = VarInt::from_u32(5);
pub(crate) const BROKEN: VarInt = VarInt::from_u32(6);
pub(crate) const BUSY: VarInt = VarInt::from_u32(7);

/// The longest introduction, in bytes: enough for hundreds of URLs.
pub(crate) const INTRODUCTION_BYTES_MAX: usize = 16 << 10;

/// The longest reason for rejecting a snapshot, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 4 << 10;

/// How many bytes the length of a record has.
const LENGTH_BYTES: usize = 4;

/// Frames up to this length are copied, so that a batch of them is one contiguous chunk when it is
/// encrypted. Longer frames are not copied.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The most memory that is allocated for a record before its bytes arrive. A sender that announces
/// a long record must send the bytes to occupy more.
const TRUSTED_BYTES: usize = 64 << 10;

/// Kinds of the pieces of a snapshot.
const HEADER: u8 = 1;
const CONTENT: u8 = 2;
const END: u8 = 3;

/// Why a stream cannot be read or written any further.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Broken {
    /// The other side violated the protocol.
    #[error("{0}")]
    Nonsense(&'static str),
    /// The stream or its connection is lost.
    #[error("{0}")]
    Lost(String),
}

impl From<ReadError> for Broken {
    fn from(error: ReadError) -> Self {
        Self::Lost(error.to_string())
    }
}

impl From<WriteError> for Broken {
    fn from(error: WriteError) -> Self {
        Self::Lost(error.to_string())
    }
}

impl From<ReadExactError> for Broken {
    fn from(error: ReadExactError) -> Self {
        match error {
            ReadExactError::FinishedEarly(_) => Self::Nonsense("a stream ended too early"),
            ReadExactError::ReadError(error) => error.into(),
        }
    }
}

/// The code with which the connection of a refused caller is closed.
pub(crate) fn code(refusal: Refusal) -> VarInt {
    VarInt::from_u32(match refusal {
        Refusal::AnotherCluster => 1,
        Refusal::AnotherMember => 2,
        Refusal::Removed => 3,
        Refusal::Unknown => 4,
    })
}

/// The refusal that a code stands for, or `None` if it is another code.
pub(crate) fn refusal(closed_with: VarInt) -> Option<Refusal> {
    Refusal::ALL.into_iter().find(|refusal| code(*refusal) == closed_with)
}

/// The byte that a lane's stream begins with.
pub(crate) fn lane_byte(lane: Lane) -> u8 {
    lane as u8 + 1
}

/// The lane whose stream begins with this byte.
pub(crate) fn lane(byte: u8) -> Option<Lane> {
    Lane::ALL.into_iter().find(|lane| lane_byte(*lane) == byte)
}

/// Encodes an introduction, including the first byte of its stream.
pub(crate) fn write_introduction(introduction: &Introduction, life: u64) -> Bytes {
    let mut record = BytesMut::new();
    for number in [introduction.cluster.0, introduction.from.0, introduction.to.0, life] {
        record.put_u64(number);
    }
    record.put_slice(introduction.urls.join(",").as_bytes());
    let mut message = BytesMut::from(&[INTRODUCTION][..]);
    put_record(&mut message, &record);
    message.freeze()
}

/// Decodes an introduction. Returns it with the caller's life.
pub(crate) fn read_introduction(mut record: Bytes) -> Result<(Introduction, u64), Broken> {
    let cluster = ClusterId(number(&mut record)?);
    let (from, to) = (NodeId(number(&mut record)?), NodeId(number(&mut record)?));
    let life = number(&mut record)?;
    if cluster.0 == 0 || from.0 == 0 || to.0 == 0 {
        return Err(Broken::Nonsense("an id is zero"));
    }
    let urls = std::str::from_utf8(&record);
    let urls = urls.map_err(|_| Broken::Nonsense("the URLs are not valid UTF-8"))?;
    let urls = urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect();
    Ok((Introduction { cluster, from, to, urls }, life))
}

/// Encodes the answer to an accepted introduction.
pub(crate) fn write_welcome(life: u64) -> Bytes {
    let mut message = BytesMut::new();
    put_record(&mut message, &life.to_be_bytes());
    message.freeze()
}

/// Decodes the answer to an accepted introduction. Returns the peer's life.
pub(crate) fn read_welcome(mut record: Bytes) -> Result<u64, Broken> {
    number(&mut record)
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
pub(crate) fn write_piece(piece: Piece) -> Vec<Bytes> {
    let (kind, content) = match piece {
        Piece::Header(header) => (HEADER, header),
        Piece::Content(content) => (CONTENT, content),
        Piece::End { bytes, checksum } => {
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
pub(crate) async fn read_piece(
    stream: &mut RecvStream,
    header_bytes_max: usize,
) -> Result<Option<Piece>, Broken> {
    let mut kind = [0];
    if stream.read(&mut kind).await?.is_none() {
        return Ok(None);
    }
    match kind {
        [HEADER] => Ok(Some(Piece::Header(read_record(stream, header_bytes_max).await?))),
        [CONTENT] => Ok(Some(Piece::Content(read_record(stream, PIECE_BYTES_MAX).await?))),
        [END] => {
            let mut end = [0; 16];
            stream.read_exact(&mut end).await?;
            let mut end = &end[..];
            let (bytes, checksum) = (end.get_u64(), end.get_u64());
            let checksum = u32::try_from(checksum);
            let checksum = checksum.map_err(|_| Broken::Nonsense("a checksum is too large"))?;
            Ok(Some(Piece::End { bytes, checksum }))
        }
        _ => Err(Broken::Nonsense("a piece of a snapshot has an unknown kind")),
    }
}

/// Reads the first byte of a stream or of an answer.
pub(crate) async fn read_kind(stream: &mut RecvStream) -> Result<u8, Broken> {
    let mut kind = [0];
    stream.read_exact(&mut kind).await?;
    Ok(kind[0])
}

/// Reads the length of the next record.
pub(crate) async fn read_length(stream: &mut RecvStream, max: usize) -> Result<usize, Broken> {
    let mut length = [0; LENGTH_BYTES];
    stream.read_exact(&mut length).await?;
    checked(length, max)
}

/// Reads this many bytes. Allocates memory as they arrive, and not as they are announced.
pub(crate) async fn read_bytes(stream: &mut RecvStream, length: usize) -> Result<Bytes, Broken> {
    let mut bytes = BytesMut::with_capacity(length.min(TRUSTED_BYTES));
    while bytes.len() < length {
        let Some(chunk) = stream.read_chunk(length - bytes.len(), true).await? else {
            return Err(Broken::Nonsense("a stream ended too early"));
        };
        bytes.extend_from_slice(&chunk.bytes);
    }
    Ok(bytes.freeze())
}

/// Reads a record of at most `max` bytes.
pub(crate) async fn read_record(stream: &mut RecvStream, max: usize) -> Result<Bytes, Broken> {
    let length = read_length(stream, max).await?;
    read_bytes(stream, length).await
}

/// Decodes records from the chunks of a stream.
pub(crate) struct Records {
    bytes_max: usize,
    /// The beginning of a record, with its length, whose end has not arrived yet.
    begun: BytesMut,
}

impl Records {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, begun: BytesMut::new() }
    }

    /// Passes the records that end in this chunk to `give`. Records that the chunk contains whole
    /// are not copied.
    pub(crate) fn take(
        &mut self,
        mut chunk: Bytes,
        mut give: impl FnMut(Bytes),
    ) -> Result<(), Broken> {
        while !chunk.is_empty() {
            if self.begun.is_empty()
                && let Some(length) = self.length(&chunk)?
                && chunk.len() >= LENGTH_BYTES + length
            {
                chunk.advance(LENGTH_BYTES);
                give(chunk.split_to(length));
                continue;
            }
            // Only the missing bytes of this record are copied, so that the next one can be shared.
            let wanted = match self.length(&self.begun)? {
                None => LENGTH_BYTES - self.begun.len(),
                Some(length) => LENGTH_BYTES + length - self.begun.len(),
            };
            self.begun.extend_from_slice(&chunk.split_to(wanted.min(chunk.len())));
            if self.length(&self.begun)?.is_some_and(|l| self.begun.len() == LENGTH_BYTES + l) {
                let mut record = self.begun.split().freeze();
                record.advance(LENGTH_BYTES);
                give(record);
            }
        }
        Ok(())
    }

    fn length(&self, begun: &[u8]) -> Result<Option<usize>, Broken> {
        let Some(length) = begun.first_chunk() else { return Ok(None) };
        checked(*length, self.bytes_max).map(Some)
    }
}

fn checked(length: [u8; LENGTH_BYTES], max: usize) -> Result<usize, Broken> {
    let length = usize::try_from(u32::from_be_bytes(length)).ok();
    length.filter(|length| *length <= max).ok_or(Broken::Nonsense("a record is too long"))
}

fn number(record: &mut Bytes) -> Result<u64, Broken> {
    record.try_get_u64().map_err(|_| Broken::Nonsense("a record is too short"))
}

/// Appends a record. The caller has checked its length.
pub(crate) fn put_record(to: &mut BytesMut, record: &[u8]) {
    put_length(to, record.len());
    to.put_slice(record);
}

fn put_length(to: &mut BytesMut, length: usize) {
    to.put_u32(u32::try_from(length).expect("a frame is shorter than 4 GiB"));
}

#[cfg(test)]
mod tests;
