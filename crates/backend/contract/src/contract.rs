//! The traits of an engine, of its views, and of a source of records.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;
use scheduler::Pacer;

use crate::{Batch, Fault, ImageReader, ImageWriter, Table};

/// The longest key that every engine accepts. Key lengths fit into 16 bits, and an engine may add a
/// prefix that identifies the table. A longer key in a batch is a bug.
pub const KEY_BYTES_MAX: usize = 65_000;

/// An ordered storage engine. One thread writes. Meanwhile, any thread may take views or sync.
pub trait Backend: Send + Sync {
    /// Returns a cheap view of everything written so far. The view does not change while it is
    /// held.
    fn view(&self) -> Arc<dyn View>;

    /// Makes the batch visible to later views, atomically. The batch becomes durable with the next
    /// `sync`, or earlier if the engine writes it by itself. Batches become visible and durable in
    /// their order.
    ///
    /// # Errors
    ///
    /// A fault. It is then unknown whether the batch was written.
    fn write(&self, batch: Batch) -> Result<(), Fault>;

    /// Makes everything durable whose `write` returned before this call. Runs concurrently with
    /// writes and does not delay them.
    ///
    /// # Errors
    ///
    /// A fault. It is then unknown which data is durable, and another sync cannot clarify it.
    /// [`Fault::Full`] is the exception: the caller may sync again once the disk has room.
    fn sync(&self) -> Result<(), Fault>;

    /// Like [`sync`](Self::sync), but cheaper for a few small batches. The engine may store them in
    /// a form that older releases ignore, and may drop them if that form is damaged. So the caller
    /// must keep its own copy until the next `sync`.
    ///
    /// # Errors
    ///
    /// As [`sync`](Self::sync).
    fn sync_incrementally(&self) -> Result<(), Fault> {
        self.sync()
    }

    /// Replaces the content of all tables with the given records, atomically and durably. A crash
    /// at any point leaves either the old or the new content. Earlier views keep the old content.
    ///
    /// # Errors
    ///
    /// A fault of the engine or of the source. The engine keeps the old content if the source
    /// failed, or if the fault is [`Fault::Full`].
    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault>;

    /// Names the format of this engine's [images](ImageReader). An engine with a format implements
    /// [`write_image`](Self::write_image) and [`View::read_image`].
    fn image_format(&self) -> Option<&'static str> {
        None
    }

    /// Begins to store an image that may contain these tables. All other calls continue meanwhile.
    ///
    /// # Errors
    ///
    /// A fault of the disk, or of an engine without images.
    fn write_image(&self, _tables: &'static [Table]) -> Result<Box<dyn ImageWriter>, Fault> {
        Err(Fault::Io { doing: "storing an image".into(), error: "the engine has none".into() })
    }

    /// Returns the space of deleted and superseded records to the file system. The call blocks
    /// until that is done, which can take as long as reading and writing all records. Writes, views
    /// and syncs continue meanwhile, unless the engine's documentation says that they wait.
    ///
    /// The default is for engines that keep no such records, or that return their space by
    /// themselves.
    ///
    /// # Errors
    ///
    /// [`Fault::Full`] if the disk lacks the room that this needs. No record is changed then, and
    /// the call may be repeated once there is room. After any other fault, the engine accepts no
    /// writes.
    fn defragment(&self) -> Result<(), Fault> {
        Ok(())
    }

    /// Tells the engine that many records were deleted or superseded, for example because a
    /// compaction of history finished. The engine then returns their space in the background, even
    /// if no further write follows. The call itself returns immediately.
    ///
    /// The default is for engines that keep no such records, or that return their space by
    /// themselves.
    fn merge_soon(&self) {}

    /// Tells the engine that it will be closed soon and that no more writes follow. A running call
    /// of [`defragment`](Self::defragment) then ends early, with any result, because closing waits
    /// for it. Views stay usable.
    ///
    /// The default does nothing, so closing waits for the whole defragmentation.
    fn close_soon(&self) {}

    /// Gives the engine the scheduler of its member, which then decides when flushes and merges
    /// run. A member calls this once, when it starts.
    ///
    /// The default is for engines that have no background work, or cannot pause it.
    fn set_pacer(&self, _pacer: Arc<dyn Pacer>) {}

    /// Returns the engine's sizes, for metrics and quotas. An engine may have to look at all its
    /// files, so callers must not call this for each write.
    fn stats(&self) -> Stats;
}

/// A source of records for [`Backend::replace`]. It yields table by table in the order of their
/// IDs, and each table's records in ascending order of their keys.
pub trait Records {
    /// Returns the next record, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// A fault if the source cannot continue. The engine then keeps its content.
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault>;
}

/// A consistent state of all tables. Keys that are looked up may be longer than [`KEY_BYTES_MAX`]:
/// no record has such a key, and as a bound or as the target of a seek it is compared like any
/// other key.
pub trait View: Send + Sync {
    /// Returns the key's value.
    ///
    /// # Errors
    ///
    /// A fault if the record is damaged or cannot be read.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault>;

    /// Calls the visitor with each record within the bounds, in the given direction, until the
    /// visitor stops the scan. With [`Projection::Keys`], the values are empty, and an engine may
    /// read less.
    ///
    /// # Errors
    ///
    /// A fault if a record is damaged or cannot be read.
    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault>;

    /// Like [`scan`](Self::scan), for records that are not worth caching, as in a hash.
    ///
    /// # Errors
    ///
    /// As [`scan`](Self::scan).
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

    /// Returns the view's image, if the engine has a [format](Backend::image_format) for that.
    fn read_image(&self) -> Option<Box<dyn ImageReader>> {
        None
    }
}

/// The lower and the upper bound of a scan. If the lower one is above the upper one, the scan finds
/// nothing.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the lower bound upwards.
    Ascending,
    /// From the upper bound downwards.
    Descending,
}

/// Which data of each record a scan returns.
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

/// The sizes of an engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// The size of all files, in bytes.
    pub disk_bytes: u64,
    /// The bytes of `disk_bytes` that live records need, as far as the engine knows. Never above
    /// `disk_bytes`.
    pub live_bytes: u64,
    /// The memory used by caches and by unwritten tables, in bytes.
    pub memory_bytes: u64,
    /// Whether the engine lacks the disk space that it needs for its work. It then keeps new data
    /// in memory until it finds space, so the member should reject requests that take space.
    pub cramped: bool,
}
