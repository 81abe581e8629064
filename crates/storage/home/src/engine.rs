//! An engine that consists of contents: it has one writer, stops after a fault, and replaces its
//! content by creating the next one.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use backend::{Backend, Batch, Fault, Records, Stats, Table, View};
use bytes::Bytes;
use parking_lot::Mutex;
use scheduler::{Pacer, Priority, TimeSlicer};

use crate::copy::{Behind, Copied, Missed};
use crate::directories::ContentDir;
use crate::home::{Home, HomeKind};
use crate::tidier::{Fresh, Tidier};

/// The last batches for a copy are written while the writer waits. This is their greatest size in
/// bytes, which takes some milliseconds.
const LAST_BYTES: usize = 256 << 10;
/// How often a copy tries to get that close to the writer. If the writer is faster than the copy,
/// it then has to wait longer.
const ROUNDS_MAX: usize = 16;

/// All records of an engine, stored in a place of their own. Views keep the content alive, and with
/// it the place.
pub trait Content: Send + Sync + Sized + 'static {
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
        place: ContentDir,
        options: &Self::Options,
        records: &mut dyn Records,
    ) -> Result<Self, Fault>;

    /// Opens an existing content and verifies that no synced batch is missing.
    ///
    /// # Errors
    ///
    /// A fault.
    fn open(place: ContentDir, options: &Self::Options) -> Result<Self, crate::Fault>;

    /// The content's directory.
    fn place(&self) -> &ContentDir;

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
    fn check_room(&self) -> Result<(), crate::Fault> {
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

/// An engine in its own directory, based on a [`Content`].
///
/// # Invariants
///
/// - After a fault, nothing is written or synced. Reads still work.
/// - The home names the content in use, except during a replacement.
pub struct Engine<C: Content> {
    shared: Arc<Shared<C>>,
    tidier: Tidier,
}

pub(crate) struct Shared<C: Content> {
    options: C::Options,
    content: Mutex<Arc<C>>,
    /// Locked by every thread that writes, so that a replacement loses no batch. Dropped, and with
    /// it the directory's lock, when the engine and its background thread have ended.
    home: Mutex<Home>,
    /// The fault that stopped the engine, if there was one.
    broken: Mutex<Option<Fault>>,
    /// Locked while the next content is created, because there is only one name for it. Must be
    /// locked before `home`.
    making: Mutex<()>,
    /// The batches that a running copy still has to receive.
    missed: Missed,
    /// The number of `replace` calls that wait for `making`. While there are any, a running copy
    /// ends early.
    replacements: AtomicUsize,
    /// Whether the engine is being closed.
    is_closing: AtomicBool,
    /// Decides when copies rest. Without one, they never do.
    pacer: OnceLock<Arc<dyn Pacer>>,
    /// The number of `defragment` calls. They also wait for a copy that no caller has requested.
    defragments: AtomicUsize,
}

/// A source without records, for an empty content.
struct Nothing;

impl Records for Nothing {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(None)
    }
}

impl<C: Content> Engine<C> {
    /// Opens the engine in a directory. Creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// [`Fault::Foreign`] if the directory contains something else, in which case it is not
    /// changed; [`Fault::Locked`] if it is in use, even if only by a view; [`Fault::Corrupt`] if it
    /// is damaged or synced batches are missing; [`Fault::Full`]; [`Fault::Io`].
    pub fn open(directory: &Path, options: C::Options) -> Result<Self, Fault> {
        let mut home = Home::open(directory, C::KIND)?;
        let content = match home.content() {
            Some(place) => C::open(place, &options)?,
            None => {
                let content = C::create(home.make_next()?, &options, &mut Nothing)?;
                home.advance()?;
                content
            }
        };
        let shared = Arc::new(Shared {
            options,
            content: Mutex::new(Arc::new(content)),
            home: Mutex::new(home),
            broken: Mutex::new(None),
            making: Mutex::default(),
            missed: Missed::default(),
            replacements: AtomicUsize::new(0),
            is_closing: AtomicBool::new(false),
            pacer: OnceLock::new(),
            defragments: AtomicUsize::new(0),
        });
        let tidied = Arc::clone(&shared);
        let mut fresh = Fresh::UNKNOWN;
        let tidier = Tidier::new(Box::new(move || tidied.tidy(&mut fresh)))?;
        Ok(Self { shared, tidier })
    }
}

impl<C: Content> Drop for Engine<C> {
    fn drop(&mut self) {
        self.close_soon();
        self.tidier.end();
    }
}

impl<C: Content> Shared<C> {
    pub(crate) fn content(&self) -> Arc<C> {
        self.content.lock().clone()
    }

    fn check(&self) -> Result<(), Fault> {
        self.broken.lock().clone().map_or(Ok(()), Err)
    }

    /// Records a fault. Nothing is written afterwards, because the state of the files is unknown.
    fn break_with(&self, fault: crate::Fault) -> Fault {
        // The caller would take `Full` for a fault after which it can try again.
        let fault = Fault::from(fault.into_permanent());
        self.end_with(fault.clone());
        fault
    }

    /// Makes later writes and syncs return this fault, unless there was an earlier one.
    pub(crate) fn end_with(&self, fault: Fault) {
        self.broken.lock().get_or_insert(fault);
    }

    /// Whether a running copy must end before it is complete.
    pub(crate) fn is_given_up(&self) -> bool {
        self.is_closing.load(Ordering::Acquire) || self.replacements.load(Ordering::Acquire) > 0
    }

