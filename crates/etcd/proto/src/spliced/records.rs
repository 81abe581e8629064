//! The records of an answer, stored in the form in which they are sent.

use alloc::{boxed::Box, vec::Vec};
use core::hash::{Hash, Hasher};
use core::{fmt, iter};

use bytes::{Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};

/// The tag before the length of each record. It stands for field 2 with a message or `bytes`.
const TAG: u8 = 0x12;

/// The longest prefix of a record: a tag and a length.
const PREFIX_BYTES_MAX: usize = 11;

/// The smallest capacity of a piece, except for the first. The first piece has the size of its
/// record, because most ranges return one key.
const PIECE_BYTES_MIN: usize = 4 << 10;

/// The largest capacity of a piece, except for a larger record. Such a piece fills several HTTP/2
/// frames. It is small in comparison to a long answer, whose pieces are freed one after the other
/// while it is sent.
const PIECE_BYTES_MAX: usize = 64 << 10;

/// From this length on, [`Records::push_shared`] does not copy a record, but makes it a piece.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// Encoded `KeyValue`s in the encoding of the field `kvs` of a range's answer. The answer is
/// encoded while the records are read, and sent without another copy.
///
/// The contents are in a box, so that this type is small. Answers to nested transactions contain it
/// on the stack, once for each level.
#[derive(Clone, Default)]
pub struct Records(Option<Box<Laid>>);

/// The encoded records.
///
/// # Invariants
///
/// - `pieces` and then `open` are the field's encoding. No piece is empty.
/// - Each record is in one piece. Its prefix is also in one piece: the same one, or the end of the
///   previous one.
#[derive(Clone, Default)]
struct Laid {
    pieces: Vec<Bytes>,
    /// The last piece, to which records are appended within its capacity.
    open: BytesMut,
    len: usize,
    bytes: usize,
    /// The length of the last record.
    last: usize,
}

impl Records {
    /// How many records there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |laid| laid.len)
    }

    /// Whether there are no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Adds a copy of a record.
    pub fn push(&mut self, record: &[u8]) {
        let mut prefix = [0; PREFIX_BYTES_MAX];
        let prefix = prefix_of(record, &mut prefix);
        let laid = self.0.get_or_insert_default();
        laid.make_room(prefix.len() + record.len());
        laid.open.extend_from_slice(prefix);
        laid.open.extend_from_slice(record);
        laid.note(prefix.len(), record.len());
    }

    /// Adds a record. Does not copy it if it is large.
    pub fn push_shared(&mut self, record: Bytes) {
        if record.len() < SHARED_BYTES_MIN {
            return self.push(&record);
        }
        let mut prefix = [0; PREFIX_BYTES_MAX];
        let prefix = prefix_of(&record, &mut prefix);
        let laid = self.0.get_or_insert_default();
        laid.make_room(prefix.len());
        laid.open.extend_from_slice(prefix);
        laid.note(prefix.len(), record.len());
        laid.close();
        laid.pieces.push(record);
    }

    /// Adds other records, without a copy.
    pub fn append(&mut self, others: Self) {
        let Some(others) = others.0 else { return };
        let laid = self.0.get_or_insert_default();
        laid.close();
        laid.pieces.extend(others.pieces);
        (laid.open, laid.last) = (others.open, others.last);
        laid.len += others.len;
        laid.bytes += others.bytes;
    }

    /// The records, in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut pieces = self.pieces();
        let mut rest: &[u8] = &[];
        iter::from_fn(move || {
            if rest.is_empty() {
                rest = pieces.next()?;
            }
            rest = &rest[1..];
            let length = decode_varint(&mut rest).expect("a prefix is whole");
            let length = usize::try_from(length).expect("it was the length of a slice");
            // A large record is a piece of its own, after the piece that ends with its prefix.
            if rest.is_empty() && length > 0 {
                rest = pieces.next().expect("a record is whole");
            }
            let (record, behind) = rest.split_at(length);
            rest = behind;
            Some(record)
        })
    }

    /// The last record.
    #[must_use]
    pub fn last(&self) -> Option<&[u8]> {
        let last = self.0.as_ref()?.last;
        let piece = self.pieces().last().unwrap_or_default();
        Some(&piece[piece.len() - last..])
    }

    /// The bytes that a record of this length adds to the encoding.
    #[must_use]
    pub fn encoded_len_of(record_bytes: usize) -> usize {
        1 + prost::length_delimiter_len(record_bytes) + record_bytes
    }

    /// The length of the encoding, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.0.as_ref().map_or(0, |laid| laid.bytes)
    }

    /// The encoding, piece by piece.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().flat_map(|laid| {
            let open = Some(&laid.open[..]).filter(|open| !open.is_empty());
            laid.pieces.iter().map(|piece| &piece[..]).chain(open)
        })
    }

    /// The encoding, piece by piece.
    pub(crate) fn into_pieces(self) -> Vec<Bytes> {
        let mut laid = self.0.unwrap_or_default();
        laid.close();
        laid.pieces
    }
}

impl Laid {
    fn note(&mut self, prefix: usize, record: usize) {
        self.len += 1;
        self.bytes += prefix + record;
        self.last = record;
    }

    /// Begins another piece if `bytes` more bytes do not fit into the open one.
    fn make_room(&mut self, bytes: usize) {
        if self.open.capacity() - self.open.len() >= bytes {
            return;
        }
        self.close();
        // The new piece is as large as all earlier ones together, within the limits.
        let piece = match self.bytes {
            0 => 0,
            gathered => gathered.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX),
        };
        self.open = BytesMut::with_capacity(piece.max(bytes));
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.pieces.push(self.open.split().freeze());
        }
    }
}

/// The tag and the length before a record.
fn prefix_of<'a>(record: &[u8], into: &'a mut [u8; PREFIX_BYTES_MAX]) -> &'a [u8] {
    into[0] = TAG;
    let mut behind = &mut into[1..];
    encode_varint(record.len() as u64, &mut behind);
    let free = behind.len();
    &into[..PREFIX_BYTES_MAX - free]
}

impl<R: AsRef<[u8]>> FromIterator<R> for Records {
    fn from_iter<I: IntoIterator<Item = R>>(records: I) -> Self {
        let mut this = Self::default();
        records.into_iter().for_each(|record| this.push(record.as_ref()));
        this
    }
}

/// Compares the records and not the pieces in which they are stored.
impl PartialEq for Records {
    fn eq(&self, other: &Self) -> bool {
        self.encoded_len() == other.encoded_len() && self.iter().eq(other.iter())
    }
}

impl Eq for Records {}

impl Hash for Records {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|record| record.hash(state));
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(Bytes::copy_from_slice)).finish()
    }
}

#[cfg(test)]
mod tests;
