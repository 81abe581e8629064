//! The engine: the current tree, and the threads that write and merge its files.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use backend::{Backend, Batch, Fault, ImageWriter, Records, Stats, Table, View};
use bytes::Bytes;
use home::{Home, HomeKind, lower_priority};
use lsm_tree::Cache;
use parking_lot::{Condvar, Mutex};
use scheduler::{Pacer, Priority};

use crate::fault;
use crate::file::Folder;
use crate::image;
use crate::incoming::IncomingImage;
use crate::merging::{MergeSpace, Merging, Stop};
use crate::pace::Throttle;
use crate::plan::WasteLimit;
use crate::runs::Size;
use crate::tree::{Merged, Tree};

/// The names in the engine's directory.
const KIND: HomeKind =
    HomeKind { owner: "backend-lsm", format: 1, marker: "engine", content: "tree" };
/// From this many memtables' worth of unwritten changes on, writes are delayed.
const BACKLOG_SLOW: u64 = 2;
/// From this many memtables' worth of unwritten changes on, writes wait for the flusher. This
/// bounds memory; the flusher may hold as much again.
const BACKLOG_MAX: u64 = 4;
/// Up to this many runs, flushes and merges may take their time. This is one and a half
/// times the number that triggers a merge.
const BACKGROUND_RUNS_MAX: u64 = 12;
/// From this many runs on, writes are delayed, because a read may have to search a file
/// of each run.
const RUNS_SLOW: u64 = 20;
/// From this many runs on, writes wait for the compactor. The tree's list of files has
/// room for 255.
const RUNS_BLOCKING: u64 = 64;
/// The delay for each byte of a batch, for each step that the threads are behind. One step limits
/// writes to 100 MB/s, which a single member hardly reaches. Ten steps limit them to 10 MB/s.
const DELAY_OF_BYTE: Duration = Duration::from_nanos(10);
/// Shorter delays are accumulated until they are worth a sleep.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// The longest delay of one batch, so that writes slow down but do not stop.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// Files have the size of a memtable, but at least this size, because each one costs syncs.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// How often a thread that lacks disk space checks for it again.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often a waiting compactor checks whether views have released files and memtables.
const FREE_EVERY: Duration = Duration::from_millis(250);
/// The index of the flusher in lists of threads.
const FLUSHER: usize = 0;
/// The index of the thread that merges files.
const COMPACTOR: usize = 1;
/// The niceness of the flusher. It lets threads run first that requests wait for, if there is more
/// work than processors. The flusher has a lower niceness than the compactor, because it frees
/// memory. Neither value is so high that a thread starves, because it may hold a lock of the
/// allocator that all threads need.
const FLUSH_NICE: i32 = 4;
/// The niceness of the compactor, see [`FLUSH_NICE`].
const COMPACT_NICE: i32 = 8;

/// Limits for the engine's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the cache for blocks of files, in bytes.
    pub cache_bytes: u64,
    /// The size of the changes that are gathered before they are written to a file, in bytes. Under
    /// load, about two memtables are in memory, and up to eight if the disk cannot keep up.
    pub memtable_bytes: u64,
}

impl Options {
    /// The default options. The operating system caches files too, so this cache only has
    /// to save the decompression of frequently used blocks. After a crash, the content of the
    /// memtables is applied again from the log, so a large memtable makes starts slow.
    pub const USUAL: Self = Self { cache_bytes: 64 << 20, memtable_bytes: 16 << 20 };
}

/// An engine with its files in a directory.
pub struct LsmBackend {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    options: Options,
    cache: Arc<Cache>,
    /// Locked by the thread that writes a batch or replaces the content.
    home: Mutex<Home>,
    /// The tree with the current content.
    tree: Mutex<Arc<Tree>>,
    work: Mutex<Work>,
    /// Notified when a thread gets something to do.
    wanted: Condvar,
    /// Notified when a thread has finished something.
    done: Condvar,
    merging: Merging,
    /// Locked by the `defragment` call that currently merges.
    defragmenting: Mutex<()>,
}

struct Work {
    /// For each thread, whether it has something to do.
    wanted: [bool; 2],
    /// For each thread, whether its last attempt failed for lack of disk space. The writer does not
    /// wait for such a thread.
    no_room: [bool; 2],
    /// The remaining work for `merge_soon`.
    asked: Asked,
    /// Whether a call of `defragment` waits for a merge.
    is_awaited: bool,
    /// The accumulated delay that the writer still has to wait.
    delay: Duration,
    /// The fault that broke the engine, if there was one.
    broken: Option<Fault>,
}

