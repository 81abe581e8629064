//! The storage engine interface: [`Backend`] for writes, [`View`] for consistent reads, and
//! [`Records`] for bulk loads. The error type is [`Fault`], a disk or data failure.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;
use scheduler::Pacer;

use crate::{Batch, Fault, ImageReader, ImageWriter, Table};

/// The maximum key length that every engine accepts. It leaves space for a table prefix within a
/// 16-bit length. A longer key in a batch is a bug.
pub const KEY_BYTES_MAX: usize = 65_000;

/// An ordered key-value storage engine. Only one thread writes, but any thread may take views or
/// sync concurrently.
pub trait Backend: Send + Sync {
    /// Returns a consistent view of everything written so far. This is cheap, and later writes do
    /// not affect the view.
    fn view(&self) -> Arc<dyn View>;

    /// Applies the batch atomically, making it visible to later views. The batch is durable after
    /// the next `sync`, or earlier if the engine flushes on its own. Batches become visible and
    /// durable in write order.
    ///
    /// # Errors
    ///
    /// Returns a fault if the write fails. The batch may or may not have been applied.
    fn write(&self, batch: Batch) -> Result<(), Fault>;

    /// Makes every batch durable whose `write` returned before this call. Runs concurrently with
    /// writes, and does not block them.
    ///
    /// # Errors
    ///
    /// Returns a fault if the sync fails. It is then unknown which data is durable, and a retry
    /// cannot establish it. The exception is [`Fault::Full`]: the caller may retry once the disk
    /// has free space.
    fn sync(&self) -> Result<(), Fault>;

    /// Like [`sync`](Self::sync), but cheaper for a few small batches. The engine may store them in
    /// a format that older releases ignore, and may discard them if they are corrupt. The caller
    /// must therefore keep its own copy until the next `sync`.
    ///
    /// # Errors
    ///
    /// See [`sync`](Self::sync).
    fn sync_incrementally(&self) -> Result<(), Fault> {
        self.sync()
    }

    /// Replaces the content of all tables with the given records, atomically and durably. A crash
    /// at any point leaves either the old or the new content. Earlier views keep the old content.
    ///
    /// # Errors
    ///
    /// Returns a fault if the engine or `records` fails. The old content is intact if `records`
    /// failed, or if the fault is [`Fault::Full`].
    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault>;

    /// Returns the format name of this engine's [images](ImageReader), or `None` if it does not
    /// support them. An engine that returns a name implements [`write_image`](Self::write_image)
    /// and [`View::read_image`].
    fn image_format(&self) -> Option<&'static str> {
        None
    }

    /// Starts receiving an image that may contain only the given tables. The engine stays fully
    /// usable in the meantime.
    ///
    /// # Errors
    ///
    /// Returns a fault on a disk error, or if the engine does not support images.
    fn write_image(&self, _tables: &'static [Table]) -> Result<Box<dyn ImageWriter>, Fault> {
        Err(Fault::Io {
            doing: "storing an image".into(),
            error: "the engine does not support images".into(),
        })
    }

    /// Reclaims the disk space of deleted and overwritten records. Blocks until that is done, which
    /// can take as long as rewriting all records. Writes, views and syncs continue meanwhile,
    /// unless the engine documents otherwise.
    ///
    /// The default does nothing, which suits engines that do not retain such records or that
    /// reclaim their space automatically.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`] if there is not enough free disk space. No record has changed in
    /// that case, and the call may be retried. After any other fault, the engine rejects writes.
    fn defragment(&self) -> Result<(), Fault> {
        Ok(())
    }

    /// Reads the next small part of the engine's files, and verifies each file as a whole once it
    /// has been read. Unlike a scan, this bypasses caches, and detects a file that was replaced by
    /// another valid one. Returns the number of bytes read, or 0 after the last file. The next call
    /// then starts over.
    ///
    /// The default reads nothing, which suits engines without checksums of whole files.
    ///
    /// # Errors
    ///
    /// Returns a fault if a file is corrupt or cannot be read.
    fn scrub_files(&self) -> Result<u64, Fault> {
        Ok(0)
    }

    /// Hints that many records were deleted or overwritten, for example by an MVCC compaction.
    /// Returns immediately. The engine reclaims the space in the background, even if no further
    /// write follows.
    ///
    /// The default does nothing, as for [`defragment`](Self::defragment).
    fn merge_soon(&self) {}

    /// Signals that the engine is about to be closed, and that no more writes follow. A
    /// [`defragment`](Self::defragment) in progress returns early with an unspecified result, so
    /// that it does not delay the shutdown. Views stay usable.
    ///
    /// The default does nothing, so closing waits for the defragmentation to finish.
    fn close_soon(&self) {}

    /// Sets the pacer, which is the member's scheduler for background work. It throttles flushes
    /// and merges to protect request latency. A member calls this once, at startup.
    ///
    /// The default does nothing, which suits engines that have no background work or cannot pause
    /// it.
    fn set_pacer(&self, _pacer: Arc<dyn Pacer>) {}

    /// Returns the engine's disk and memory usage, for metrics and quotas. This may inspect every
    /// file, so do not call it on each write.
    fn stats(&self) -> Stats;
}

/// A source of records for [`Backend::replace`]. It yields them sorted by table ID, and then by
/// key.
pub trait Records {
    /// Returns the next record, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Returns a fault if the source cannot continue. The engine then keeps its old content.
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault>;
}

/// A consistent, read-only snapshot of all tables.
///
/// A key passed to a read may be longer than [`KEY_BYTES_MAX`]. It matches no record, and compares
/// like any other key when used as a bound or a seek target.
pub trait View: Send + Sync {
    /// Returns the key's value.
    ///
    /// # Errors
    ///
    /// Returns a fault if the record is corrupt or cannot be read.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault>;

    /// Calls `visit` with each record within the bounds, in the given direction, until it returns
    /// [`Step::Stop`]. With [`Projection::Keys`], the values are empty, and the engine may skip
    /// reading them.
    ///
    /// # Errors
    ///
    /// Returns a fault if a record is corrupt or cannot be read.
    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault>;

    /// Like [`scan`](Self::scan), but hints that the records should not be cached. Use it for
    /// one-off scans, such as computing a hash.
    ///
    /// # Errors
    ///
    /// See [`scan`](Self::scan).
    fn scan_once(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        self.scan(table, bounds, direction, projection, visit)
    }

    /// Returns a reader for the view's image, or `None` if the engine has no [image
    /// format](Backend::image_format).
    fn read_image(&self) -> Option<Box<dyn ImageReader>> {
        None
    }
}

/// The lower and upper bounds of a scan. The scan is empty if the lower bound exceeds the upper
/// one.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the lower bound upwards.
    Ascending,
    /// From the upper bound downwards.
    Descending,
}

/// Selects whether a scan returns values or only keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Projection {
    /// Keys only; the values are empty.
    Keys,
    /// Keys and values.
    Records,
}

/// How a scan continues after a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Continue with the next record.
    Next,
    /// Continue with the first record at or beyond this key, in the direction of the scan. If the
    /// key is not beyond the current one, continue with the next record.
    Seek(Vec<u8>),
    /// End the scan.
    Stop,
}

/// An engine's disk and memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The size of all files, in bytes.
    pub disk_bytes: u64,
    /// An estimate of how much of `disk_bytes` holds live records. Never exceeds `disk_bytes`.
    pub live_bytes: u64,
    /// The memory used by caches and unflushed data, in bytes.
    pub memory_bytes: u64,
    /// Whether the engine has run out of disk space. It then buffers new data in memory until space
    /// is freed, so the member should reject requests that add data.
    pub cramped: bool,
}
