//! The file format of a rollback plan, which lists the writes (steps) that return keys to an
//! earlier state.
//!
//! The file starts with a preamble: [`MAGIC`], the [position](super::order) up to which the plan
//! has been applied, and that number's bitwise complement. A sequence of frames follows: the
//! header, the steps, and an empty end marker. Each frame is a length, an XXH3 checksum and a
//! protobuf message. All integers are 64-bit little-endian.
//!
//! Each checksum is seeded with the previous one, so a frame that is missing, repeated or out of
//! place is detected. In files with [`UNCHAINED_MAGIC`], every seed is 0.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use prost::Message;
use tempfile::SpooledTempFile;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::RollbackError;

const MAGIC: &[u8] = b"etcdctl rollback plan 2\n";

/// The start of the plans of releases 0.1.4 and 0.1.5.
const UNCHAINED_MAGIC: &[u8] = b"etcdctl rollback plan 1\n";

/// The size up to which a plan stays in memory, and so needs no writable file system. A larger plan
/// spills to a temporary file.
const MEMORY_BYTES_MAX: usize = 16 << 20;

/// The most memory that a frame gets before its bytes have been read. Few values are larger.
const PREALLOCATED_BYTES_MAX: u64 = 1 << 20;

/// Where a plan is stored.
#[derive(Debug)]
pub(crate) enum PlanFile {
    Temporary(SpooledTempFile),
    Saved(File),
}

pub(super) struct PlanWriter {
    output: BufWriter<SpooledTempFile>,
    last_checksum: u64,
}

pub(super) struct PlanReader<'a> {
    input: BufReader<Box<dyn SeekableInput + 'a>>,
    saved_file: Option<&'a File>,
    /// The position up to which earlier runs have applied the plan.
    pub(super) finished_position: u64,
    /// The seed of the next frame's checksum, or `None` if the checksums are not chained.
    seed: Option<u64>,
}

trait SeekableInput: Read + Seek + Send {}

impl<T: Read + Seek + Send> SeekableInput for T {}

impl PlanFile {
    /// Validates the preamble, and returns a reader positioned at the header frame.
    pub(super) fn read(&mut self) -> Result<PlanReader<'_>, RollbackError> {
        let mut reader = self.reader_from_start()?;
        reader.seed = match &reader.read_bytes(MAGIC.len() as u64)?[..] {
            MAGIC => Some(0),
            UNCHAINED_MAGIC => None,
            _ => return Err(RollbackError::Damaged),
        };
        reader.finished_position = reader.read_u64()?;
        if reader.read_u64()? == !reader.finished_position {
            Ok(reader)
        } else {
            Err(RollbackError::Damaged)
        }
    }

    pub(super) fn copy_to(&mut self, mut file: &File) -> io::Result<()> {
        io::copy(&mut self.reader_from_start()?.input, &mut file)?;
        file.sync_all()
    }

    fn reader_from_start(&mut self) -> io::Result<PlanReader<'_>> {
        let (input, saved_file): (Box<dyn SeekableInput>, _) = match self {
            Self::Temporary(file) => {
                file.rewind()?;
                (Box::new(file), None)
            }
            Self::Saved(file) => {
                file.rewind()?;
                (Box::new(&*file), Some(&*file))
            }
        };
        Ok(PlanReader {
            input: BufReader::new(input),
            saved_file,
            finished_position: 0,
            seed: None,
        })
    }
}

impl PlanWriter {
    pub(super) fn new(header: &impl Message) -> io::Result<Self> {
        let output = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX));
        let mut writer = Self { output, last_checksum: 0 };
        writer.output.write_all(&[MAGIC, &encode_position(0)].concat())?;
        writer.push(header)?;
        Ok(writer)
    }

    pub(super) fn push(&mut self, message: &impl Message) -> io::Result<()> {
        let bytes = message.encode_to_vec();
        self.last_checksum = xxh3_64_with_seed(&bytes, self.last_checksum);
        self.output.write_all(&(bytes.len() as u64).to_le_bytes())?;
        self.output.write_all(&self.last_checksum.to_le_bytes())?;
        self.output.write_all(&bytes)
    }

    pub(super) fn finish(mut self) -> io::Result<PlanFile> {
        self.push(&())?;
        Ok(PlanFile::Temporary(self.output.into_inner()?))
    }
}

