//! The records of a range response, buffered in protobuf wire format as a list of chunks. A record
//! is one encoded `KeyValue`.

use alloc::{boxed::Box, vec::Vec};
use core::hash::{Hash, Hasher};
use core::{fmt, iter};

use bytes::{Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};

/// The tag byte before each record: field 2, length-delimited.
const TAG: u8 = 0x12;

/// The maximum length of a record's prefix, which is the tag and a varint length.
const PREFIX_BYTES_MAX: usize = 11;

/// The minimum capacity of a chunk, except for the first. The first chunk is sized to its record,
/// because most ranges return one key.
const CHUNK_BYTES_MIN: usize = 4 << 10;

/// The maximum capacity of a chunk, unless a single record is larger. This fills several HTTP/2
/// frames, yet is small enough for a large response to be freed chunk by chunk as it is sent.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// The minimum size at which [`Records::push_shared`] uses a record as a chunk instead of copying
/// it.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// A list of `KeyValue`s, encoded as the `kvs` field of a range response. The field is encoded as
/// the records are read, and sent without another copy.
///
/// The contents are boxed to keep this type small, because responses to nested transactions hold
/// one on the stack for each level.
#[derive(Clone, Default)]
pub struct Records(Option<Box<RecordChunks>>);

/// The contents of a non-empty [`Records`].
///
/// # Invariants
///
/// - `chunks`, followed by `tail`, is the field's encoding. No chunk is empty.
/// - A record is never split across chunks, and neither is its prefix. The prefix is in the
///   record's chunk, or at the end of the previous one.
#[derive(Clone, Default)]
struct RecordChunks {
    chunks: Vec<Bytes>,
    /// The last chunk. Records are appended to it until its capacity is used up.
    tail: BytesMut,
    len: usize,
    encoded_len: usize,
    /// The length of the last record.
    last_len: usize,
}

impl Records {
    /// Returns the number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |encoded| encoded.len)
    }

    /// Returns whether there are no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Adds a copy of a record.
    pub fn push(&mut self, record: &[u8]) {
        let mut prefix = [0; PREFIX_BYTES_MAX];
        let prefix = encode_prefix(record, &mut prefix);
        let encoded = self.0.get_or_insert_default();
        encoded.reserve(prefix.len() + record.len());
        encoded.tail.extend_from_slice(prefix);
        encoded.tail.extend_from_slice(record);
        encoded.count_record(prefix.len(), record.len());
    }

    /// Adds a record. Does not copy it if it is large.
    pub fn push_shared(&mut self, record: Bytes) {
        if record.len() < SHARED_BYTES_MIN {
            return self.push(&record);
        }
        let mut prefix = [0; PREFIX_BYTES_MAX];
        let prefix = encode_prefix(&record, &mut prefix);
        let encoded = self.0.get_or_insert_default();
        encoded.reserve(prefix.len());
        encoded.tail.extend_from_slice(prefix);
        encoded.count_record(prefix.len(), record.len());
        encoded.seal_tail();
        encoded.chunks.push(record);
    }

    /// Appends all of `others`, without copying them.
    pub fn append(&mut self, others: Self) {
        let Some(others) = others.0 else { return };
        let encoded = self.0.get_or_insert_default();
        encoded.seal_tail();
        encoded.chunks.extend(others.chunks);
        encoded.tail = others.tail;
        encoded.last_len = others.last_len;
        encoded.len += others.len;
        encoded.encoded_len += others.encoded_len;
    }

    /// Returns an iterator over the records, in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut chunks = self.chunks();
        let mut rest: &[u8] = &[];
        iter::from_fn(move || {
            if rest.is_empty() {
                rest = chunks.next()?;
            }
            rest = &rest[1..];
            let length = decode_varint(&mut rest)
                .expect("a record's prefix must not be split across chunks");
            let length = usize::try_from(length).expect("a record's length must fit in usize");
            // A large record is its own chunk, which follows the chunk that ends with its prefix.
            if rest.is_empty() && length > 0 {
                rest = chunks.next().expect("a record must follow its prefix");
            }
            let (record, remaining) = rest.split_at(length);
            rest = remaining;
            Some(record)
        })
    }

    /// Returns the last record.
    #[must_use]
    pub fn last(&self) -> Option<&[u8]> {
        let last_len = self.0.as_ref()?.last_len;
        let chunk = self.chunks().last().unwrap_or_default();
        Some(&chunk[chunk.len() - last_len..])
    }

    /// Returns how many bytes a record of length `record_bytes` adds to the encoding.
    #[must_use]
    pub fn encoded_len_of(record_bytes: usize) -> usize {
        1 + prost::length_delimiter_len(record_bytes) + record_bytes
    }

    /// Returns the length of the encoding, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.0.as_ref().map_or(0, |encoded| encoded.encoded_len)
    }

    /// Returns the chunks of the encoding.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().flat_map(|encoded| {
            let tail = Some(&encoded.tail[..]).filter(|tail| !tail.is_empty());
            encoded.chunks.iter().map(|chunk| &chunk[..]).chain(tail)
        })
    }

    /// Consumes the records, and returns the chunks of their encoding.
    pub(crate) fn into_chunks(self) -> Vec<Bytes> {
        let mut encoded = self.0.unwrap_or_default();
        encoded.seal_tail();
        encoded.chunks
    }
}

impl RecordChunks {
    fn count_record(&mut self, prefix_len: usize, record_len: usize) {
        self.len += 1;
        self.encoded_len += prefix_len + record_len;
        self.last_len = record_len;
    }

    /// Starts a new chunk if `bytes` more bytes do not fit in the tail.
    fn reserve(&mut self, bytes: usize) {
        if self.tail.capacity() - self.tail.len() >= bytes {
            return;
        }
        self.seal_tail();
        // Grow geometrically: the new chunk is as large as all earlier ones together, within
        // limits.
        let capacity = match self.encoded_len {
            0 => 0,
            total => total.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX),
        };
        self.tail = BytesMut::with_capacity(capacity.max(bytes));
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            self.chunks.push(self.tail.split().freeze());
        }
    }
}

/// Encodes the tag and length of `record` in `buffer`, and returns the used portion.
fn encode_prefix<'a>(record: &[u8], buffer: &'a mut [u8; PREFIX_BYTES_MAX]) -> &'a [u8] {
    buffer[0] = TAG;
    let mut remaining = &mut buffer[1..];
    encode_varint(record.len() as u64, &mut remaining);
    let free = remaining.len();
    &buffer[..PREFIX_BYTES_MAX - free]
}

impl<R: AsRef<[u8]>> FromIterator<R> for Records {
    fn from_iter<I: IntoIterator<Item = R>>(records: I) -> Self {
        let mut this = Self::default();
        records.into_iter().for_each(|record| this.push(record.as_ref()));
        this
    }
}

/// Compares the records, regardless of how they are split into chunks.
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
