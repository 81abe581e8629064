//! The `Backend` implementation of the LSM engine.
//!
//! The engine owns the current tree and two worker threads. The *flusher* writes memtables to
//! sorted files, and the *compactor* merges those files. If either falls behind, the engine first
//! delays writes and then stalls them. The flusher's lag is the *backlog* of unflushed data. The
//! compactor's lag is the number of sorted runs.

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use backend::{Backend, Batch, Fault, ImageWriter, Records, Stats, Table, View};
use bytes::Bytes;
use home::{StorageDir, StorageDirKind, lower_priority};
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
use crate::scrub::FileScrub;
use crate::tree::{LsmTree, MergeOutcome};

/// The marker file and directory names that identify this engine on disk.
const STORAGE_DIR_KIND: StorageDirKind =
    StorageDirKind { owner: "backend-lsm", format: 1, marker: "engine", content: "tree" };
/// The backlog, in full memtables, at which writes are delayed.
const BACKLOG_SLOWDOWN: u64 = 2;
/// The backlog, in full memtables, at which writes stall until the flusher catches up. This bounds
/// memory use, although the flush in progress may hold as much again.
const BACKLOG_STALL: u64 = 4;
/// The number of runs up to which flushes and merges keep background priority. It is 1.5 times the
/// number of runs that triggers a merge.
const BACKGROUND_RUNS_MAX: u64 = 12;
/// The number of runs at which writes are delayed, because a read may have to search a file in each
/// run.
const RUNS_SLOWDOWN: u64 = 20;
/// The number of runs at which writes stall until the compactor catches up. The manifest can hold
/// 255 runs.
const RUNS_STALL: u64 = 64;
/// The write delay per byte, for each step of lag. A step is one memtable or one run at or above
/// its slowdown threshold. One step limits writes to 100 MB/s, which a single member rarely
/// reaches. Ten steps limit them to 10 MB/s.
const DELAY_PER_BYTE: Duration = Duration::from_nanos(10);
/// The minimum delay that is worth a sleep. Shorter delays accumulate until they reach it.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// The maximum delay for one batch, so that writes slow down but do not stop.
const DELAY_MAX: Duration = Duration::from_millis(20);
/// The minimum target file size. Files normally match the memtable size, but each one costs several
/// fsyncs.
const FILE_BYTES_MIN: u64 = 64 << 10;
/// How often a worker that ran out of disk space retries.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often an idle compactor checks whether views have released old files and memtables.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);
/// The flusher's index in the per-worker arrays.
const FLUSHER: usize = 0;
/// The compactor's index in the per-worker arrays.
const COMPACTOR: usize = 1;
/// The flusher's nice value, which lets threads that serve requests run first when the CPUs are
/// saturated. The flusher has a higher priority than the compactor, because it frees memory.
/// Neither value is high enough to starve a worker, which might be holding an allocator lock that
/// all threads need.
const FLUSH_NICE: i32 = 4;
/// The compactor's nice value; see [`FLUSH_NICE`].
const COMPACT_NICE: i32 = 8;

/// Memory limits for the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the block cache, in bytes.
    pub cache_bytes: u64,
    /// The size at which a memtable is flushed, in bytes. Under load, the engine uses about twice
    /// this much memory, and up to eight times if the disk cannot keep up.
    pub memtable_bytes: u64,
}

impl Options {
    /// The default options. The OS page cache holds the files too, so the block cache only has to
    /// avoid decompressing hot blocks. After a crash, unflushed writes are replayed from the Raft
    /// log, so a larger memtable would slow down restarts.
    pub const DEFAULT: Self = Self { cache_bytes: 64 << 20, memtable_bytes: 16 << 20 };
}

/// An LSM tree storage engine. It needs a directory to itself.
pub struct LsmBackend {
    shared: Arc<LsmShared>,
    threads: Vec<JoinHandle<()>>,
}