/// The remaining work for a call of `merge_soon`.
#[derive(Clone, Copy, Debug, Default)]
struct Asked {
    /// Whether the memtable must be written to a file, because it may contain deletions.
    flush: bool,
    /// Whether files must be merged afterwards, even if they contain fewer deletions than usual.
    merge: bool,
}

impl LsmBackend {
    /// Opens the engine in a directory. Creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// [`Fault::Foreign`] if the directory contains something else, in which case it is not
    /// changed; [`Fault::Locked`] if it is in use; [`Fault::Corrupt`] if it is damaged;
    /// [`Fault::Io`].
    pub fn open(directory: &Path, options: Options) -> Result<Self, Fault> {
        assert!(options.memtable_bytes > 0, "`memtable_bytes` must not be zero");
        let room = Arc::new(MergeSpace::on_disk_of(directory.to_path_buf()));
        let (stop, throttle) = (Stop::default(), Throttle::default());
        let file_bytes = options.memtable_bytes.max(FILE_BYTES_MIN);
        let merging = Merging { stop, room, throttle, file_bytes };
        let mut home = Home::open(directory, KIND)?;
        let cache = Arc::new(Cache::with_capacity_bytes(options.cache_bytes));
        let tree = match home.current() {
            Some(place) => Tree::open(Folder::new(place, cache.clone()), merging.clone())?,
            None => {
                let folder = Folder::new(home.create_next()?, cache.clone());
                let tree = Tree::create(folder, merging.clone())?;
                home.advance()?;
                tree
            }
        };
        let shared = Arc::new(Shared {
            options,
            cache,
            home: Mutex::new(home),
            tree: Mutex::new(Arc::new(tree)),
            // The previous run may have left files to merge, so the compactor starts at once.
            work: Mutex::new(Work {
                wanted: [false, true],
                no_room: [false; 2],
                asked: Asked::default(),
                is_awaited: false,
                delay: Duration::ZERO,
                broken: None,
            }),
            wanted: Condvar::new(),
            done: Condvar::new(),
            merging,
            defragmenting: Mutex::default(),
        });
        // If the member then refuses a stale log, an older release must see the same data, too.
        if shared.tree().active_bytes() > 0 {
            match shared.flush() {
                Ok(()) | Err(Fault::Full { .. }) => {}
                Err(fault) => return Err(fault),
            }
        }
        let mut this = Self { shared, threads: Vec::new() };
        // If a thread cannot be started, dropping `this` ends the others.
        for place in [FLUSHER, COMPACTOR] {
            this.spawn(place)?;
        }
        Ok(this)
    }

    fn spawn(&mut self, place: usize) -> Result<(), Fault> {
        let shared = self.shared.clone();
        let name = if place == FLUSHER { "lsm-flush" } else { "lsm-compact" };
        let thread = std::thread::Builder::new().name(name.to_string());
        let body = move || {
            shared.serve(name, || {
                if place == FLUSHER {
                    lower_priority(FLUSH_NICE);
                    shared.flush_forever();
                } else {
                    lower_priority(COMPACT_NICE);
                    shared.compact_forever();
                }
            });
        };
        let thread = thread.spawn(body).map_err(|error| Fault::Io {
            doing: format!("starting the thread {name}"),
            error: error.to_string(),
        })?;
        self.threads.push(thread);
        Ok(())
    }
}

impl Drop for LsmBackend {
    /// Closes the engine without a sync. The raft log contains the unsynced batches.
    fn drop(&mut self) {
        self.shared.merging.stop.stop();
        // Once this lock was free, each thread either waits for the notification or has yet to
        // check `stop`.
        drop(self.shared.work.lock());
        self.shared.wanted.notify_all();
        for thread in self.threads.drain(..) {
            thread.join().expect("the thread catches its own panics");
        }
    }
}

impl Backend for LsmBackend {
    fn view(&self) -> Arc<dyn View> {
        self.shared.tree().view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.shared.check()?;
        if batch.is_empty() {
            return Ok(());
        }
        let _writer = self.shared.home.lock();
        let (tree, bytes) = (self.shared.tree(), batch.bytes() as u64);
        tree.write(batch).map_err(|fault| self.shared.break_with(fault))?;
        self.shared.throttle(&tree, bytes)
    }

