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
use crate::file::TreeDir;
use crate::image;
use crate::incoming::IncomingImage;
use crate::merging::{MergeContext, MergeSpace, StopFlag};
use crate::pace::IoThrottle;
use crate::plan::GarbageLimit;
use crate::runs::FileStats;
use crate::tree::{LsmTree, MergeOutcome};

/// The names in the engine's directory.
const HOME_KIND: HomeKind =
    HomeKind { owner: "backend-lsm", format: 1, marker: "engine", content: "tree" };
/// From this many memtables' worth of unwritten changes on, writes are delayed.
const BACKLOG_SLOWDOWN: u64 = 2;
/// From this many memtables' worth of unwritten changes on, writes wait for the flusher. This
/// bounds memory; the flusher may hold as much again.
const BACKLOG_STALL: u64 = 4;
/// Up to this many runs, flushes and merges may take their time. This is one and a half
/// times the number that triggers a merge.
const BACKGROUND_RUNS_MAX: u64 = 12;
/// From this many runs on, writes are delayed, because a read may have to search a file
/// of each run.
const RUNS_SLOWDOWN: u64 = 20;
/// From this many runs on, writes wait for the compactor. The tree's list of files has
/// room for 255.
const RUNS_STALL: u64 = 64;
/// The delay for each byte of a batch, for each step that the threads are behind. One step limits
/// writes to 100 MB/s, which a single member hardly reaches. Ten steps limit them to 10 MB/s.
const DELAY_PER_BYTE: Duration = Duration::from_nanos(10);
/// Shorter delays are accumulated until they are worth a sleep.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// The longest delay of one batch, so that writes slow down but do not stop.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// Files have the size of a memtable, but at least this size, because each one costs syncs.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// How often a thread that lacks disk space checks for it again.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a waiting compactor checks whether views have released files and memtables.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);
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
    pub const DEFAULT: Self = Self { cache_bytes: 64 << 20, memtable_bytes: 16 << 20 };
}

/// An engine with its files in a directory.
pub struct LsmBackend {
    shared: Arc<LsmShared>,
    threads: Vec<JoinHandle<()>>,
}

struct LsmShared {
    options: Options,
    cache: Arc<Cache>,
    /// Locked by the thread that writes a batch or replaces the content.
    home: Mutex<Home>,
    /// The tree with the current content.
    tree: Mutex<Arc<LsmTree>>,
    workers: Mutex<WorkerState>,
    /// Notified when a thread gets something to do.
    work_ready: Condvar,
    /// Notified when a thread has finished something.
    work_done: Condvar,
    merge_context: MergeContext,
    /// Locked by the `defragment` call that currently merges.
    defragment_lock: Mutex<()>,
}

struct WorkerState {
    /// For each thread, whether it has something to do.
    has_work: [bool; 2],
    /// For each thread, whether its last attempt failed for lack of disk space. The writer does not
    /// wait for such a thread.
    out_of_space: [bool; 2],
    /// The remaining work for `merge_soon`.
    reclaim: ReclaimRequest,
    /// Whether a call of `defragment` waits for a merge.
    is_defragmenting: bool,
    /// The accumulated delay that the writer still has to wait.
    delay: Duration,
    /// The fault that broke the engine, if there was one.
    fault: Option<Fault>,
}

