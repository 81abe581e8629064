//! The file layer under `redb`. It adds a checksum to each page, and makes header updates atomic.
//!
//! ```text
//!   0        8192     16384
//!   │ header │ header │ page 1, sum │ page 2, sum │ …
//! ```
//!
//! `redb` sees a file of pages, and the first page is its header.
//!
//! `redb` computes its own page checksums, but verifies them only when it repairs a file. This
//! module therefore stores a checksum after each page, and verifies it on every read. `redb` also
//! overwrites its header in place. This module therefore alternates between two header slots, and
//! never overwrites the durable one.

use std::fmt::Debug;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use home::LockableFile;
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The unit in which `redb` reads and writes, except for its header.
const PAGE_BYTES: usize = 4096;
const CHECKSUM_BYTES: usize = 8;
/// The size of a frame: a page followed by its checksum.
const FRAME_BYTES: usize = PAGE_BYTES + CHECKSUM_BYTES;
/// The distance between the two header slots. They share no sector, so a torn write to one cannot
/// corrupt the other.
const HEADER_STRIDE: u64 = 8192;
/// The offset of the first page.
const HEADERS_BYTES: u64 = 2 * HEADER_STRIDE;

/// Opens files. Tests implement it with a simulated disk.
pub(crate) trait FileOpener: Debug + Send + Sync {
    /// Creates an empty file or opens an existing one, and locks it. Returns
    /// [`ErrorKind::WouldBlock`] if the file is already open.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn RawFile>>;
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// Create the file, which must not exist.
    Create,
    /// Open the existing file.
    Existing,
}

/// An open file. Reads and writes either transfer all their bytes or fail.
pub(crate) trait RawFile: Debug + Send + Sync {
    fn len(&self) -> io::Result<u64>;
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

/// The real file system.
#[derive(Debug)]
pub(crate) struct SystemDisk;

impl FileOpener for SystemDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn RawFile>> {
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(mode == OpenMode::Create)
            .open(path)?;
        let file = LockableFile::from(file);
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => ErrorKind::WouldBlock.into(),
            TryLockError::Error(error) => error,
        })?;
        Ok(Box::new(file))
    }
}

