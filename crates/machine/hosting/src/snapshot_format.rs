//! The encoding of a snapshot's content, both on the wire and in the file of a received snapshot.
//!
//! ```text
//! content   magic "etcddsn1", then blocks, then the trailer
//! block     length: u32   checksum: u32   records …                (length bytes of records)
//! trailer   0: u32        checksum: u32   total records: u64
//! record    table: u8   key length: u32   value length: u32   key   value
//! ```
//!
//! Integers are little-endian. A checksum is the CRC-32C of the block's records, or of the
//! trailer's count, chained from the previous checksum. So a missing, duplicated or reordered block
//! is detected, and so is truncated content.

use std::collections::VecDeque;
use std::io::{self, Read};

use backend::{Fault, Records, Table};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use transport::{Source, UnreadableSnapshot};

const MAGIC: [u8; 8] = *b"etcddsn1";

/// The target size of a block. The encoder adds whole records until it reaches this size, which is
/// large enough to make the per-block checksum and network message cheap.
const BLOCK_BYTES: usize = 256 << 10;

/// Larger blocks are rejected. The limit is far above the size of a record that a request can
/// write.
const BLOCK_BYTES_MAX: u32 = 1 << 30;

/// The size of the table ID and the two lengths before a record's key.
const RECORD_HEADER_BYTES: usize = 9;

/// Encodes records as snapshot content, one chunk at a time.
pub struct SnapshotEncoder {
    records: Box<dyn Records + Send>,
    encoder: BlockEncoder,
}

/// The encoder's running state, without the source of the records.
#[derive(Default)]
pub(crate) struct BlockEncoder {
    checksum: u32,
    count: u64,
    state: EncoderState,
}

#[derive(Default)]
enum EncoderState {
    #[default]
    Start,
    Blocks,
    Done,
}

impl SnapshotEncoder {
    /// Creates an encoder for these records.
    pub fn new(records: Box<dyn Records + Send>) -> Self {
        Self { records, encoder: BlockEncoder::default() }
    }

    /// Returns the next chunk of the content, or `None` after the trailer.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<Bytes>, Fault> {
        self.encoder.next_chunk(&mut *self.records)
    }
}

impl BlockEncoder {
    /// Encodes the next chunk from `records`, or returns `None` after the trailer.
    pub(crate) fn next_chunk(&mut self, records: &mut dyn Records) -> Result<Option<Bytes>, Fault> {
        let mut chunk = BytesMut::with_capacity(MAGIC.len() + 8 + BLOCK_BYTES);
        match self.state {
            EncoderState::Start => chunk.put_slice(&MAGIC),
            EncoderState::Blocks => {}
            EncoderState::Done => return Ok(None),
        }
        let records = self.encode_block(records)?;
        self.state = if records.is_empty() { EncoderState::Done } else { EncoderState::Blocks };
        let count = self.count.to_le_bytes();
        let body = if records.is_empty() { &count[..] } else { &records };
        self.checksum = crc32c::crc32c_append(self.checksum, body);
        let length = u32::try_from(records.len()).expect("a record is below a gigabyte");
        assert!(length <= BLOCK_BYTES_MAX, "a block of {length} bytes would be rejected");
        chunk.put_u32_le(length);
        chunk.put_u32_le(self.checksum);
        chunk.put_slice(body);
        Ok(Some(chunk.freeze()))
    }

    fn encode_block(&mut self, records: &mut dyn Records) -> Result<BytesMut, Fault> {
        let mut block = BytesMut::with_capacity(BLOCK_BYTES);
        while block.len() < BLOCK_BYTES {
            let Some((table, key, value)) = records.next()? else { break };
            let to_u32 = |length: usize| u32::try_from(length).expect("records are below 4 GiB");
            block.reserve(RECORD_HEADER_BYTES + key.len() + value.len());
            block.put_u8(table.id);
            block.put_u32_le(to_u32(key.len()));
            block.put_u32_le(to_u32(value.len()));
            block.put(key);
            block.put(value);
            self.count += 1;
        }
        Ok(block)
    }
}

impl Source for SnapshotEncoder {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        self.next_chunk().map_err(|fault| UnreadableSnapshot(fault.to_string()))
    }
}

/// Reads snapshot content block by block, and verifies it.
pub(crate) struct SnapshotBlockReader<R> {
    reader: R,
    checksum: u32,
    count: u64,
    has_read_magic: bool,
}