/// The remaining work for a call of `merge_soon`.
#[derive(Clone, Copy, Debug, Default)]
struct ReclaimRequest {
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
        let space = Arc::new(MergeSpace::for_path(directory.to_path_buf()));
        let (stop, throttle) = (StopFlag::default(), IoThrottle::default());
        let file_bytes = options.memtable_bytes.max(FILE_BYTES_MIN);
        let merge_context = MergeContext { stop, space, throttle, file_bytes };
        let mut home = Home::open(directory, HOME_KIND)?;
        let cache = Arc::new(Cache::with_capacity_bytes(options.cache_bytes));
        let tree = match home.current() {
            Some(place) => {
                LsmTree::open(TreeDir::new(place, cache.clone()), merge_context.clone())?
            }
            None => {
                let dir = TreeDir::new(home.create_next()?, cache.clone());
                let tree = LsmTree::create(dir, merge_context.clone())?;
                home.advance()?;
                tree
            }
        };
        let shared = Arc::new(LsmShared {
            options,
            cache,
            home: Mutex::new(home),
            tree: Mutex::new(Arc::new(tree)),
            // The previous run may have left files to merge, so the compactor starts at once.
            workers: Mutex::new(WorkerState {
                has_work: [false, true],
                out_of_space: [false; 2],
                reclaim: ReclaimRequest::default(),
                is_defragmenting: false,
                delay: Duration::ZERO,
                fault: None,
            }),
            work_ready: Condvar::new(),
            work_done: Condvar::new(),
            merge_context,
            defragment_lock: Mutex::default(),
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

    fn spawn(&mut self, worker: usize) -> Result<(), Fault> {
        let shared = self.shared.clone();
        let name = if worker == FLUSHER { "lsm-flush" } else { "lsm-compact" };
        let thread = std::thread::Builder::new().name(name.to_string());
        let body = move || {
            shared.run_worker(name, || {
                if worker == FLUSHER {
                    lower_priority(FLUSH_NICE);
                    shared.run_flusher();
                } else {
                    lower_priority(COMPACT_NICE);
                    shared.run_compactor();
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
        self.shared.merge_context.stop.stop();
        // Once this lock was free, each thread either waits for the notification or has yet to
        // check `stop`.
        drop(self.shared.workers.lock());
        self.shared.work_ready.notify_all();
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
        self.shared.check_not_failed()?;
        if batch.is_empty() {
            return Ok(());
        }
        let _writer = self.shared.home.lock();
        let (tree, bytes) = (self.shared.tree(), batch.bytes() as u64);
        tree.write(batch).map_err(|fault| self.shared.fail(fault))?;
        self.shared.apply_backpressure(&tree, bytes)
    }

    fn sync(&self) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        self.shared.flush()
    }

    fn sync_incrementally(&self) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        match self.shared.tree().append_to_redo() {
            Ok(true) => Ok(()),
            // A flush that lacks disk space is retried in the background.
            Ok(false) | Err(Fault::Full { .. }) => self.shared.flush(),
            Err(fault) => Err(self.shared.fail(fault)),
        }
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        let mut home = self.shared.home.lock();
        let (tree_number, directory) = home.create_candidate()?;
        let dir = TreeDir::new(directory, self.shared.cache.clone());
        let next = LsmTree::create(dir, self.shared.merge_context.clone())?;
        // From here on, the tree's directory is removed if this function fails.
        next.mark_obsolete();
        next.bulk_load(records)?;
        self.shared.switch_to(&mut home, tree_number, Arc::new(next))
    }

    fn image_format(&self) -> Option<&'static str> {
        Some(image::FORMAT)
    }

    fn write_image(&self, tables: &'static [Table]) -> Result<Box<dyn ImageWriter>, Fault> {
        let shared = Arc::clone(&self.shared);
        let (tree_number, directory) = shared.home.lock().create_candidate()?;
        let dir = TreeDir::new(directory, shared.cache.clone());
        let image = IncomingImage::new(dir, shared.merge_context.clone(), tables)?;
        Ok(Box::new(StagedImage { image, tree_number, shared }))
    }

    fn defragment(&self) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        self.shared.defragment()
    }

    fn merge_soon(&self) {
        let mut workers = self.shared.workers.lock();
        workers.reclaim.flush = true;
        workers.has_work[FLUSHER] = true;
        drop(workers);
        self.shared.work_ready.notify_all();
    }

    fn close_soon(&self) {
        self.shared.merge_context.stop.stop();
    }

    fn set_pacer(&self, pacer: Arc<dyn Pacer>) {
        home::register_freeing_pacer(&pacer);
        self.shared.merge_context.throttle.set_pacer(pacer);
    }

    fn stats(&self) -> Stats {
        let tree = self.shared.tree();
        let state = tree.state();
        let live_bytes = state.runs.iter().map(|run| FileStats::total(run).bytes).sum();
        Stats {
            disk_bytes: tree.disk_bytes().max(live_bytes),
            live_bytes,
            memory_bytes: self.shared.cache.size() + state.memtable_bytes(),
            cramped: self.shared.workers.lock().is_short_of_space(state.runs.len() as u64),
        }
    }
}

/// An image in the directory with this number.
struct StagedImage {
    image: IncomingImage,
    tree_number: u64,
    shared: Arc<LsmShared>,
}

impl ImageWriter for StagedImage {
    fn write(&mut self, chunk: Bytes) -> Result<(), Fault> {
        self.image.write(chunk)
    }

    fn finish(&mut self) -> Result<(), Fault> {
        self.image.finish().map(drop)
    }

    fn install(mut self: Box<Self>) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        let tree = self.image.finish()?;
        self.shared.switch_to(&mut self.shared.home.lock(), self.tree_number, tree)
    }
}

impl LsmShared {
    /// Makes a durable tree the current one.
    fn switch_to(
        &self,
        home: &mut Home,
        tree_number: u64,
        next: Arc<LsmTree>,
    ) -> Result<(), Fault> {
        // The directory must be kept before the marker can name it. If a crash prevents that, the
        // next opening removes the directory.
        next.keep();
        home.advance_to(tree_number).map_err(|fault| self.fail(fault.into()))?;
        let previous = std::mem::replace(&mut *self.tree.lock(), next);
        previous.mark_obsolete();
        self.wake_compactor();
        Ok(())
    }