    fn sync(&self) -> Result<(), Fault> {
        self.shared.check()?;
        self.shared.flush()
    }

    fn sync_incrementally(&self) -> Result<(), Fault> {
        self.shared.check()?;
        match self.shared.tree().append_to_redo() {
            Ok(true) => Ok(()),
            // A flush that lacks disk space is retried in the background.
            Ok(false) | Err(Fault::Full { .. }) => self.shared.flush(),
            Err(fault) => Err(self.shared.break_with(fault)),
        }
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        self.shared.check()?;
        let mut home = self.shared.home.lock();
        let (number, directory) = home.create_candidate()?;
        let folder = Folder::new(directory, self.shared.cache.clone());
        let next = Tree::create(folder, self.shared.merging.clone())?;
        // From here on, the tree's directory is removed if this function fails.
        next.retire();
        next.fill(records)?;
        self.shared.switch_to(&mut home, number, Arc::new(next))
    }

    fn image_format(&self) -> Option<&'static str> {
        Some(image::FORMAT)
    }

    fn write_image(&self, tables: &'static [Table]) -> Result<Box<dyn ImageWriter>, Fault> {
        let shared = Arc::clone(&self.shared);
        let (number, directory) = shared.home.lock().create_candidate()?;
        let folder = Folder::new(directory, shared.cache.clone());
        let image = IncomingImage::new(folder, shared.merging.clone(), tables)?;
        Ok(Box::new(StagedImage { image, number, shared }))
    }

    fn defragment(&self) -> Result<(), Fault> {
        self.shared.check()?;
        self.shared.defragment()
    }

    fn merge_soon(&self) {
        let mut work = self.shared.work.lock();
        work.asked.flush = true;
        work.wanted[FLUSHER] = true;
        drop(work);
        self.shared.wanted.notify_all();
    }

    fn close_soon(&self) {
        self.shared.merging.stop.stop();
    }

    fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        home::register_freeing_pacer(&pacer);
        self.shared.merging.throttle.set_pacer(pacer);
    }

    fn stats(&self) -> Stats {
        let tree = self.shared.tree();
        let state = tree.state();
        let live_bytes = state.runs.iter().map(|run| Size::of(run).bytes).sum();
        Stats {
            disk_bytes: tree.disk_bytes().max(live_bytes),
            live_bytes,
            memory_bytes: self.shared.cache.size() + state.memtable_bytes(),
            cramped: self.shared.work.lock().is_cramped(state.runs.len() as u64),
        }
    }
}

/// An image in the directory with this number.
struct StagedImage {
    image: IncomingImage,
    number: u64,
    shared: Arc<Shared>,
}

impl ImageWriter for StagedImage {
    fn write(&mut self, chunk: Bytes) -> Result<(), Fault> {
        self.image.write(chunk)
    }

    fn finish(&mut self) -> Result<(), Fault> {
        self.image.finish().map(drop)
    }

    fn install(mut self: Box<Self>) -> Result<(), Fault> {
        self.shared.check()?;
        let tree = self.image.finish()?;
        self.shared.switch_to(&mut self.shared.home.lock(), self.number, tree)
    }
}

impl Shared {
    /// Makes a durable tree the current one.
    fn switch_to(&self, home: &mut Home, number: u64, next: Arc<Tree>) -> Result<(), Fault> {
        // The directory must be kept before the marker can name it. If a crash prevents that, the
        // next opening removes the directory.
        next.keep();
        home.advance_to(number).map_err(|fault| self.break_with(fault.into()))?;
        let former = std::mem::replace(&mut *self.tree.lock(), next);
        former.retire();
        self.wake_compactor();
        Ok(())
    }

    fn tree(&self) -> Arc<Tree> {
        self.tree.lock().clone()
    }

    fn check(&self) -> Result<(), Fault> {
        self.work.lock().broken.clone().map_or(Ok(()), Err)
    }

    /// Records the first fault. Nothing is written afterwards, because the state of the files is
    /// unknown.
    fn break_with(&self, fault: Fault) -> Fault {
        let fault = match fault {
            // The caller of a write would take `Full` for a fault after which it can try again.
            Fault::Full { doing } => {
                Fault::Io { doing, error: "there is no room on the disk".to_string() }
            }
            fault => fault,
        };
        self.work.lock().broken.get_or_insert_with(|| fault.clone());
        self.done.notify_all();
        fault
    }