/// The state that the engine shares with its worker threads.
struct LsmShared {
    options: Options,
    cache: Arc<Cache>,
    /// The engine's locked directory. This mutex also serializes writes and tree replacements.
    storage_dir: Mutex<StorageDir>,
    /// The current tree.
    tree: Mutex<Arc<LsmTree>>,
    workers: Mutex<WorkerState>,
    /// Notified when a worker has new work.
    work_ready: Condvar,
    /// Notified when a flush or merge finishes, or the engine fails.
    work_done: Condvar,
    merge_context: MergeContext,
    /// Serializes concurrent `defragment` calls.
    defragment_lock: Mutex<()>,
    scrub: Mutex<FileScrub>,
}

/// The state through which the writer and the workers coordinate.
#[derive(Default)]
struct WorkerState {
    /// Whether each worker has pending work.
    has_work: [bool; 2],
    /// Whether each worker's last attempt ran out of disk space. The writer does not wait for such
    /// a worker.
    out_of_space: [bool; 2],
    reclaim: ReclaimRequest,
    /// Whether a `defragment` call is waiting for merges.
    is_defragmenting: bool,
    /// The accumulated write delay that the writer has not slept yet.
    pending_delay: Duration,
    /// The first fatal fault. Once set, all writes fail.
    fault: Option<Fault>,
}

/// The steps that are still pending after a `merge_soon` call, which asks the engine to reclaim the
/// space of deleted records.
#[derive(Clone, Copy, Debug, Default)]
struct ReclaimRequest {
    /// Whether to flush the memtable even if it is not full, because it may contain tombstones.
    needs_flush: bool,
    /// Whether to merge with a lower garbage threshold than usual. Set after the flush.
    needs_merge: bool,
}

impl LsmBackend {
    /// Opens the engine in a directory. Creates the directory if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns [`Fault::Foreign`] if the directory contains something else, in which case it is not
    /// modified. Returns [`Fault::Locked`] if it is in use, [`Fault::Corrupt`] if it is corrupt,
    /// and [`Fault::Io`] on other I/O errors.
    pub fn open(directory: &Path, options: Options) -> Result<Self, Fault> {
        assert!(options.memtable_bytes > 0, "`memtable_bytes` must not be zero");
        let space = Arc::new(MergeSpace::for_path(directory.to_path_buf()));
        let stop = StopFlag::default();
        let throttle = IoThrottle::default();
        let file_bytes = options.memtable_bytes.max(FILE_BYTES_MIN);
        let merge_context = MergeContext { stop, space, throttle, file_bytes };
        let mut storage_dir = StorageDir::open(directory, STORAGE_DIR_KIND)?;
        let cache = Arc::new(Cache::with_capacity_bytes(options.cache_bytes));
        let tree = match storage_dir.current() {
            Some(place) => {
                LsmTree::open(TreeDir::new(place, cache.clone()), merge_context.clone())?
            }
            None => {
                let dir = TreeDir::new(storage_dir.create_next()?, cache.clone());
                let tree = LsmTree::create(dir, merge_context.clone())?;
                storage_dir.advance()?;
                tree
            }
        };
        let shared = Arc::new(LsmShared {
            options,
            cache,
            storage_dir: Mutex::new(storage_dir),
            tree: Mutex::new(Arc::new(tree)),
            // The previous process may have left files to merge, so wake the compactor at once.
            workers: Mutex::new(WorkerState { has_work: [false, true], ..WorkerState::default() }),
            work_ready: Condvar::new(),
            work_done: Condvar::new(),
            merge_context,
            defragment_lock: Mutex::default(),
            scrub: Mutex::default(),
        });
        // Flush any data that was recovered from the redo file, where `sync_incrementally` stores
        // changes. Older releases ignore that file. If the member then rejects its Raft log as
        // stale, an older release that is started instead must see the same data.
        if shared.tree().active_bytes() > 0 {
            match shared.flush() {
                Ok(()) | Err(Fault::Full { .. }) => {}
                Err(fault) => return Err(fault),
            }
        }
        let mut engine = Self { shared, threads: Vec::new() };
        // If a thread fails to start, dropping `engine` stops the other one.
        for place in [FLUSHER, COMPACTOR] {
            engine.spawn(place)?;
        }
        Ok(engine)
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

    fn stop_workers(&mut self) {
        self.shared.merge_context.stop.stop();
        // Taking the lock prevents a lost wakeup: afterwards, each worker is either already waiting
        // or has yet to check `stop`.
        drop(self.shared.workers.lock());
        self.shared.work_ready.notify_all();
        for thread in self.threads.drain(..) {
            thread.join().expect("worker threads catch their own panics");
        }
    }
}

impl Drop for LsmBackend {
    /// Closes the engine without a sync. The Raft log contains the unsynced batches.
    fn drop(&mut self) {
        self.stop_workers();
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
        let _write_guard = self.shared.storage_dir.lock();
        let tree = self.shared.tree();
        let bytes = batch.bytes() as u64;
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
            // Fall back to a full flush. If the disk is full, the flusher retries it in the
            // background.
            Ok(false) | Err(Fault::Full { .. }) => self.shared.flush(),
            Err(fault) => Err(self.shared.fail(fault)),
        }
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        let mut storage_dir = self.shared.storage_dir.lock();
        let (tree_number, directory) = storage_dir.create_candidate()?;
        let dir = TreeDir::new(directory, self.shared.cache.clone());
        let new_tree = LsmTree::create(dir, self.shared.merge_context.clone())?;
        // Mark the new tree as obsolete for now, so that its directory is removed if this function
        // fails.
        new_tree.mark_obsolete();
        new_tree.bulk_load(records)?;
        self.shared.switch_to(&mut storage_dir, tree_number, Arc::new(new_tree))
    }