    fn tree(&self) -> Arc<LsmTree> {
        self.tree.lock().clone()
    }

    fn check_not_failed(&self) -> Result<(), Fault> {
        self.workers.lock().fault.clone().map_or(Ok(()), Err)
    }

    /// Records the first fault. Nothing is written afterwards, because the state of the files is
    /// unknown.
    fn fail(&self, fault: Fault) -> Fault {
        let fault = match fault {
            // The caller of a write would take `Full` for a fault after which it can try again.
            Fault::Full { doing } => {
                Fault::Io { doing, error: "there is no room on the disk".to_string() }
            }
            fault => fault,
        };
        self.workers.lock().fault.get_or_insert_with(|| fault.clone());
        self.work_done.notify_all();
        fault
    }

    /// Runs the body of a thread. If it panics, the engine is broken: calls that write return the
    /// fault, and no writer waits for the thread.
    fn run_worker(&self, thread: &str, run: impl FnOnce()) {
        if let Err(panic) = fault::catch_panic(run) {
            let doing = format!("running the thread {thread}");
            self.fail(Fault::Io { doing, error: panic.to_string() });
        }
    }

    /// Requests a flush if enough is written, and delays the writer if the threads cannot keep up.
    fn apply_backpressure(&self, tree: &LsmTree, batch_bytes: u64) -> Result<(), Fault> {
        let (backlog, runs) = self.backlog_and_runs(tree);
        if backlog == 0 && runs < RUNS_SLOWDOWN {
            return Ok(());
        }
        let mut workers = self.workers.lock();
        if backlog > 0 && !workers.has_work[FLUSHER] {
            workers.has_work[FLUSHER] = true;
            self.work_ready.notify_all();
        }
        let (backlog, runs) = workers.blocking_lag((backlog, runs));
        let excess = |value: u64, threshold: u64| (value + 1).saturating_sub(threshold);
        let steps = excess(backlog, BACKLOG_SLOWDOWN) + excess(runs, RUNS_SLOWDOWN);
        let bytes = u32::try_from(batch_bytes * steps).unwrap_or(u32::MAX);
        workers.delay = DELAY_MAX.min(workers.delay + DELAY_PER_BYTE * bytes);
        if workers.delay >= DELAY_MIN {
            let delay = std::mem::take(&mut workers.delay);
            // The delay ends early if a thread finishes something, because the writer may go on
            // then.
            self.work_done.wait_for(&mut workers, delay);
        }
        loop {
            if let Some(fault) = &workers.fault {
                return Err(fault.clone());
            }
            let (backlog, runs) = workers.blocking_lag(self.backlog_and_runs(tree));
            if backlog < BACKLOG_STALL && runs < RUNS_STALL {
                return Ok(());
            }
            self.work_done.wait(&mut workers);
        }
    }

