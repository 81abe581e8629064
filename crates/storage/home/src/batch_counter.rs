//! Numbers the batches, so that an engine detects when its store has lost the last ones.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use backend::flat::Flat;

use crate::{ContentDir, Fault, Watermark};

/// The file with the number of the last synced batch.
const SYNCED_FILE: &str = "synced";

/// Numbers the batches of a content. The store contains the number of its last batch, and a file
/// beside the store contains the number of the last synced one. If the store has fewer batches than
/// were synced, it is damaged.
#[derive(Debug)]
pub struct BatchCounter {
    watermark: Watermark,
    written: AtomicU64,
}

impl BatchCounter {
    /// The store's key for the number of the last batch. It sorts before all records.
    pub const COUNT_KEY: &'static [u8] = b"c";

    /// The mapping of records to keys of the store.
    pub const RECORD_KEYS: Flat = Flat::behind(b"r");

    /// The number of the batch that created the content.
    pub const FIRST: u64 = 1;

    /// Creates the numbers for a new content. They are durable, except for the name of the file.
    ///
    /// # Errors
    ///
    /// [`Fault::Full`], [`Fault::Io`].
    pub fn create(dir: &ContentDir) -> Result<Self, Fault> {
        let watermark = Watermark::create(&dir.path().join(SYNCED_FILE), Self::FIRST)?;
        Ok(Self { watermark, written: AtomicU64::new(Self::FIRST) })
    }

    /// Opens the numbers of a content. This must come before the store is opened, because a store
    /// may overwrite damaged data.
    ///
    /// # Errors
    ///
    /// [`Fault::Corrupt`] if the file is missing or damaged, [`Fault::Io`].
    pub fn open(dir: &ContentDir) -> Result<Self, Fault> {
        let watermark = Watermark::open(&dir.path().join(SYNCED_FILE))?;
        Ok(Self { watermark, written: AtomicU64::new(0) })
    }

    /// Compares the numbers with `count`, the store's value for [`COUNT_KEY`](Self::COUNT_KEY).
    ///
    /// # Errors
    ///
    /// [`Fault::Corrupt`] if the store has lost synced batches.
    pub fn check(&mut self, store: &Path, count: Option<&[u8]>) -> Result<(), Fault> {
        *self.written.get_mut() = self.watermark.check(store, count)?;
        Ok(())
    }

    /// The value for [`COUNT_KEY`](Self::COUNT_KEY) that the next batch must contain.
    #[must_use]
    pub fn next_value(&self) -> [u8; 8] {
        (self.written() + 1).to_be_bytes()
    }

    /// Records that the next batch is in the store. Only one thread may write.
    pub fn record_write(&self) {
        self.written.fetch_add(1, Ordering::Release);
    }

    /// The number of the last batch in the store.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Records that all batches up to this number are durable.
    ///
    /// # Errors
    ///
    /// [`Fault::Full`], [`Fault::Io`].
    pub fn record_sync(&self, number: u64) -> Result<(), Fault> {
        self.watermark.raise(number)
    }
}