    fn image_format(&self) -> Option<&'static str> {
        Some(image::FORMAT)
    }

    fn write_image(&self, tables: &'static [Table]) -> Result<Box<dyn ImageWriter>, Fault> {
        let shared = Arc::clone(&self.shared);
        let (tree_number, directory) = shared.storage_dir.lock().create_candidate()?;
        let dir = TreeDir::new(directory, shared.cache.clone());
        let image = IncomingImage::new(dir, shared.merge_context.clone(), tables)?;
        Ok(Box::new(StagedImage { image, tree_number, shared }))
    }

    fn defragment(&self) -> Result<(), Fault> {
        self.shared.check_not_failed()?;
        self.shared.defragment()
    }

    fn scrub_files(&self) -> Result<u64, Fault> {
        let state = self.shared.tree().state();
        self.shared.scrub.lock().step(&state.runs)
    }

    fn merge_soon(&self) {
        let mut workers = self.shared.workers.lock();
        workers.reclaim.needs_flush = true;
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

/// An image (a copy of another member's engine files) that is being received. It is staged in the
/// directory `tree-N`, where `N` is `tree_number`.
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
        self.shared.switch_to(&mut self.shared.storage_dir.lock(), self.tree_number, tree)
    }
}

impl LsmShared {
    /// Makes `new_tree`, which must be durable, the current tree.
    fn switch_to(
        &self,
        storage_dir: &mut StorageDir,
        tree_number: u64,
        new_tree: Arc<LsmTree>,
    ) -> Result<(), Fault> {
        // Cancel the removal of the new tree's directory before the marker file points to it. If
        // the process crashes in between, the next open removes the directory.
        new_tree.cancel_removal();
        storage_dir.advance_to(tree_number).map_err(|fault| self.fail(fault.into()))?;
        let previous = std::mem::replace(&mut *self.tree.lock(), new_tree);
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

    /// Puts the engine into the failed state, and returns the fault to report. No writes follow,
    /// because the state of the files is unknown.
    fn fail(&self, fault: Fault) -> Fault {
        let fault = match fault {
            // `Full` would tell the caller that it can retry, but this failure is permanent.
            Fault::Full { doing } => {
                Fault::Io { doing, error: "there is no room on the disk".to_string() }
            }
            fault => fault,
        };
        self.workers.lock().fault.get_or_insert_with(|| fault.clone());
        self.work_done.notify_all();
        fault
    }

    /// Runs the body of a worker thread. A panic fails the engine, so that writes return a fault
    /// instead of waiting for the worker forever.
    fn run_worker(&self, thread: &str, run: impl FnOnce()) {
        if let Err(panic) = fault::catch_panic(run) {
            let doing = format!("running the thread {thread}");
            self.fail(Fault::Io { doing, error: panic.to_string() });
        }
    }

    /// Wakes the flusher if the memtable is full, and delays or stalls the writer if the workers
    /// cannot keep up.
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
        if let Some(delay) = workers.add_delay((backlog, runs), batch_bytes) {
            // The delay ends early if a worker finishes a job, because the lag may be gone.
            self.work_done.wait_for(&mut workers, delay);
        }
        loop {
            if let Some(fault) = &workers.fault {
                return Err(fault.clone());
            }
            if !workers.stalls_writes(self.backlog_and_runs(tree)) {
                return Ok(());
            }
            self.work_done.wait(&mut workers);
        }
    }