    /// The number of memtables' worth of unwritten changes, and the number of runs.
    fn backlog_and_runs(&self, tree: &LsmTree) -> (u64, u64) {
        let backlog = tree.active_bytes() / self.options.memtable_bytes;
        (backlog, tree.state().runs.len() as u64)
    }

    /// Writes all changes in memory to files.
    fn flush(&self) -> Result<(), Fault> {
        let tree = self.tree();
        let (_, runs) = self.backlog_and_runs(&tree);
        // A flush adds a run, and their number must not grow while merges lack disk space.
        let flushed = if runs >= RUNS_STALL && self.workers.lock().merges_lack_space() {
            Err(Fault::Full { doing: "merging files".to_string() })
        } else {
            tree.flush()
        };
        match flushed {
            Err(fault @ Fault::Full { .. }) => {
                self.record_space(FLUSHER, false);
                Err(fault)
            }
            Err(fault) => Err(self.fail(fault)),
            Ok(()) => {
                self.record_space(FLUSHER, true);
                self.wake_compactor();
                Ok(())
            }
        }
    }

    /// Records whether a thread found enough disk space for its work.
    fn record_space(&self, worker: usize, had_space: bool) {
        // A writer that has read the old state under this lock waits by now, so it gets the
        // notification.
        let mut workers = self.workers.lock();
        workers.out_of_space[worker] = !had_space;
        self.update_throttle(&workers);
        if !had_space {
            // A caller of `sync` may have failed instead of the thread. The thread then tries again
            // until there is room.
            workers.has_work[worker] = true;
            self.work_ready.notify_all();
        }
        drop(workers);
        self.work_done.notify_all();
    }

    fn wake_compactor(&self) {
        self.workers.lock().has_work[COMPACTOR] = true;
        self.work_ready.notify_all();
        self.work_done.notify_all();
    }

    /// Waits until the thread has something to do. Returns `false` once the engine is closed or
    /// broken. A thread that lacked disk space checks again after a while. The compactor also frees
    /// the files and memtables that views have released.
    fn wait_for_work(&self, worker: usize) -> bool {
        let mut workers = self.workers.lock();
        let retry_at = workers.out_of_space[worker].then(|| Instant::now() + SPACE_RETRY_INTERVAL);
        let mut has_pinned_states = worker == COMPACTOR;
        loop {
            if self.merge_context.stop.is_stopped() || workers.fault.is_some() {
                return false;
            }
            let now = Instant::now();
            // A thread that lacked disk space ignores requests for a while, because it would fail
            // again.
            if retry_at.map_or(workers.has_work[worker], |at| at <= now) {
                workers.has_work[worker] = false;
                return true;
            }
            let release_at = has_pinned_states.then_some(now + RELEASE_INTERVAL);
            match retry_at.into_iter().chain(release_at).min() {
                Some(at) => _ = self.work_ready.wait_until(&mut workers, at),
                None => self.work_ready.wait(&mut workers),
            }
            if has_pinned_states {
                drop(workers);
                // The lock is released meanwhile, because freeing takes long and writers need the
                // lock.
                has_pinned_states = self.tree().free_old_states();
                workers = self.workers.lock();
            }
        }
    }

