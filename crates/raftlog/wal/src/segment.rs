//! A WAL segment: one file of the log, and its name.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raftlog::Fault;
use units::Index;

use crate::directory::{Wait, io_fault, is_out_of_space, retry_while_full};
use crate::files::File;

/// The number of bytes read at a time when a whole segment is read.
const READ_CHUNK_BYTES: usize = 256 << 10;

/// The size of a page in the kernel's cache, and of a block on common file systems.
pub(crate) const PAGE_BYTES: u64 = 4 << 10;

/// The buffer for zero-filling, which limits the size of each write. The kernel caches a longer
/// write as one large page, and each later fsync would then have to process all blocks of that
/// page, even if only a few bytes changed.
static ZEROS: [u8; 16 << 10] = [0; _];

/// A segment's file name, which consists of a sequence number and an entry index. All entries in
/// earlier segments are below that index, unless a later segment has overwritten them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub(crate) sequence: u64,
    pub(crate) first: Index,
}

impl SegmentName {
    /// The first segment of a new log.
    pub(crate) const FIRST: Self = Self { sequence: 0, first: Index(0) };

    /// Parses a file name. Returns `None` if it is not the name of a segment.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (sequence, first) = name.strip_suffix(".wal")?.split_once('-')?;
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let parsed = Self { sequence: number(sequence)?, first: Index(number(first)?) };
        // Require the canonical form, because `from_str_radix` also accepts a sign, uppercase
        // digits and any number of digits.
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.sequence, self.first.0)
    }
}

/// An open segment file. Its methods convert every I/O error into a fault that includes the path.
pub(crate) struct Segment {
    pub(crate) name: SegmentName,
    /// The preallocated length of the file, or 0 if the disk had too little space. Some file
    /// systems only extend the file and reserve nothing. Writes beyond this length extend the file.
    pub(crate) allocated_bytes: u64,
    /// The length up to which the file was filled with zeros before it got its first record.
    pub(crate) zeroed_bytes: u64,
    /// See [`File::gains_from_zeros`].
    gains_from_zeros: bool,
    path: PathBuf,
    file: Box<dyn File>,
}

impl Segment {
    pub(crate) fn new(name: SegmentName, path: PathBuf, file: Box<dyn File>) -> Self {
        Self { name, allocated_bytes: 0, zeroed_bytes: 0, gains_from_zeros: false, path, file }
    }

    /// Sets the name and the path that the file is about to be renamed to.
    pub(crate) fn with_name(self, name: SegmentName, directory: &Path) -> Self {
        Self { name, path: directory.join(name.to_string()), ..self }
    }

    pub(crate) fn lock(&self) -> Result<(), Fault> {
        match self.file.lock() {
            Ok(true) => Ok(()),
            Ok(false) => Err(Fault::Locked { path: self.path.display().to_string() }),
            Err(error) => Err(io_fault("locking", &self.path, &error)),
        }
    }

    /// Allows the file's space to be freed gradually once it is removed and its last reader is
    /// dropped.
    pub(crate) fn prepare_removal(&self) {
        self.file.prepare_removal();
    }

    pub(crate) fn length(&self) -> Result<u64, Fault> {
        self.file.length().map_err(|error| io_fault("reading the length of", &self.path, &error))
    }

    /// Reads the whole segment, including the zeros after the last record.
    pub(crate) fn read_all(&self) -> Result<Bytes, Fault> {
        let length = usize::try_from(self.length()?)
            .map_err(|_| self.corruption_fault(0, "the file is too long"))?;
        // Zeroed memory takes no physical pages until it is written, and a preallocated segment is
        // mostly zeros. So only chunks that contain nonzero bytes are copied.
        let mut image = vec![0; length];
        let zeros = vec![0; READ_CHUNK_BYTES.min(length)];
        let mut at = 0;
        while at < length {
            let chunk = self.read(at as u64, READ_CHUNK_BYTES.min(length - at))?;
            if chunk.is_empty() {
                break;
            }
            if chunk[..] != zeros[..chunk.len()] {
                image[at..at + chunk.len()].copy_from_slice(&chunk);
            }
            at += chunk.len();
        }
        image.truncate(at);
        Ok(image.into())
    }

    /// Reads `length` bytes at `offset`. The read is short only at the end of the file.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Bytes, Fault> {
        let mut bytes = vec![0; length];
        let read = self
            .file
            .read_at(&mut bytes, offset)
            .map_err(|error| io_fault("reading", &self.path, &error))?;
        bytes.truncate(read);
        Ok(bytes.into())
    }

    pub(crate) fn write(&self, bytes: &[u8], offset: u64, wait: Wait<'_>) -> Result<(), Fault> {
        retry_while_full(wait, || self.file.write_at(bytes, offset))
            .map_err(|error| io_fault("writing to", &self.path, &error))
    }

    /// Returns the length up to which the file is worth filling with zeros.
    pub(crate) fn zeroable_bytes(&self) -> u64 {
        if self.gains_from_zeros { self.allocated_bytes } else { 0 }
    }

    /// Writes about `bytes` zeros from `offset`, but none after [`Self::zeroable_bytes`]. Returns
    /// the offset after them.
    pub(crate) fn write_zeros(
        &self,
        offset: u64,
        bytes: u64,
        wait: Wait<'_>,
    ) -> Result<u64, Fault> {
        let end = (offset + bytes).next_multiple_of(PAGE_BYTES).min(self.zeroable_bytes());
        let mut at = offset;
        while at < end {
            let next = (at + 1).next_multiple_of(ZEROS.len() as u64).min(end);
            self.write(&ZEROS[..usize::try_from(next - at).expect("fits in ZEROS")], at, wait)?;
            at = next;
        }
        Ok(at)
    }

    /// Writes and syncs the bytes at the beginning of the file. Returns `false` if the disk is
    /// full.
    pub(crate) fn try_write_and_sync(&self, bytes: &[u8]) -> Result<bool, Fault> {
        match self.file.write_at(bytes, 0).and_then(|()| self.file.sync()) {
            Ok(()) => Ok(true),
            Err(error) if is_out_of_space(&error) => Ok(false),
            Err(error) => Err(io_fault("writing to", &self.path, &error)),
        }
    }

    pub(crate) fn set_length(&self, len: u64) -> Result<(), Fault> {
        self.file.set_length(len).map_err(|error| io_fault("truncating", &self.path, &error))
    }

    /// Preallocates `len` bytes, or nothing if the disk has too little space.
    pub(crate) fn allocate(&mut self, len: u64) -> Result<(), Fault> {
        let length = self.length()?;
        match self.file.allocate(len) {
            Ok(()) => {
                self.allocated_bytes = len.max(length);
                self.gains_from_zeros = self.file.gains_from_zeros();
            }
            // Release any space that the failed call reserved, because other files need it more.
            Err(error) if is_out_of_space(&error) => self.set_length(length)?,
            Err(error) => return Err(io_fault("allocating", &self.path, &error)),
        }
        Ok(())
    }

    pub(crate) fn sync(&self) -> Result<(), Fault> {
        self.file.sync().map_err(|error| io_fault("syncing", &self.path, &error))
    }

    /// Returns a fault that reports corruption in this segment, with advice for the operator.
    pub(crate) fn corruption_fault(&self, offset: usize, reason: impl Display) -> Fault {
        let file = self.path.display().to_string();
        let offset = offset as u64;
        let reason = format!("{reason}; replace this member with a new one if it has peers");
        Fault::Corrupt { file, offset, what: reason }
    }
}