    /// Returns the unflushed backlog in full memtables, and the number of runs.
    fn backlog_and_runs(&self, tree: &LsmTree) -> (u64, u64) {
        let backlog = tree.active_bytes() / self.options.memtable_bytes;
        (backlog, tree.state().runs.len() as u64)
    }

    /// Flushes all in-memory data to files.
    fn flush(&self) -> Result<(), Fault> {
        let tree = self.tree();
        let (_, runs) = self.backlog_and_runs(&tree);
        // A flush can add a run, and runs must not pile up while merges lack disk space.
        let flushed = if runs >= RUNS_STALL && self.workers.lock().merges_lack_space() {
            Err(Fault::Full { doing: "merging files".to_string() })
        } else {
            tree.flush()
        };
        match flushed {
            Err(fault @ Fault::Full { .. }) => {
                self.record_disk_space(FLUSHER, false);
                Err(fault)
            }
            Err(fault) => Err(self.fail(fault)),
            Ok(()) => {
                self.record_disk_space(FLUSHER, true);
                self.wake_compactor();
                Ok(())
            }
        }
    }

    /// Records whether a worker had enough disk space for its last job.
    fn record_disk_space(&self, worker: usize, had_space: bool) {
        // A stalled writer reads this state under the same lock, so it cannot miss the
        // notification.
        let mut workers = self.workers.lock();
        workers.out_of_space[worker] = !had_space;
        self.update_throttle(&workers);
        if !had_space {
            // The failed flush may have been a `sync` on another thread. Wake the worker, so that
            // it retries until there is space.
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

    /// Blocks until the worker has work. Returns `false` once the engine is closed or has failed.
    ///
    /// A worker that ran out of disk space wakes up after [`SPACE_RETRY_INTERVAL`]. While the
    /// compactor waits, it also frees old tree states (files and memtables) that no view pins any
    /// more.
    fn wait_for_work(&self, worker: usize) -> bool {
        let mut workers = self.workers.lock();
        let retry_at = workers.out_of_space[worker].then(|| Instant::now() + SPACE_RETRY_INTERVAL);
        let mut has_pinned_states = worker == COMPACTOR;
        loop {
            if self.merge_context.stop.is_stopped() || workers.fault.is_some() {
                return false;
            }
            let now = Instant::now();
            // A worker that ran out of disk space ignores wakeups until its retry is due, because
            // it would fail again.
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
                // Do this without the lock, because freeing is slow and writers need the lock.
                has_pinned_states = self.tree().free_old_states();
                workers = self.workers.lock();
            }
        }
    }

    /// Merges files to remove deleted and overwritten records.
    fn defragment(&self) -> Result<(), Fault> {
        // Merges only see files, so flush the tombstones that are in memory first.
        self.flush()?;
        // Only one call merges at a time. A call that waited here finds nothing to merge, unless
        // new batches were written.
        let _guard = self.defragment_lock.lock();
        self.set_defragmenting(true);
        let merged = self.tree().defragment();
        self.set_defragmenting(false);
        match merged {
            Ok(MergeOutcome::NotNeeded | MergeOutcome::Completed) => {
                self.tree().free_old_states_and_wait();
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

    /// Records whether a `defragment` call is waiting for merges, which raises their priority.
    fn set_defragmenting(&self, is_defragmenting: bool) {
        let mut workers = self.workers.lock();
        workers.is_defragmenting = is_defragmenting;
        self.update_throttle(&workers);
    }

    fn update_throttle(&self, workers: &WorkerState) {
        let runs = self.tree().state().runs.len() as u64;
        self.merge_context.throttle.set_min_priority(workers.priority(runs));
    }

    fn run_flusher(&self) {
        while self.wait_for_work(FLUSHER) {
            let is_reclaim_requested = std::mem::take(&mut self.workers.lock().reclaim.needs_flush);
            // Check again, because a `sync` may have flushed the memtable since the wakeup.
            let (backlog, _) = self.backlog_and_runs(&self.tree());
            if is_reclaim_requested || backlog > 0 || self.workers.lock().out_of_space[FLUSHER] {
                // A fatal fault is recorded, and the next write returns it.
                drop(self.flush());
            }
            if is_reclaim_requested {
                self.workers.lock().reclaim.needs_merge = true;
                self.wake_compactor();
            }
        }
    }

    fn run_compactor(&self) {
        while self.wait_for_work(COMPACTOR) {
            let is_reclaim_requested = std::mem::take(&mut self.workers.lock().reclaim.needs_merge);
            let garbage_limit =
                if is_reclaim_requested { GarbageLimit::Reduced } else { GarbageLimit::Normal };
            loop {
                match self.tree().merge(garbage_limit) {
                    Ok(MergeOutcome::Completed) => self.record_disk_space(COMPACTOR, true),
                    Ok(MergeOutcome::NotNeeded) => {
                        self.record_disk_space(COMPACTOR, true);
                        break;
                    }
                    Ok(MergeOutcome::OutOfSpace) => {
                        // Keep the `merge_soon` request pending for the next attempt.
                        self.workers.lock().reclaim.needs_merge |=
                            garbage_limit != GarbageLimit::Normal;
                        self.record_disk_space(COMPACTOR, false);
                        break;
                    }
                    // Closing the engine aborts a running merge with an error.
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

    /// Returns whether the lack of disk space affects writes.
    fn is_short_of_space(&self, runs: u64) -> bool {
        self.out_of_space[FLUSHER] || self.merges_lack_space() && runs >= RUNS_SLOWDOWN
    }

    /// Returns the scheduling priority of flushes and merges. They are urgent if runs pile up, or
    /// if a worker needs the disk space that merges free.
    fn priority(&self, runs: u64) -> Priority {
        if runs > BACKGROUND_RUNS_MAX || self.out_of_space.contains(&true) {
            Priority::Urgent
        } else if self.is_defragmenting {
            Priority::Awaited
        } else {
            Priority::Background
        }
    }

    /// Adds the delay for a batch at this backlog and run count. Returns the accumulated delay once
    /// it is worth a sleep.
    fn add_delay(&mut self, lag: (u64, u64), batch_bytes: u64) -> Option<Duration> {
        let (backlog, runs) = self.effective_lag(lag);
        let excess = |value: u64, threshold: u64| (value + 1).saturating_sub(threshold);
        let steps = excess(backlog, BACKLOG_SLOWDOWN) + excess(runs, RUNS_SLOWDOWN);
        let bytes = u32::try_from(batch_bytes * steps).unwrap_or(u32::MAX);
        self.pending_delay = DELAY_MAX.min(self.pending_delay + DELAY_PER_BYTE * bytes);
        (self.pending_delay >= DELAY_MIN).then(|| std::mem::take(&mut self.pending_delay))
    }

    /// Returns whether writes must wait for the workers at this backlog and run count.
    fn stalls_writes(&self, lag: (u64, u64)) -> bool {
        let (backlog, runs) = self.effective_lag(lag);
        backlog >= BACKLOG_STALL || runs >= RUNS_STALL
    }

    /// Returns the backlog and run count that count towards backpressure. A worker that is out of
    /// disk space makes no progress, so its lag counts as zero, and new writes stay in memory.
    fn effective_lag(&self, (backlog, runs): (u64, u64)) -> (u64, u64) {
        let backlog = if self.out_of_space[FLUSHER] { 0 } else { backlog };
        (backlog, if self.merges_lack_space() { 0 } else { runs })
    }
}

#[cfg(test)]
mod tests;