impl<R: Read> SnapshotBlockReader<R> {
    /// Creates a reader. `reader` must be at the start of the content.
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, checksum: 0, count: 0, has_read_magic: false }
    }

    /// Returns the encoded records of the next block, or `None` after a valid trailer.
    ///
    /// # Errors
    ///
    /// Fails if the content cannot be read, or is damaged.
    pub(crate) fn next(&mut self) -> io::Result<Option<Bytes>> {
        if !self.has_read_magic {
            let mut magic = [0; MAGIC.len()];
            self.reader.read_exact(&mut magic)?;
            if magic != MAGIC {
                return Err(invalid_data("the content does not begin like a snapshot"));
            }
            self.has_read_magic = true;
        }
        let mut header = [0; 8];
        self.reader.read_exact(&mut header)?;
        let mut header = &header[..];
        let length = header.get_u32_le();
        let checksum = header.get_u32_le();
        if length > BLOCK_BYTES_MAX {
            return Err(invalid_data("a block is larger than the limit"));
        }
        let is_trailer = length == 0;
        let body = self.read_body(if is_trailer { 8 } else { u64::from(length) })?;
        self.checksum = crc32c::crc32c_append(self.checksum, &body);
        if self.checksum != checksum {
            return Err(invalid_data("a checksum does not match"));
        }
        if !is_trailer {
            // `count_records` also validates all record lengths. A received snapshot is read to its
            // end before the Raft node is notified, so a damaged one never reaches the engine.
            self.count += count_records(&body)?;
            return Ok(Some(body.into()));
        }
        if (&body[..]).get_u64_le() == self.count {
            Ok(None)
        } else {
            Err(invalid_data("records are missing"))
        }
    }

    /// Returns the underlying reader.
    pub(crate) fn into_inner(self) -> R {
        self.reader
    }

    /// Reads a block's body. Beyond the usual block size, the buffer grows only as bytes arrive, so
    /// a corrupt length cannot cause a huge allocation.
    fn read_body(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut body =
            Vec::with_capacity(usize::try_from(length).unwrap_or(0).min(2 * BLOCK_BYTES));
        (&mut self.reader).take(length).read_to_end(&mut body)?;
        if body.len() as u64 == length {
            Ok(body)
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }
}

/// Counts the records in a block.
fn count_records(mut block: &[u8]) -> io::Result<u64> {
    let mut count = 0;
    while !block.is_empty() {
        split_record(&mut block).ok_or_else(|| invalid_data("a record is cut off"))?;
        count += 1;
    }
    Ok(count)
}

/// Removes the first record from `block`, and returns its table ID, key and value. Returns `None`
/// if the block is empty or the record is truncated.
fn split_record<'a>(block: &mut &'a [u8]) -> Option<(u8, &'a [u8], &'a [u8])> {
    let table = block.try_get_u8().ok()?;
    let key = usize::try_from(block.try_get_u32_le().ok()?).ok()?;
    let value = usize::try_from(block.try_get_u32_le().ok()?).ok()?;
    let (key, rest) = block.split_at_checked(key)?;
    let (value, rest) = rest.split_at_checked(value)?;
    *block = rest;
    Some((table, key, value))
}

fn invalid_data(problem: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

/// Decodes snapshot content into records, for installing them in an engine.
pub struct SnapshotDecoder<R> {
    blocks: SnapshotBlockReader<R>,
    /// The records of the current block that have not been returned yet.
    records: VecDeque<(Table, Bytes, Bytes)>,
    /// The tables that the snapshot may contain. A record of any other table is an error.
    tables: &'static [Table],
    /// The name of the source, for error messages.
    name: String,
}

impl<R: Read> SnapshotDecoder<R> {
    /// Creates a decoder. `reader` must be at the start of the content.
    pub fn new(name: String, reader: R, tables: &'static [Table]) -> Self {
        Self { blocks: SnapshotBlockReader::new(reader), records: VecDeque::new(), tables, name }
    }

    /// Decodes the records of a verified block, and appends them to `self.records`.
    fn read_block(&mut self, block: &Bytes) -> io::Result<()> {
        let mut rest = &block[..];
        while let Some((id, key, value)) = split_record(&mut rest) {
            let table = self.tables.iter().find(|table| table.id == id);
            let table =
                *table.ok_or_else(|| invalid_data("a record belongs to an unknown table"))?;
            self.records.push_back((table, block.slice_ref(key), block.slice_ref(value)));
        }
        Ok(())
    }
}

impl<R: Read> Records for SnapshotDecoder<R> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        while self.records.is_empty() {
            let block = self.blocks.next();
            let read = match block {
                Ok(Some(block)) => self.read_block(&block),
                Ok(None) => return Ok(None),
                Err(error) => Err(error),
            };
            let describe = |error: io::Error| error.to_string();
            read.map_err(|error| Fault::Corrupt {
                file: self.name.clone(),
                what: describe(error),
            })?;
        }
        Ok(self.records.pop_front())
    }
}

#[cfg(test)]
mod tests;