    /// Runs the body of a thread. If it panics, the engine is broken: calls that write return the
    /// fault, and no writer waits for the thread.
    fn serve(&self, thread: &str, run: impl FnOnce()) {
        if let Err(panic) = fault::catch_damage(run) {
            let doing = format!("running the thread {thread}");
            self.break_with(Fault::Io { doing, error: panic.to_string() });
        }
    }

    /// Requests a flush if enough is written, and delays the writer if the threads cannot keep up.
    fn throttle(&self, tree: &Tree, batch_bytes: u64) -> Result<(), Fault> {
        let (backlog, runs) = self.behind(tree);
        if backlog == 0 && runs < RUNS_SLOW {
            return Ok(());
        }
        let mut work = self.work.lock();
        if backlog > 0 && !work.wanted[FLUSHER] {
            work.wanted[FLUSHER] = true;
            self.wanted.notify_all();
        }
        let (backlog, runs) = work.awaited((backlog, runs));
        let late = |at: u64, slow: u64| (at + 1).saturating_sub(slow);
        let steps = late(backlog, BACKLOG_SLOW) + late(runs, RUNS_SLOW);
        let bytes = u32::try_from(batch_bytes * steps).unwrap_or(u32::MAX);
        work.delay = DELAY_MAX.min(work.delay + DELAY_OF_BYTE * bytes);
        if work.delay >= DELAY_MIN {
            let delay = std::mem::take(&mut work.delay);
            // The delay ends early if a thread finishes something, because the writer may go on
            // then.
            self.done.wait_for(&mut work, delay);
        }
        loop {
            if let Some(fault) = &work.broken {
                return Err(fault.clone());
            }
            let (backlog, runs) = work.awaited(self.behind(tree));
            if backlog < BACKLOG_MAX && runs < RUNS_BLOCKING {
                return Ok(());
            }
            self.done.wait(&mut work);
        }
    }

    /// The number of memtables' worth of unwritten changes, and the number of runs.
    fn behind(&self, tree: &Tree) -> (u64, u64) {
        let backlog = tree.active_bytes() / self.options.memtable_bytes;
        (backlog, tree.state().runs.len() as u64)
    }

    /// Writes all changes in memory to files.
    fn flush(&self) -> Result<(), Fault> {
        let tree = self.tree();
        let (_, runs) = self.behind(&tree);
        // A flush adds a run, and their number must not grow while merges lack disk space.
        let flushed = if runs >= RUNS_BLOCKING && self.work.lock().merges_lack_room() {
            Err(Fault::Full { doing: "merging files".to_string() })
        } else {
            tree.flush()
        };
        match flushed {
            Err(fault @ Fault::Full { .. }) => {
                self.found_room(FLUSHER, false);
                Err(fault)
            }
            Err(fault) => Err(self.break_with(fault)),
            Ok(()) => {
                self.found_room(FLUSHER, true);
                self.wake_compactor();
                Ok(())
            }
        }
    }

    /// Records whether a thread found enough disk space for its work.
    fn found_room(&self, place: usize, found: bool) {
        // A writer that has read the old state under this lock waits by now, so it gets the
        // notification.
        let mut work = self.work.lock();
        work.no_room[place] = !found;
        self.update_throttle(&work);
        if !found {
            // A caller of `sync` may have failed instead of the thread. The thread then tries again
            // until there is room.
            work.wanted[place] = true;
            self.wanted.notify_all();
        }
        drop(work);
        self.done.notify_all();
    }

    fn wake_compactor(&self) {
        self.work.lock().wanted[COMPACTOR] = true;
        self.wanted.notify_all();
        self.done.notify_all();
    }

    /// Waits until the thread has something to do. Returns `false` once the engine is closed or
    /// broken. A thread that lacked disk space checks again after a while. The compactor also frees
    /// the files and memtables that views have released.
    fn awaits(&self, place: usize) -> bool {
        let mut work = self.work.lock();
        let look_at = work.no_room[place].then(|| Instant::now() + LOOK_EVERY);
        let mut are_held = place == COMPACTOR;
        loop {
            if self.merging.stop.is_stopped() || work.broken.is_some() {
                return false;
            }
            let now = Instant::now();
            // A thread that lacked disk space ignores requests for a while, because it would fail
            // again.
            if look_at.map_or(work.wanted[place], |at| at <= now) {
                work.wanted[place] = false;
                return true;
            }
            let free_at = are_held.then_some(now + FREE_EVERY);
            match look_at.into_iter().chain(free_at).min() {
                Some(at) => _ = self.wanted.wait_until(&mut work, at),
                None => self.wanted.wait(&mut work),
            }
            if are_held {
                drop(work);
                // The lock is released meanwhile, because freeing takes long and writers need the
                // lock.
                are_held = self.tree().free_former();
                work = self.work.lock();
            }
        }
    }