    /// Merges all deleted and superseded records away.
    fn defragment(&self) -> Result<(), Fault> {
        // Merges concern only files, so deletions in memory must be written first.
        self.flush()?;
        // Only one call merges at a time. A call that waited here finds nothing to merge if no
        // batch was written since.
        let _guard = self.defragment_lock.lock();
        self.set_defragmenting(true);
        let merged = self.tree().defragment();
        self.set_defragmenting(false);
        match merged {
            Ok(MergeOutcome::NotNeeded | MergeOutcome::Completed) => {
                self.tree().free_and_wait();
                // The compactor frees the remaining old files once no view reads them.
                self.wake_compactor();
                Ok(())
            }
            Ok(MergeOutcome::OutOfSpace) => Err(Fault::Full {
                doing: "merging files to return the space of deleted records".to_string(),
            }),
            Err(fault) => Err(self.fail(fault)),
        }
    }

    /// Records whether a call of `defragment` waits for a merge.
    fn set_defragmenting(&self, is_defragmenting: bool) {
        let mut workers = self.workers.lock();
        workers.is_defragmenting = is_defragmenting;
        self.update_throttle(&workers);
    }

    fn update_throttle(&self, workers: &WorkerState) {
        let runs = self.tree().state().runs.len() as u64;
        self.merge_context.throttle.set_priority(workers.priority(runs));
    }

    fn run_flusher(&self) {
        while self.wait_for_work(FLUSHER) {
            let is_requested = std::mem::take(&mut self.workers.lock().reclaim.flush);
            // Since the writer's request, another flush may have replaced the full memtable.
            let (backlog, _) = self.backlog_and_runs(&self.tree());
            if is_requested || backlog > 0 || self.workers.lock().out_of_space[FLUSHER] {
                // The next write returns the fault, if there is one.
                drop(self.flush());
            }
            if is_requested {
                self.workers.lock().reclaim.merge = true;
                self.wake_compactor();
            }
        }
    }

    fn run_compactor(&self) {
        while self.wait_for_work(COMPACTOR) {
            let is_requested = std::mem::take(&mut self.workers.lock().reclaim.merge);
            let waste_limit =
                if is_requested { GarbageLimit::Reduced } else { GarbageLimit::Normal };
            loop {
                match self.tree().merge(waste_limit) {
                    Ok(MergeOutcome::Completed) => self.record_space(COMPACTOR, true),
                    Ok(MergeOutcome::NotNeeded) => {
                        self.record_space(COMPACTOR, true);
                        break;
                    }
                    Ok(MergeOutcome::OutOfSpace) => {
                        // The next attempt must know that `merge_soon` has asked for it.
                        self.workers.lock().reclaim.merge |= waste_limit != GarbageLimit::Normal;
                        self.record_space(COMPACTOR, false);
                        break;
                    }
                    // Closing the engine ends a running merge with an error.
                    Err(_) if self.merge_context.stop.is_stopped() => return,
                    Err(fault) => {
                        self.fail(fault);
                        return;
                    }
                }
            }
        }
    }
}

impl WorkerState {
    fn merges_lack_space(&self) -> bool {
        self.out_of_space[COMPACTOR]
    }

    /// Whether the lack of disk space concerns writers.
    fn is_short_of_space(&self, runs: u64) -> bool {
        self.out_of_space[FLUSHER] || self.merges_lack_space() && runs >= RUNS_SLOWDOWN
    }

    /// Flushes and merges may take their time if there is little to merge, no call waits for a
    /// merge, and no thread lacks the disk space that merges free.
    fn priority(&self, runs: u64) -> Priority {
        if runs > BACKGROUND_RUNS_MAX || self.out_of_space.contains(&true) {
            Priority::Urgent
        } else if self.is_defragmenting {
            Priority::Awaited
        } else {
            Priority::Background
        }
    }

    /// The backlog and the number of runs that the writer may have to wait for. A thread
    /// without disk space makes no progress, so the writer does not wait for it, and the changes
    /// stay in memory.
    fn blocking_lag(&self, (backlog, runs): (u64, u64)) -> (u64, u64) {
        let backlog = if self.out_of_space[FLUSHER] { 0 } else { backlog };
        (backlog, if self.merges_lack_space() { 0 } else { runs })
    }
}

#[cfg(test)]
mod tests;
