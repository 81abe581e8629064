//! Numbers an engine's write batches, so that the engine can detect that its database has lost the
//! most recent ones.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use backend::flat::Flat;

use crate::{ContentDir, Fault, Watermark};

/// The file that stores the number of the last synced batch.
const SYNCED_FILE: &str = "synced";

/// Numbers the batches written to a database. The database stores the number of its last batch, and
/// a separate file stores the number of the last synced batch. A database with fewer batches than
/// were synced is damaged.
#[derive(Debug)]
pub struct BatchCounter {
    watermark: Watermark,
    written: AtomicU64,
}

impl BatchCounter {
    /// The database key under which the number of the last batch is stored. It sorts before the
    /// keys of all records.
    pub const COUNT_KEY: &'static [u8] = b"c";

    /// The mapping from tables and record keys to database keys. Its prefix keeps records apart
    /// from [`COUNT_KEY`](Self::COUNT_KEY).
    pub const RECORD_KEYS: Flat = Flat::behind(b"r");

    /// The number of the batch that creates the database.
    pub const FIRST: u64 = 1;

    /// Creates the counter for a new database. Its file is synced, but the directory entry is not.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`] if the file cannot be written.
    pub fn create(dir: &ContentDir) -> Result<Self, Fault> {
        let watermark = Watermark::create(&dir.path().join(SYNCED_FILE), Self::FIRST)?;
        Ok(Self { watermark, written: AtomicU64::new(Self::FIRST) })
    }

    /// Opens the counter of an existing database. Call this before opening the database itself,
    /// because opening a damaged database may overwrite some of its data.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Corrupt`] if the file is missing or damaged, and otherwise [`Fault::Io`].
    pub fn open(dir: &ContentDir) -> Result<Self, Fault> {
        let watermark = Watermark::open(&dir.path().join(SYNCED_FILE))?;
        Ok(Self { watermark, written: AtomicU64::new(0) })
    }

    /// Initializes the counter from `count`, the database's value for
    /// [`COUNT_KEY`](Self::COUNT_KEY), and checks it against the last synced batch. `database_path`
    /// is only used in the error.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Corrupt`] if the database has lost synced batches.
    pub fn check(&mut self, database_path: &Path, count: Option<&[u8]>) -> Result<(), Fault> {
        *self.written.get_mut() = self.watermark.check(database_path, count)?;
        Ok(())
    }

    /// Returns the value that the next batch must write to [`COUNT_KEY`](Self::COUNT_KEY).
    #[must_use]
    pub fn next_value(&self) -> [u8; 8] {
        (self.written() + 1).to_be_bytes()
    }

    /// Records that the next batch has been written. Only one thread may write.
    pub fn record_write(&self) {
        self.written.fetch_add(1, Ordering::Release);
    }

    /// Returns the number of the last written batch.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Records that all batches up to this number are durable.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] or [`Fault::Io`] if the file cannot be written.
    pub fn record_sync(&self, number: u64) -> Result<(), Fault> {
        self.watermark.raise(number)
    }
}
