//! The file below `redb`: pages with checksums, and a header that is replaced atomically.
//!
//! ```text
//!   0        8192     16384
//!   │ header │ header │ page 1, sum │ page 2, sum │ …
//! ```
//!
//! `redb` sees a file of pages, and the first page is its header.
//!
//! `redb` computes checksums of its pages, but verifies them only when it repairs a file. So this
//! module stores a checksum after each page and verifies it at every read. `redb` also overwrites
//! its header in place. So this module keeps two headers and never overwrites the durable one.

use std::fmt::Debug;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use home::LockableFile;
use parking_lot::Mutex;
use redb::StorageBackend;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The unit in which `redb` reads and writes, except for its header.
const PAGE_BYTES: usize = 4096;
const SUM_BYTES: usize = 8;
/// A page and its checksum.
const FRAME_BYTES: usize = PAGE_BYTES + SUM_BYTES;
/// The distance between the two headers. They share no sector, so a write to one cannot damage the
/// other.
const HEADER_STEP: u64 = 8192;
/// The offset of the first page.
const HEADERS_BYTES: u64 = 2 * HEADER_STEP;

/// The operations of a disk that an engine needs.
pub(crate) trait Disk: Debug + Send + Sync {
    /// Creates an empty file or opens an existing one, and locks it. Returns
    /// [`ErrorKind::WouldBlock`] if the file is already open.
    fn open(&self, path: &Path, how: How) -> io::Result<Box<dyn Medium>>;
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum How {
    /// Create the file, which must not exist.
    Create,
    /// Open the existing file.
    Existing,
}

/// An open file. A read or write concerns all of its bytes or fails.
pub(crate) trait Medium: Debug + Send + Sync {
    fn len(&self) -> io::Result<u64>;
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

/// The machine's disk.
#[derive(Debug)]
pub(crate) struct SystemDisk;

impl Disk for SystemDisk {
    fn open(&self, path: &Path, how: How) -> io::Result<Box<dyn Medium>> {
        let file =
            File::options().read(true).write(true).create_new(how == How::Create).open(path)?;
        let file = LockableFile::from(file);
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => ErrorKind::WouldBlock.into(),
            TryLockError::Error(error) => error,
        })?;
        Ok(Box::new(file))
    }
}

impl Medium for LockableFile {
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

/// The file as `redb` sees it.
///
/// # Invariants
///
/// - A header is written after a sync of all pages that were written before it. So everything that
///   a durable header refers to is durable.
/// - The newest durable header is never overwritten.
#[derive(Debug)]
pub(crate) struct Pages {
    medium: Box<dyn Medium>,
    header: Mutex<Header>,
    /// Whether pages were written since the last sync.
    dirty: AtomicBool,
}

/// The header page as it was last written.
#[derive(Debug)]
struct Header {
    page: Vec<u8>,
    /// The number of the durable header. The next one gets the following number.
    number: u64,
    /// The place of the durable header, 0 or 1.
    place: u64,
    /// Whether the other place has been written since the last sync.
    written: bool,
}

impl Pages {
    /// Wraps a file that is empty or was written by this type.
    pub(crate) fn over(medium: Box<dyn Medium>) -> io::Result<Self> {
        let header = match medium.len()? {
            0 => Header::none(),
            len if len < HEADERS_BYTES => return Err(damaged("the file is too short")),
            _ => Header::read(&*medium)?,
        };
        Ok(Self { medium, header: Mutex::new(header), dirty: AtomicBool::new(false) })
    }
}

impl StorageBackend for Pages {
    fn len(&self) -> io::Result<u64> {
        let physical = self.medium.len()?;
        Ok(match physical.checked_sub(HEADERS_BYTES) {
            None => 0,
            Some(bytes) => (1 + bytes / FRAME_BYTES as u64) * PAGE_BYTES as u64,
        })
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset < PAGE_BYTES as u64 {
            let at = usize::try_from(offset).expect("it is within a page");
            let header = self.header.lock();
            let end = at.checked_add(out.len()).filter(|end| *end <= PAGE_BYTES);
            let end = end.ok_or_else(|| damaged("the header is longer than a page"))?;
            out.copy_from_slice(&header.page[at..end]);
            return Ok(());
        }
        let (first, count) = pages(offset, out.len());
        let mut frames = vec![0; count * FRAME_BYTES];
        self.medium.read(place(first), &mut frames)?;
        for ((frame, page), out) in
            frames.chunks_exact(FRAME_BYTES).zip(first..).zip(out.chunks_exact_mut(PAGE_BYTES))
        {
            let (data, sum) = frame.split_at(PAGE_BYTES);
            if sum != xxh3_64_with_seed(data, page).to_le_bytes() {
                return Err(damaged(&format!("the checksum of page {page} is wrong")));
            }
            out.copy_from_slice(data);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        assert!(len > 0 && len.is_multiple_of(PAGE_BYTES as u64), "{len} is not a page boundary");
        self.medium.set_len(place(len / PAGE_BYTES as u64))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut header = self.header.lock();
        // The flag is cleared before the sync, which may not cover pages that are written
        // meanwhile.
        self.dirty.store(false, Ordering::SeqCst);
        self.medium.sync()?;
        header.mark_durable();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset < PAGE_BYTES as u64 {
            let mut header = self.header.lock();
            // The new header may refer to these pages, so they must be durable before it is
            // written.
            if self.dirty.swap(false, Ordering::SeqCst) {
                self.medium.sync()?;
                header.mark_durable();
            }
            let at = usize::try_from(offset).expect("it is within a page");
            header.page[at..at + data.len()].copy_from_slice(data);
            return header.write(&*self.medium);
        }
        let (first, count) = pages(offset, data.len());
        let mut frames = Vec::with_capacity(count * FRAME_BYTES);
        for (page, data) in (first..).zip(data.chunks_exact(PAGE_BYTES)) {
            frames.extend_from_slice(data);
            frames.extend_from_slice(&xxh3_64_with_seed(data, page).to_le_bytes());
        }
        self.medium.write(place(first), &frames)?;
        // The flag is set after the write. A sync that ran during it and cleared the flag may not
        // have covered these pages.
        self.dirty.store(true, Ordering::SeqCst);
        Ok(())
    }
}

impl Header {
    fn none() -> Self {
        Self { page: vec![0; PAGE_BYTES], number: 0, place: 0, written: false }
    }

