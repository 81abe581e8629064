//! A generic storage engine, built on a database that implements [`ContentStore`].
//!
//! The engine has a single writer, and rejects all writes after a fault. To replace or defragment
//! its data, it creates a new database in the next content directory of its [`StorageDir`], and
//! switches to it atomically by updating the marker file.
//!
//! A defragmentation copies the live records while writes continue (`copy.rs`).

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use backend::{Backend, Batch, Fault, Records, Stats, Table, View};
use bytes::Bytes;
use parking_lot::Mutex;
use scheduler::{Pacer, Priority, TimeSlicer};

use crate::copy::{OverflowPolicy, ViewRecords, WriteBacklog};
use crate::defragmenter::{BackgroundDefragmenter, SizeBaseline};
use crate::directories::ContentDir;
use crate::storage_dir::{StorageDir, StorageDirKind};

/// Once the backlog has shrunk to this size, a copy blocks the writer and applies the rest. Writing
/// this much takes a few milliseconds.
const FINAL_BACKLOG_BYTES: usize = 256 << 10;
/// The maximum number of attempts to shrink the backlog to [`FINAL_BACKLOG_BYTES`]. If the writer
/// outpaces the copy in all of them, the copy blocks it anyway, for a longer time.
const CATCH_UP_ROUNDS_MAX: usize = 16;

/// A database that stores all records of an engine, in its own content directory. The database and
/// its directory exist for as long as any [`View`] reads from them.
pub trait ContentStore: Send + Sync + Sized + 'static {
    /// The options for creating and opening the database.
    type Options: Send + Sync;

    /// Identifies the component that owns the storage directory, and the file names in that
    /// directory.
    const KIND: StorageDirKind;

    /// Creates a database from `records`, which must be in ascending order. Its files are synced,
    /// but their directory entries need not be.
    ///
    /// # Errors
    ///
    /// Fails if reading `records` or writing to the disk fails.
    fn create(
        dir: ContentDir,
        options: &Self::Options,
        records: &mut dyn Records,
    ) -> Result<Self, Fault>;

    /// Opens an existing database, and verifies that no synced batch is missing.
    ///
    /// # Errors
    ///
    /// Fails if the database is damaged or in use, or on an I/O error.
    fn open(dir: ContentDir, options: &Self::Options) -> Result<Self, crate::Fault>;

    /// Returns the database's directory.
    fn dir(&self) -> &ContentDir;

    /// Returns a view of everything written so far.
    fn view(self: &Arc<Self>) -> Arc<dyn View>;

    /// Makes a non-empty batch visible. It becomes durable with the next sync. Must not be called
    /// concurrently.
    ///
    /// # Errors
    ///
    /// Fails on a disk or data fault. The engine writes nothing afterwards.
    fn write(&self, batch: Batch) -> Result<(), crate::Fault>;

    /// Checks that the disk has enough free space for a sync.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Full`](crate::Fault::Full) if the space may not be enough.
    fn check_free_space(&self) -> Result<(), crate::Fault> {
        Ok(())
    }

    /// Makes all earlier writes durable. May run concurrently with writes.
    ///
    /// # Errors
    ///
    /// Fails on a disk or data fault. The engine writes nothing afterwards.
    fn sync(&self) -> Result<(), crate::Fault>;

    /// Returns the database's size statistics.
    fn stats(&self) -> Stats;
}

/// A storage engine with its own storage directory, built on a [`ContentStore`].
///
/// # Invariants
///
/// - After a fault, nothing is written or synced. Reads still work.
/// - The marker file points to the content directory in use, except during a replacement.
pub struct Engine<C: ContentStore> {
    shared: Arc<EngineState<C>>,
    defragmenter: BackgroundDefragmenter,
}

/// The state that an [`Engine`] shares with its background defragmentation thread.
pub(crate) struct EngineState<C: ContentStore> {
    options: C::Options,
    content: Mutex<Arc<C>>,
    /// This mutex also serves as the writer lock, so that no batch is lost while the database is
    /// switched. The directory stays locked until the engine is dropped and its background thread
    /// has exited.
    storage_dir: Mutex<StorageDir>,
    /// The fault that stopped the engine, if any.
    fault: Mutex<Option<Fault>>,
    /// Held while the next database is created, because two concurrent rewrites would use the same
    /// directory name. Must be locked before `storage_dir`.
    rewrite_lock: Mutex<()>,
    /// The batches that a running copy has yet to apply.
    backlog: WriteBacklog,
    /// The number of `replace` calls that wait for `rewrite_lock`. Any such call cancels a running
    /// copy.
    waiting_replacements: AtomicUsize,
    /// Whether the engine is being closed.
    is_closing: AtomicBool,
    /// Throttles copies in favor of client requests. Without a pacer, they run at full speed.
    pacer: OnceLock<Arc<dyn Pacer>>,
    /// The number of `defragment` calls in progress. While it is not zero, a background copy gets a
    /// higher priority, because these calls may be waiting for it.
    running_defragments: AtomicUsize,
}