    /// Merges all deleted and superseded records away.
    fn defragment(&self) -> Result<(), Fault> {
        // Merges concern only files, so deletions in memory must be written first.
        self.flush()?;
        // Only one call merges at a time. A call that waited here finds nothing to merge if no
        // batch was written since.
        let _one = self.defragmenting.lock();
        self.set_awaited(true);
        let merged = self.tree().defragment();
        self.set_awaited(false);
        match merged {
            Ok(Merged::Nothing | Merged::Some) => {
                self.tree().settle();
                // The compactor frees the remaining old files once no view reads them.
                self.wake_compactor();
                Ok(())
            }
            Ok(Merged::NoRoom) => Err(Fault::Full {
                doing: "merging files to return the space of deleted records".to_string(),
            }),
            Err(fault) => Err(self.break_with(fault)),
        }
    }

    /// Records whether a call of `defragment` waits for a merge.
    fn set_awaited(&self, is_awaited: bool) {
        let mut work = self.work.lock();
        work.is_awaited = is_awaited;
        self.update_throttle(&work);
    }

    fn update_throttle(&self, work: &Work) {
        let runs = self.tree().state().runs.len() as u64;
        self.merging.throttle.set_priority(work.priority(runs));
    }

    fn flush_forever(&self) {
        while self.awaits(FLUSHER) {
            let asked = std::mem::take(&mut self.work.lock().asked.flush);
            // Since the writer's request, another flush may have replaced the full memtable.
            let (backlog, _) = self.behind(&self.tree());
            if asked || backlog > 0 || self.work.lock().no_room[FLUSHER] {
                // The next write returns the fault, if there is one.
                drop(self.flush());
            }
            if asked {
                self.work.lock().asked.merge = true;
                self.wake_compactor();
            }
        }
    }

    fn compact_forever(&self) {
        while self.awaits(COMPACTOR) {
            let is_asked = std::mem::take(&mut self.work.lock().asked.merge);
            let waste_limit = if is_asked { WasteLimit::Reduced } else { WasteLimit::Normal };
            loop {
                match self.tree().merge(waste_limit) {
                    Ok(Merged::Some) => self.found_room(COMPACTOR, true),
                    Ok(Merged::Nothing) => {
                        self.found_room(COMPACTOR, true);
                        break;
                    }
                    Ok(Merged::NoRoom) => {
                        // The next attempt must know that `merge_soon` has asked for it.
                        self.work.lock().asked.merge |= waste_limit != WasteLimit::Normal;
                        self.found_room(COMPACTOR, false);
                        break;
                    }
                    // Closing the engine ends a running merge with an error.
                    Err(_) if self.merging.stop.is_stopped() => return,
                    Err(fault) => {
                        self.break_with(fault);
                        return;
                    }
                }
            }
        }
    }
}

impl Work {
    fn merges_lack_room(&self) -> bool {
        self.no_room[COMPACTOR]
    }

    /// Whether the lack of disk space concerns writers.
    fn is_cramped(&self, runs: u64) -> bool {
        self.no_room[FLUSHER] || self.merges_lack_room() && runs >= RUNS_SLOW
    }

    /// Flushes and merges may take their time if there is little to merge, no call waits for a
    /// merge, and no thread lacks the disk space that merges free.
    fn priority(&self, runs: u64) -> Priority {
        if runs > BACKGROUND_RUNS_MAX || self.no_room.contains(&true) {
            Priority::Urgent
        } else if self.is_awaited {
            Priority::Awaited
        } else {
            Priority::Background
        }
    }

    /// The backlog and the number of runs that the writer may have to wait for. A thread
    /// without disk space makes no progress, so the writer does not wait for it, and the changes
    /// stay in memory.
    fn awaited(&self, (backlog, runs): (u64, u64)) -> (u64, u64) {
        let backlog = if self.no_room[FLUSHER] { 0 } else { backlog };
        (backlog, if self.merges_lack_room() { 0 } else { runs })
    }
}

#[cfg(test)]
mod tests;