    /// Reads the newer valid header.
    fn read(medium: &dyn Medium) -> io::Result<Self> {
        let mut newest: Option<Self> = None;
        let mut is_fresh = true;
        for place in 0..2 {
            let mut frame = vec![0; SUM_BYTES + SUM_BYTES + PAGE_BYTES];
            medium.read(place * HEADER_STEP, &mut frame)?;
            is_fresh &= frame.iter().all(|byte| *byte == 0);
            let (sum, rest) = frame.split_at(SUM_BYTES);
            let (number, page) = rest.split_at(SUM_BYTES);
            let number = u64::from_le_bytes(number.try_into().expect("it has eight bytes"));
            let is_whole = sum == xxh3_64_with_seed(page, number).to_le_bytes();
            if is_whole && newest.as_ref().is_none_or(|newest| newest.number < number) {
                newest = Some(Self { page: page.to_vec(), number, place, written: false });
            }
        }
        match newest {
            Some(newest) => Ok(newest),
            None if is_fresh => Ok(Self::none()),
            None => Err(damaged("the checksums of both headers are wrong")),
        }
    }

    /// Writes the header to the place that does not have the durable one.
    fn write(&mut self, medium: &dyn Medium) -> io::Result<()> {
        let number = self.number + 1;
        let mut frame = Vec::with_capacity(SUM_BYTES + SUM_BYTES + PAGE_BYTES);
        frame.extend_from_slice(&xxh3_64_with_seed(&self.page, number).to_le_bytes());
        frame.extend_from_slice(&number.to_le_bytes());
        frame.extend_from_slice(&self.page);
        self.written = true;
        medium.write((1 - self.place) * HEADER_STEP, &frame)
    }

    /// Records that the last written header is durable.
    fn mark_durable(&mut self) {
        if self.written {
            self.number += 1;
            self.place = 1 - self.place;
            self.written = false;
        }
    }
}

/// Returns the number of the first page and the number of pages in a range of `redb`'s file.
fn pages(offset: u64, len: usize) -> (u64, usize) {
    let page = PAGE_BYTES as u64;
    assert!(offset.is_multiple_of(page) && len.is_multiple_of(PAGE_BYTES), "{offset}, {len}");
    (offset / page, len / PAGE_BYTES)
}

/// Returns the offset of a page, which is also the length of a file that ends before this page.
fn place(page: u64) -> u64 {
    assert!(page > 0, "the first page is the header");
    HEADERS_BYTES + (page - 1) * FRAME_BYTES as u64
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests;