/// An empty record source, for creating an empty database.
struct EmptyRecordSource;

impl Records for EmptyRecordSource {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(None)
    }
}

impl<C: ContentStore> Engine<C> {
    /// Opens the engine in a directory. Creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// - [`Fault::Foreign`] if the directory does not belong to this engine. It is left unchanged.
    /// - [`Fault::Locked`] if the directory is in use, even if only by a view.
    /// - [`Fault::Corrupt`] if the data is damaged, or synced batches are missing.
    /// - [`Fault::Full`] or [`Fault::Io`] on a disk error.
    pub fn open(directory: &Path, options: C::Options) -> Result<Self, Fault> {
        let mut storage_dir = StorageDir::open(directory, C::KIND)?;
        let content = match storage_dir.current() {
            Some(dir) => C::open(dir, &options)?,
            None => {
                let content =
                    C::create(storage_dir.create_next()?, &options, &mut EmptyRecordSource)?;
                storage_dir.advance()?;
                content
            }
        };
        let shared = Arc::new(EngineState {
            options,
            content: Mutex::new(Arc::new(content)),
            storage_dir: Mutex::new(storage_dir),
            fault: Mutex::new(None),
            rewrite_lock: Mutex::default(),
            backlog: WriteBacklog::default(),
            waiting_replacements: AtomicUsize::new(0),
            is_closing: AtomicBool::new(false),
            pacer: OnceLock::new(),
            running_defragments: AtomicUsize::new(0),
        });
        let thread_state = Arc::clone(&shared);
        let mut baseline = SizeBaseline::UNKNOWN;
        let defragmenter = BackgroundDefragmenter::new(Box::new(move || {
            thread_state.defragment_if_needed(&mut baseline)
        }))?;
        Ok(Self { shared, defragmenter })
    }
}

impl<C: ContentStore> Drop for Engine<C> {
    fn drop(&mut self) {
        self.close_soon();
        self.defragmenter.stop();
    }
}

impl<C: ContentStore> EngineState<C> {
    pub(crate) fn content(&self) -> Arc<C> {
        self.content.lock().clone()
    }

    fn check_not_failed(&self) -> Result<(), Fault> {
        self.fault.lock().clone().map_or(Ok(()), Err)
    }

    /// Records a fault. Nothing is written afterwards, because the state of the files is unknown.
    fn fail_permanently(&self, fault: crate::Fault) -> Fault {
        // Callers treat `Full` as retryable, which this fault is not.
        let fault = Fault::from(fault.into_permanent());
        self.set_fault(fault.clone());
        fault
    }

    /// Makes later writes and syncs return this fault, unless an earlier fault is already recorded.
    pub(crate) fn set_fault(&self, fault: Fault) {
        self.fault.lock().get_or_insert(fault);
    }

    /// Returns whether a running copy must stop early, because of a shutdown or a replacement.
    pub(crate) fn is_copy_cancelled(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
            || self.waiting_replacements.load(Ordering::Acquire) > 0
    }

    /// Accounts for one copied or measured record, and pauses if that uses up the time slice.
    pub(crate) fn throttle(&self, slicer: &mut TimeSlicer, bytes: usize) {
        let Some(pacer) = self.pacer.get() else { return };
        slicer.account(&**pacer, bytes, || {
            if self.backlog.is_urgent() || self.is_copy_cancelled() {
                Priority::Urgent
            } else if self.running_defragments.load(Ordering::Relaxed) > 0 {
                Priority::Awaited
            } else {
                Priority::Background
            }
        });
    }

    /// Replaces the database with a copy of its live records, which reclaims the space of deleted
    /// and overwritten ones. Writes continue, and are blocked only briefly at the end. Returns
    /// `false` if the copy was cancelled.
    pub(crate) fn rewrite(&self, on_overflow: OverflowPolicy) -> Result<bool, Fault> {
        let _rewrite_lock = self.rewrite_lock.lock();
        self.check_not_failed()?;
        let (dir, view) = {
            // Writers need this lock, so every batch ends up either in the view or in the backlog.
            let storage_dir = self.storage_dir.lock();
            let dir = storage_dir.create_next()?;
            // From here on, the directory is deleted unless the copy succeeds.
            dir.retire();
            self.backlog.start(on_overflow);
            (dir, self.content().view())
        };
        let result = self.copy_into(dir, view);
        // Do this after a failure too, because the writer may be blocked on the backlog.
        self.backlog.finish();
        result
    }