impl PlanReader<'_> {
    /// Returns the next message, or `None` at the empty frame that ends the file.
    pub(super) fn next<M: Message + Default>(&mut self) -> Result<Option<M>, RollbackError> {
        let length = self.read_u64()?;
        let checksum = self.read_u64()?;
        let bytes = self.read_bytes(length)?;
        if bytes.len() as u64 != length
            || xxh3_64_with_seed(&bytes, self.seed.unwrap_or(0)) != checksum
        {
            return Err(RollbackError::Damaged);
        }
        self.seed = self.seed.and(Some(checksum));
        (length > 0)
            .then(|| M::decode(Bytes::from(bytes)))
            .transpose()
            .map_err(|_| RollbackError::Damaged)
    }

    /// Records progress in a saved plan. No fsync is needed: each write is conditional on its key
    /// being unchanged, so applying a step twice has no effect.
    pub(super) fn set_finished_position(&self, position: u64) -> io::Result<()> {
        let bytes = encode_position(position);
        self.saved_file.map_or(Ok(()), |file| file.write_all_at(&bytes, MAGIC.len() as u64))
    }

    /// Seeks back to the first step.
    pub(super) fn rewind_to_steps(&mut self) -> Result<(), RollbackError> {
        self.input.seek(SeekFrom::Start((MAGIC.len() + encode_position(0).len()) as u64))?;
        self.seed = self.seed.and(Some(0));
        self.next::<()>().map(drop)
    }

    fn read_u64(&mut self) -> Result<u64, RollbackError> {
        self.read_bytes(8)?.try_into().map(u64::from_le_bytes).map_err(|_| RollbackError::Damaged)
    }

    /// Reads up to `length` bytes. It stops at the end of the file, so a corrupt length cannot
    /// cause a huge allocation.
    fn read_bytes(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length.min(PREALLOCATED_BYTES_MAX) as usize);
        self.input.by_ref().take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

fn encode_position(position: u64) -> Vec<u8> {
    [position, !position].map(u64::to_le_bytes).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(bytes: &[u8]) -> Result<Vec<String>, RollbackError> {
        let mut file = SpooledTempFile::new(MEMORY_BYTES_MAX);
        file.write_all(bytes)?;
        let mut file = PlanFile::Temporary(file);
        let mut reader = file.read()?;
        std::iter::from_fn(|| reader.next().transpose()).collect()
    }

    #[test]
    fn a_missing_repeated_or_misplaced_frame_is_detected() -> Result<(), RollbackError> {
        let mut writer = PlanWriter::new(&"h".to_owned())?;
        let mut bytes = Vec::new();
        writer.push(&"a".to_owned())?;
        writer.push(&"b".to_owned())?;
        writer.finish()?.reader_from_start()?.input.read_to_end(&mut bytes)?;
        let (preamble, frames) = bytes.split_at(MAGIC.len() + 16);
        let frames = Vec::from_iter(frames.chunks(16 + "h".to_owned().encoded_len()));
        let read = |order: &[usize]| {
            let frames = Vec::from_iter(order.iter().map(|index| frames[*index]));
            read_all(&[preamble, &frames.concat()].concat())
        };
        assert_eq!(read(&[0, 1, 2, 3])?, ["h", "a", "b"]);
        for order in [&[1, 2, 3][..], &[0, 2, 3], &[0, 1, 3], &[0, 2, 1, 3], &[0, 1, 1, 2, 3]] {
            assert!(matches!(read(order), Err(RollbackError::Damaged)), "{order:?}");
        }
        Ok(())
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_detected() -> Result<(), RollbackError> {
        let mut writer = PlanWriter::new(&"header".to_owned())?;
        let mut bytes = Vec::new();
        writer.push(&"step".to_owned())?;
        writer.finish()?.reader_from_start()?.input.read_to_end(&mut bytes)?;
        assert_eq!(read_all(&bytes)?, ["header", "step"]);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for damaged in [&flipped[..], &bytes[..bit / 8]] {
                assert!(matches!(read_all(damaged), Err(RollbackError::Damaged)), "bit {bit}");
            }
        }
        Ok(())
    }
}
