//! An engine that consists of contents: it has one writer, stops after a fault, and replaces its
//! content by creating the next one.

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
use crate::home::{Home, HomeKind};

/// The last batches for a copy are written while the writer waits. This is their greatest size in
/// bytes, which takes some milliseconds.
const FINAL_BACKLOG_BYTES: usize = 256 << 10;
/// How often a copy tries to get that close to the writer. If the writer is faster than the copy,
/// it then has to wait longer.
const CATCH_UP_ROUNDS_MAX: usize = 16;

/// All records of an engine, stored in a place of their own. Views keep the content alive, and with
/// it the place.
pub trait ContentStore: Send + Sync + Sized + 'static {
    /// The options of a content.
    type Options: Send + Sync;

    /// The owner of the directory, and the names in it.
    const KIND: HomeKind;

    /// Creates a content with the given records, which must be in ascending order. It is durable,
    /// except for the names of its files.
    ///
    /// # Errors
    ///
    /// A fault of the source or of the disk.
    fn create(
        dir: ContentDir,
        options: &Self::Options,
        records: &mut dyn Records,
    ) -> Result<Self, Fault>;

    /// Opens an existing content and verifies that no synced batch is missing.
    ///
    /// # Errors
    ///
    /// A fault.
    fn open(dir: ContentDir, options: &Self::Options) -> Result<Self, crate::Fault>;

    /// The content's directory.
    fn dir(&self) -> &ContentDir;

    /// Returns a view of everything written so far.
    fn view(self: &Arc<Self>) -> Arc<dyn View>;

    /// Makes a non-empty batch visible. It becomes durable with the next sync. Must not be called
    /// concurrently.
    ///
    /// # Errors
    ///
    /// A fault. Nothing is written afterwards.
    fn write(&self, batch: Batch) -> Result<(), crate::Fault>;

    /// Checks whether the disk has enough room for a sync.
    ///
    /// # Errors
    ///
    /// [`Fault::Full`](crate::Fault::Full) if the room may not suffice.
    fn check_free_space(&self) -> Result<(), crate::Fault> {
        Ok(())
    }

    /// Makes everything durable that was written before. Runs concurrently with writes.
    ///
    /// # Errors
    ///
    /// A fault. Nothing is written afterwards.
    fn sync(&self) -> Result<(), crate::Fault>;

    /// Returns the sizes of the content.
    fn stats(&self) -> Stats;
}

/// An engine in its own directory, based on a [`ContentStore`].
///
/// # Invariants
///
/// - After a fault, nothing is written or synced. Reads still work.
/// - The home names the content in use, except during a replacement.
pub struct Engine<C: ContentStore> {
    shared: Arc<EngineState<C>>,
    defragmenter: BackgroundDefragmenter,
}

pub(crate) struct EngineState<C: ContentStore> {
    options: C::Options,
    content: Mutex<Arc<C>>,
    /// Locked by every thread that writes, so that a replacement loses no batch. Dropped, and with
    /// it the directory's lock, when the engine and its background thread have ended.
    home: Mutex<Home>,
    /// The fault that stopped the engine, if there was one.
    fault: Mutex<Option<Fault>>,
    /// Locked while the next content is created, because there is only one name for it. Must be
    /// locked before `home`.
    rewrite_lock: Mutex<()>,
    /// The batches that a running copy still has to receive.
    backlog: WriteBacklog,
    /// The number of `replace` calls that wait for `making`. While there are any, a running copy
    /// ends early.
    waiting_replacements: AtomicUsize,
    /// Whether the engine is being closed.
    is_closing: AtomicBool,
    /// Decides when copies rest. Without one, they never do.
    pacer: OnceLock<Arc<dyn Pacer>>,
    /// The number of `defragment` calls. They also wait for a copy that no caller has requested.
    running_defragments: AtomicUsize,
}

/// A source without records, for an empty content.
struct NoRecordsSource;

impl Records for NoRecordsSource {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(None)
    }
}