impl RawFile for LockableFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(out, offset)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.write_all_at(data, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// `redb`'s storage backend, which translates its logical offsets into checksummed frames.
///
/// # Invariants
///
/// - A header is written only after all earlier page writes are synced, so everything that a
///   durable header refers to is durable.
/// - The newest durable header is never overwritten.
#[derive(Debug)]
pub(crate) struct ChecksummedFile {
    file: Box<dyn RawFile>,
    header: Mutex<HeaderState>,
    /// Whether pages were written since the last sync.
    has_unsynced_pages: AtomicBool,
}

/// The header page as it was last written, and the state of its two slots.
#[derive(Debug)]
struct HeaderState {
    page: Vec<u8>,
    /// The sequence number of the durable header.
    sequence: u64,
    /// The slot that holds the durable header, 0 or 1.
    slot: u64,
    /// Whether the other slot has been written since the last sync.
    is_pending: bool,
}

impl ChecksummedFile {
    /// Wraps a file that is empty or was written by this type.
    pub(crate) fn new(file: Box<dyn RawFile>) -> io::Result<Self> {
        let header = match file.len()? {
            0 => HeaderState::empty(),
            len if len < HEADERS_BYTES => return Err(invalid_data("the file is too short")),
            _ => HeaderState::read(&*file)?,
        };
        Ok(Self { file, header: Mutex::new(header), has_unsynced_pages: AtomicBool::new(false) })
    }
}

impl StorageBackend for ChecksummedFile {
    fn len(&self) -> Result<u64, BackendError> {
        let physical_len = self.file.len()?;
        Ok(match physical_len.checked_sub(HEADERS_BYTES) {
            None => 0,
            Some(bytes) => (1 + bytes / FRAME_BYTES as u64) * PAGE_BYTES as u64,
        })
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset < PAGE_BYTES as u64 {
            let start = usize::try_from(offset).expect("the offset is within the header page");
            let header = self.header.lock();
            let end = start.checked_add(out.len()).filter(|end| *end <= PAGE_BYTES);
            let end = end.ok_or_else(|| invalid_data("the header is longer than a page"))?;
            out.copy_from_slice(&header.page[start..end]);
            return Ok(());
        }
        let (first, count) = page_range(offset, out.len());
        let mut frames = vec![0; count * FRAME_BYTES];
        self.file.read(frame_offset(first), &mut frames)?;
        let (frames, _) = frames.as_chunks::<FRAME_BYTES>();
        let (pages, _) = out.as_chunks_mut::<PAGE_BYTES>();
        for ((frame, page), out) in frames.iter().zip(first..).zip(pages) {
            let (data, checksum) = frame.split_at(PAGE_BYTES);
            if checksum != xxh3_64_with_seed(data, page).to_le_bytes() {
                return Err(invalid_data(&format!("the checksum of page {page} is wrong")).into());
            }
            out.copy_from_slice(data);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        assert!(len > 0 && len.is_multiple_of(PAGE_BYTES as u64), "{len} is not a page boundary");
        Ok(self.file.set_len(frame_offset(len / PAGE_BYTES as u64))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut header = self.header.lock();
        // Clear the flag first, because the sync may not cover concurrent page writes.
        self.has_unsynced_pages.store(false, Ordering::SeqCst);
        self.file.sync()?;
        header.mark_durable();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset < PAGE_BYTES as u64 {
            let mut header = self.header.lock();
            // The new header may refer to these pages, so they must be durable before it is
            // written.
            if self.has_unsynced_pages.swap(false, Ordering::SeqCst) {
                self.file.sync()?;
                header.mark_durable();
            }
            let start = usize::try_from(offset).expect("the offset is within the header page");
            header.page[start..start + data.len()].copy_from_slice(data);
            return Ok(header.write(&*self.file)?);
        }
        let (first, count) = page_range(offset, data.len());
        let mut frames = Vec::with_capacity(count * FRAME_BYTES);
        for (page, data) in (first..).zip(data.as_chunks::<PAGE_BYTES>().0) {
            frames.extend_from_slice(data);
            frames.extend_from_slice(&xxh3_64_with_seed(data, page).to_le_bytes());
        }
        self.file.write(frame_offset(first), &frames)?;
        // Set the flag last, because a concurrent sync may have cleared it without covering this
        // write.
        self.has_unsynced_pages.store(true, Ordering::SeqCst);
        Ok(())
    }
}

impl HeaderState {
    fn empty() -> Self {
        Self { page: vec![0; PAGE_BYTES], sequence: 0, slot: 0, is_pending: false }
    }

    /// Reads both slots, and returns the valid header with the higher sequence number.
    fn read(file: &dyn RawFile) -> io::Result<Self> {
        let mut newest: Option<Self> = None;
        let mut is_blank = true;
        for slot in 0..2 {
            // A slot holds a checksum, a sequence number of the same size, and the header page.
            let mut frame = vec![0; CHECKSUM_BYTES + CHECKSUM_BYTES + PAGE_BYTES];
            file.read(slot * HEADER_STRIDE, &mut frame)?;
            is_blank &= frame.iter().all(|byte| *byte == 0);
            let (checksum, rest) = frame.split_at(CHECKSUM_BYTES);
            let (sequence, page) = rest.split_at(CHECKSUM_BYTES);
            let sequence = u64::from_le_bytes(
                sequence.try_into().expect("the sequence number is eight bytes long"),
            );
            let is_valid = checksum == xxh3_64_with_seed(page, sequence).to_le_bytes();
            if is_valid && newest.as_ref().is_none_or(|newest| newest.sequence < sequence) {
                newest = Some(Self { page: page.to_vec(), sequence, slot, is_pending: false });
            }
        }
        match newest {
            Some(newest) => Ok(newest),
            None if is_blank => Ok(Self::empty()),
            None => Err(invalid_data("the checksums of both headers are wrong")),
        }
    }

    /// Writes the header to the slot that does not hold the durable one.
    fn write(&mut self, file: &dyn RawFile) -> io::Result<()> {
        let sequence = self.sequence + 1;
        let mut frame = Vec::with_capacity(CHECKSUM_BYTES + CHECKSUM_BYTES + PAGE_BYTES);
        frame.extend_from_slice(&xxh3_64_with_seed(&self.page, sequence).to_le_bytes());
        frame.extend_from_slice(&sequence.to_le_bytes());
        frame.extend_from_slice(&self.page);
        self.is_pending = true;
        file.write((1 - self.slot) * HEADER_STRIDE, &frame)
    }

    /// Records that the last written header is durable.
    fn mark_durable(&mut self) {
        if self.is_pending {
            self.sequence += 1;
            self.slot = 1 - self.slot;
            self.is_pending = false;
        }
    }
}

/// Converts a page-aligned byte range into its first page number and its page count.
fn page_range(offset: u64, len: usize) -> (u64, usize) {
    let page = PAGE_BYTES as u64;
    assert!(
        offset.is_multiple_of(page) && len.is_multiple_of(PAGE_BYTES),
        "offset {offset} and length {len} must be page-aligned"
    );
    (offset / page, len / PAGE_BYTES)
}

/// Returns the physical offset of a page, which is also the length of a file that ends before that
/// page.
fn frame_offset(page: u64) -> u64 {
    assert!(page > 0, "page 0 is the header, which has no frame");
    HEADERS_BYTES + (page - 1) * FRAME_BYTES as u64
}

fn invalid_data(message: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests;