    /// Counts a record that was copied or measured, and rests if that ends the stretch.
    pub(crate) fn worked(&self, stretch: &mut TimeSlicer, bytes: usize) {
        let Some(pacer) = self.pacer.get() else { return };
        stretch.account(&**pacer, bytes, || {
            if self.missed.is_urgent() || self.is_given_up() {
                Priority::Urgent
            } else if self.defragments.load(Ordering::Relaxed) > 0 {
                Priority::Awaited
            } else {
                Priority::Background
            }
        });
    }

    /// Replaces the content with a copy of its current records, which needs no space for deleted
    /// and superseded ones. Writes continue and wait only briefly at the end. Returns `false` if
    /// the copy was cancelled.
    pub(crate) fn copy(&self, behind: Behind) -> Result<bool, Fault> {
        let _making = self.making.lock();
        self.check()?;
        let (place, view) = {
            // Writers wait for this lock, so each batch is either in the view or kept for the copy.
            let home = self.home.lock();
            let place = home.make_next()?;
            // From here on, the place is removed if the copy does not become the content.
            place.retire();
            self.missed.begin(behind);
            (place, self.content().view())
        };
        let copied = self.copy_into(place, view);
        // This is necessary after a failure, too, because the writer may wait for the copy.
        self.missed.end();
        copied
    }

    fn copy_into(&self, place: ContentDir, view: Arc<dyn View>) -> Result<bool, Fault> {
        let is_given_up = || self.is_given_up() || !self.missed.is_under_way();
        let mut stretch = TimeSlicer::default();
        let worked = &mut |bytes: usize| self.worked(&mut stretch, bytes);
        let created = C::create(place, &self.options, &mut Copied::of(view, &is_given_up, worked));
        let next = match created {
            // The copy was cancelled, and only its source reports an error. If `replace` cancelled
            // it, the new content has no deleted records either.
            Err(_) if is_given_up() => return Ok(false),
            created => created?,
        };
        for _ in 0..ROUNDS_MAX {
            let Some((batches, bytes)) = self.missed.take() else { return Ok(false) };
            batches.into_iter().try_for_each(|batch| next.write(batch))?;
            next.sync()?;
            if bytes <= LAST_BYTES || self.is_given_up() {
                break;
            }
        }
        let mut home = self.home.lock();
        // The writer waits for the lock, so these batches are the last ones.
        let Some(batches) = self.missed.end() else { return Ok(false) };
        batches.into_iter().try_for_each(|batch| next.write(batch))?;
        next.sync()?;
        self.advance(&mut home, next)?;
        Ok(true)
    }

    /// Makes the next content the current one. It must be complete and durable.
    fn advance(&self, home: &mut Home, next: C) -> Result<(), Fault> {
        // The place must be kept before the marker can name it. If a crash prevents that, the next
        // opening removes it.
        next.place().keep();
        home.advance().map_err(|fault| self.break_with(fault))?;
        let former = std::mem::replace(&mut *self.content.lock(), Arc::new(next));
        former.place().retire();
        Ok(())
    }
}

impl<C: Content> Backend for Engine<C> {
    fn view(&self) -> Arc<dyn View> {
        self.shared.content().view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let shared = &self.shared;
        shared.check()?;
        if batch.is_empty() {
            return Ok(());
        }
        // The writer waits before it takes the lock, because the copy needs the lock to end.
        shared.missed.wait_for_copy();
        let _writer = shared.home.lock();
        let missed = shared.missed.is_under_way().then(|| batch.clone());
        shared.content().write(batch).map_err(|fault| shared.break_with(fault))?;
        if let Some(batch) = missed {
            shared.missed.push(batch);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Fault> {
        self.shared.check()?;
        let content = self.shared.content();
        // This fault does not stop the engine, because the sync has not begun. The caller may try
        // again.
        content.check_room()?;
        content.sync().map_err(|fault| self.shared.break_with(fault))
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let shared = &self.shared;
        shared.check()?;
        // This ends a running copy, which would otherwise hold the lock until it is complete.
        shared.replacements.fetch_add(1, Ordering::AcqRel);
        let making = shared.making.lock();
        shared.replacements.fetch_sub(1, Ordering::AcqRel);
        let mut home = shared.home.lock();
        let place = home.make_next()?;
        // From here on, the place is removed if this function fails.
        place.retire();
        let next = C::create(place, &shared.options, records)?;
        shared.advance(&mut home, next)?;
        drop(making);
        Ok(())
    }

    fn defragment(&self) -> Result<(), Fault> {
        self.shared.defragments.fetch_add(1, Ordering::Relaxed);
        let copied = self.shared.copy(Behind::WriterWaits).inspect_err(|fault| {
            if !matches!(fault, Fault::Full { .. }) {
                self.shared.end_with(fault.clone());
            }
        });
        self.shared.defragments.fetch_sub(1, Ordering::Relaxed);
        copied.map(|_| ())
    }

    fn close_soon(&self) {
        self.shared.is_closing.store(true, Ordering::Release);
    }

    fn merge_soon(&self) {
        self.tidier.ask();
    }

    fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        crate::freeing::pace_freeing(&pacer);
        self.shared.pacer.get_or_init(|| pacer);
    }

    fn stats(&self) -> Stats {
        self.shared.content().stats()
    }
}

#[cfg(test)]
mod tests;