impl<C: ContentStore> Engine<C> {
    /// Opens the engine in a directory. Creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// [`Fault::Foreign`] if the directory contains something else, in which case it is not
    /// changed; [`Fault::Locked`] if it is in use, even if only by a view; [`Fault::Corrupt`] if it
    /// is damaged or synced batches are missing; [`Fault::Full`]; [`Fault::Io`].
    pub fn open(directory: &Path, options: C::Options) -> Result<Self, Fault> {
        let mut home = Home::open(directory, C::KIND)?;
        let content = match home.current() {
            Some(dir) => C::open(dir, &options)?,
            None => {
                let content = C::create(home.create_next()?, &options, &mut NoRecordsSource)?;
                home.advance()?;
                content
            }
        };
        let shared = Arc::new(EngineState {
            options,
            content: Mutex::new(Arc::new(content)),
            home: Mutex::new(home),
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
        // The caller would take `Full` for a fault after which it can try again.
        let fault = Fault::from(fault.into_permanent());
        self.set_fault(fault.clone());
        fault
    }

    /// Makes later writes and syncs return this fault, unless there was an earlier one.
    pub(crate) fn set_fault(&self, fault: Fault) {
        self.fault.lock().get_or_insert(fault);
    }

    /// Whether a running copy must end before it is complete.
    pub(crate) fn is_copy_cancelled(&self) -> bool {
        self.is_closing.load(Ordering::Acquire)
            || self.waiting_replacements.load(Ordering::Acquire) > 0
    }

    /// Counts a record that was copied or measured, and rests if that ends the stretch.
    pub(crate) fn throttle(&self, slice: &mut TimeSlicer, bytes: usize) {
        let Some(pacer) = self.pacer.get() else { return };
        slice.account(&**pacer, bytes, || {
            if self.backlog.is_urgent() || self.is_copy_cancelled() {
                Priority::Urgent
            } else if self.running_defragments.load(Ordering::Relaxed) > 0 {
                Priority::Awaited
            } else {
                Priority::Background
            }
        });
    }

    /// Replaces the content with a copy of its current records, which needs no space for deleted
    /// and superseded ones. Writes continue and wait only briefly at the end. Returns `false` if
    /// the copy was cancelled.
    pub(crate) fn rewrite(&self, on_overflow: OverflowPolicy) -> Result<bool, Fault> {
        let _rewrite_lock = self.rewrite_lock.lock();
        self.check_not_failed()?;
        let (dir, view) = {
            // Writers wait for this lock, so each batch is either in the view or kept for the copy.
            let home = self.home.lock();
            let dir = home.create_next()?;
            // From here on, the place is removed if the copy does not become the content.
            dir.retire();
            self.backlog.start(on_overflow);
            (dir, self.content().view())
        };
        let copied = self.copy_into(dir, view);
        // This is necessary after a failure, too, because the writer may wait for the copy.
        self.backlog.finish();
        copied
    }

    fn copy_into(&self, dir: ContentDir, view: Arc<dyn View>) -> Result<bool, Fault> {
        let is_cancelled = || self.is_copy_cancelled() || !self.backlog.is_copy_running();
        let mut slice = TimeSlicer::default();
        let on_record = &mut |bytes: usize| self.throttle(&mut slice, bytes);
        let created =
            C::create(dir, &self.options, &mut ViewRecords::new(view, &is_cancelled, on_record));
        let next = match created {
            // The copy was cancelled, and only its source reports an error. If `replace` cancelled
            // it, the new content has no deleted records either.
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
        let mut home = self.home.lock();
        // The writer waits for the lock, so these batches are the last ones.
        let Some(batches) = self.backlog.finish() else { return Ok(false) };
        batches.into_iter().try_for_each(|batch| next.write(batch))?;
        next.sync()?;
        self.switch_to(&mut home, next)?;
        Ok(true)
    }

    /// Makes the next content the current one. It must be complete and durable.
    fn switch_to(&self, home: &mut Home, next: C) -> Result<(), Fault> {
        // The place must be kept before the marker can name it. If a crash prevents that, the next
        // opening removes it.
        next.dir().keep();
        home.advance().map_err(|fault| self.fail_permanently(fault))?;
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
        // The writer waits before it takes the lock, because the copy needs the lock to end.
        shared.backlog.wait_for_copy();
        let _writer = shared.home.lock();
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
        // This fault does not stop the engine, because the sync has not begun. The caller may try
        // again.
        content.check_free_space()?;
        content.sync().map_err(|fault| self.shared.fail_permanently(fault))
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let shared = &self.shared;
        shared.check_not_failed()?;
        // This ends a running copy, which would otherwise hold the lock until it is complete.
        shared.waiting_replacements.fetch_add(1, Ordering::AcqRel);
        let guard = shared.rewrite_lock.lock();
        shared.waiting_replacements.fetch_sub(1, Ordering::AcqRel);
        let mut home = shared.home.lock();
        let dir = home.create_next()?;
        // From here on, the place is removed if this function fails.
        dir.retire();
        let next = C::create(dir, &shared.options, records)?;
        shared.switch_to(&mut home, next)?;
        drop(guard);
        Ok(())
    }

    fn defragment(&self) -> Result<(), Fault> {
        self.shared.running_defragments.fetch_add(1, Ordering::Relaxed);
        let copied = self.shared.rewrite(OverflowPolicy::BlockWriter).inspect_err(|fault| {
            if !matches!(fault, Fault::Full { .. }) {
                self.shared.set_fault(fault.clone());
            }
        });
        self.shared.running_defragments.fetch_sub(1, Ordering::Relaxed);
        copied.map(|_| ())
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
