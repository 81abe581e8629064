//! A crash-safe counter of durable write batches. It has its own file, so that it survives damage
//! to the database, and can reveal that synced batches are missing.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::fault::Fault;

/// The distance between the two slots. They share no sector, so a torn write to one cannot damage
/// the other.
const SLOT_STRIDE: u64 = 4096;
const NUMBER_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 8;

/// A number that only increases, stored in a file with two checksummed slots. Writes alternate
/// between the slots, and the greater valid number is the current one.
///
/// # Invariants
///
/// - The slot with the greater number is never overwritten.
/// - A number is written only after that many batches are durable, so it is never too high.
#[derive(Debug)]
pub struct Watermark {
    path: PathBuf,
    file: File,
    newest: Mutex<WrittenSlot>,
}

#[derive(Clone, Copy, Debug)]
struct WrittenSlot {
    slot: u64,
    number: u64,
}

impl Watermark {
    /// Creates a watermark with this number. The file is synced, but its directory entry is not.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`] if the file cannot be written.
    pub fn create(path: &Path, number: u64) -> Result<Self, Fault> {
        let to_fault = |error: io::Error| Fault::io("creating", path, &error);
        let file = File::options().read(true).write(true).create_new(true).open(path);
        let file = file.map_err(to_fault)?;
        // `open` reads both slots, so both must exist.
        file.write_all_at(&vec![0; 2 * slot_offset(1)], 0).map_err(to_fault)?;
        let newest = Mutex::new(WrittenSlot { slot: 1, number: 0 });
        let this = Self { path: path.into(), file, newest };
        this.raise(number)?;
        Ok(this)
    }

    /// Opens an existing watermark.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Corrupt`] if the file is missing or both slots are damaged, and otherwise
    /// [`Fault::Io`].
    pub fn open(path: &Path) -> Result<Self, Fault> {
        Self::open_with(path, File::options().read(true).write(true))
    }

    /// Reads the number without write access.
    pub(crate) fn read(path: &Path) -> Result<u64, Fault> {
        Ok(Self::open_with(path, File::options().read(true))?.number())
    }

    fn open_with(path: &Path, options: &OpenOptions) -> Result<Self, Fault> {
        let to_fault = |error: io::Error| Fault::reading(path, &error);
        let file = options.open(path).map_err(to_fault)?;
        let mut newest: Option<WrittenSlot> = None;
        for slot in 0..2 {
            let mut bytes = [0; NUMBER_BYTES + CHECKSUM_BYTES];
            file.read_exact_at(&mut bytes, slot * SLOT_STRIDE).map_err(to_fault)?;
            let (number, checksum) = bytes.split_at(NUMBER_BYTES);
            let is_valid = checksum == xxh3_64(number).to_le_bytes();
            let number = u64::from_le_bytes(number.try_into().expect("it has eight bytes"));
            if is_valid && newest.is_none_or(|newest| newest.number < number) {
                newest = Some(WrittenSlot { slot, number });
            }
        }
        match newest {
            Some(newest) => Ok(Self { path: path.into(), file, newest: Mutex::new(newest) }),
            None => Err(Fault::corrupt(path, "both its checksums are wrong")),
        }
    }

    /// Returns the number of batches that are known to be durable.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.newest.lock().number
    }

    /// Checks a database against the watermark, and returns its number of batches. `last_batch` is
    /// the number of the database's last batch, as eight big-endian bytes. `database_path` is only
    /// used in the error.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Corrupt`] if the database has fewer batches than were synced. A missing or
    /// malformed `last_batch` counts as 0.
    pub fn check(&self, database_path: &Path, last_batch: Option<&[u8]>) -> Result<u64, Fault> {
        let last_batch = match last_batch.map(<[u8; NUMBER_BYTES]>::try_from) {
            Some(Ok(last_batch)) => u64::from_be_bytes(last_batch),
            // Without a valid number, assume that the database has lost all its batches.
            _ => 0,
        };
        let synced = self.number();
        if last_batch < synced {
            let what = format!("it ends with batch {last_batch}, but {synced} were synced");
            return Err(Fault::corrupt(database_path, what));
        }
        Ok(last_batch)
    }

    /// Records that this many batches are durable, and syncs the file. Does nothing unless `number`
    /// is greater than the current one.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`]. The recorded number is then unknown.
    pub fn raise(&self, number: u64) -> Result<(), Fault> {
        let mut newest = self.newest.lock();
        if number > newest.number {
            self.write(&mut newest, number)?;
            let synced = self.file.sync_data();
            synced.map_err(|error| Fault::io("syncing", &self.path, &error))?;
        }
        Ok(())
    }

    /// Like [`raise`](Self::raise), but without a sync. The new number becomes durable with the
    /// next `raise`, or when the operating system writes it back.
    ///
    /// This is for callers that sync so often that a second sync would be too expensive. A process
    /// crash loses nothing. After a power failure, the number may be too low, so the loss of some
    /// batches may go undetected.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`]. The recorded number is then unknown.
    pub fn raise_unsynced(&self, number: u64) -> Result<(), Fault> {
        let mut newest = self.newest.lock();
        if number > newest.number { self.write(&mut newest, number) } else { Ok(()) }
    }

    fn write(&self, newest: &mut WrittenSlot, number: u64) -> Result<(), Fault> {
        let slot = 1 - newest.slot;
        let bytes = number.to_le_bytes();
        let bytes = [bytes, xxh3_64(&bytes).to_le_bytes()].concat();
        let written = self.file.write_all_at(&bytes, slot * SLOT_STRIDE);
        written.map_err(|error| Fault::io("writing", &self.path, &error))?;
        *newest = WrittenSlot { slot, number };
        Ok(())
    }
}

fn slot_offset(slot: usize) -> usize {
    slot * usize::try_from(SLOT_STRIDE).expect("it is small")
}

#[cfg(test)]
mod tests;