    /// Builds a new database in `dir` from `view` and the backlog, and switches to it. Returns
    /// `false` if the copy was cancelled.
    fn copy_into(&self, dir: ContentDir, view: Arc<dyn View>) -> Result<bool, Fault> {
        let is_cancelled = || self.is_copy_cancelled() || !self.backlog.is_copy_running();
        let mut slicer = TimeSlicer::default();
        let on_record = &mut |bytes: usize| self.throttle(&mut slicer, bytes);
        let created =
            C::create(dir, &self.options, &mut ViewRecords::new(view, &is_cancelled, on_record));
        let next = match created {
            // The error only reports the cancellation. If `replace` caused it, the replacement
            // reclaims the space anyway.
            Err(_) if is_cancelled() => return Ok(false),
            created => created?,
        };
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            let Some((batches, bytes)) = self.backlog.take() else { return Ok(false) };
            batches.into_iter().try_for_each(|batch| next.write(batch))?;
            next.sync()?;
            if bytes <= FINAL_BACKLOG_BYTES || self.is_copy_cancelled() {
                break;
            }
        }
        let mut storage_dir = self.storage_dir.lock();
        // The writer is blocked on the lock, so these are the last batches.
        let Some(batches) = self.backlog.finish() else { return Ok(false) };
        batches.into_iter().try_for_each(|batch| next.write(batch))?;
        next.sync()?;
        self.switch_to(&mut storage_dir, next)?;
        Ok(true)
    }

    /// Makes `next` the current database. It must be complete and durable.
    fn switch_to(&self, storage_dir: &mut StorageDir, next: C) -> Result<(), Fault> {
        // Cancel the deletion before the marker points to the directory. If the process crashes
        // before the marker is updated, the next open removes the directory.
        next.dir().unretire();
        storage_dir.advance().map_err(|fault| self.fail_permanently(fault))?;
        let previous = std::mem::replace(&mut *self.content.lock(), Arc::new(next));
        previous.dir().retire();
        Ok(())
    }
}

impl<C: ContentStore> Backend for Engine<C> {
    fn view(&self) -> Arc<dyn View> {
        self.shared.content().view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let shared = &self.shared;
        shared.check_not_failed()?;
        if batch.is_empty() {
            return Ok(());
        }
        // Wait before taking the lock, because the copy needs the lock to finish.
        shared.backlog.wait_for_copy();
        let _writer = shared.storage_dir.lock();
        // The previous holder of the lock may have failed while this write was waiting.
        shared.check_not_failed()?;
        let buffered = shared.backlog.is_copy_running().then(|| batch.clone());
        shared.content().write(batch).map_err(|fault| shared.fail_permanently(fault))?;
        if let Some(batch) = buffered {
            shared.backlog.push(batch);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        let content = self.shared.content();
        // A lack of space does not stop the engine, because the sync has not started yet. The
        // caller may retry.
        content.check_free_space()?;
        content.sync().map_err(|fault| self.shared.fail_permanently(fault))
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let shared = &self.shared;
        shared.check_not_failed()?;
        // This cancels a running copy, which would otherwise hold the lock until it completes.
        shared.waiting_replacements.fetch_add(1, Ordering::AcqRel);
        let guard = shared.rewrite_lock.lock();
        shared.waiting_replacements.fetch_sub(1, Ordering::AcqRel);
        let mut storage_dir = shared.storage_dir.lock();
        let dir = storage_dir.create_next()?;
        // From here on, the directory is deleted if this function fails.
        dir.retire();
        let next = C::create(dir, &shared.options, records)?;
        shared.switch_to(&mut storage_dir, next)?;
        drop(guard);
        Ok(())
    }

    fn defragment(&self) -> Result<(), Fault> {
        self.shared.running_defragments.fetch_add(1, Ordering::Relaxed);
        let result = self.shared.rewrite(OverflowPolicy::BlockWriter).inspect_err(|fault| {
            if !matches!(fault, Fault::Full { .. }) {
                self.shared.set_fault(fault.clone());
            }
        });
        self.shared.running_defragments.fetch_sub(1, Ordering::Relaxed);
        result.map(|_| ())
    }

    fn close_soon(&self) {
        self.shared.is_closing.store(true, Ordering::Release);
    }

    fn merge_soon(&self) {
        self.defragmenter.request_run();
    }

    fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        crate::freeing::register_freeing_pacer(&pacer);
        self.shared.pacer.get_or_init(|| pacer);
    }

    fn stats(&self) -> Stats {
        self.shared.content().stats()
    }
}

#[cfg(test)]
mod tests;
