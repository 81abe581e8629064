//! One LSM tree: its memtables and SST files, and the operations that write, flush and merge them.
//!
//! Each change to the set of memtables or files publishes a new immutable `TreeState`, which views
//! use without waiting for the change. The redo file (`redo.rs`) can make a small memtable durable
//! without a flush.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::{fs, iter};

use backend::{Batch, Fault};
use lsm_tree::{InternalValue, SeqNo, ValueType};
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::bounds::KEY_LAYOUT;
use crate::bulk_load;
use crate::changes;
use crate::fault::{self, catch_panic};
use crate::file::{SstFile, TreeDir};
use crate::manifest::TreeManifest;
use crate::memtable::{KeyWrite, Memtable};
use crate::merging::MergeContext;
use crate::pace::{IoThrottle, JobKind, JobPacer};
use crate::plan::{GarbageLimit, MergePlan, choose_merge, fit_to_free_space};
use crate::redo::{self, RedoFile};
use crate::runs::{FileSummary, build_runs, table_runs};
use crate::sst_writer::SstWriter;
use crate::value::copy_value;
use crate::view::{LsmView, TreeState};

/// The number of additional merges that a defragmentation may run for data that is written
/// meanwhile.
const EXTRA_MERGES: usize = 16;
/// The maximum size of a memtable that is appended to the redo file. A larger one is flushed
/// instead, because the fixed cost of a flush then matters little.
const REDO_BYTES_MAX: u64 = 2 << 20;

/// The maximum number of incremental syncs in an urgent flush. With a sync per megabyte, a disk
/// with slow syncs would never catch up with the writer.
const FLUSH_SYNCS_MAX: u64 = 8;

/// The sequence number of bulk-loaded records. Batches have higher ones.
const BULK_LOAD_SEQNO: SeqNo = 0;

/// An LSM tree and its published state.
///
/// # Invariants
///
/// - `state` contains every memtable that has been `active` and is not yet flushed.
/// - A batch goes into a single memtable under a single sequence number, and becomes visible only
///   after all of it is inserted.
pub(crate) struct LsmTree {
    dir: Arc<TreeDir>,
    /// The sequence number of the next batch. New views see all lower ones.
    next_seqno: AtomicU64,
    /// The memtable that receives new batches. Locked while a batch is inserted.
    active: Mutex<Arc<Memtable>>,
    /// This mutex also serializes the publication of new states.
    manifest: Mutex<TreeManifest>,
    state: Mutex<Arc<TreeState>>,
    /// Earlier states that views may still pin. Freeing a memtable or a file is too slow for the
    /// read path, so this list holds the last reference, and one of the engine's threads drops it.
    old_states: Mutex<Vec<Arc<TreeState>>>,
    /// Read-locked while old states are freed, so that `free_old_states_and_wait` can wait for that
    /// to finish.
    free_lock: RwLock<()>,
    /// The newest view, which is reused until the next batch. Locked while a view is created.
    newest_view: Mutex<Weak<LsmView>>,
    /// The redo file of the active memtable. This mutex also serializes flushes.
    redo_file: Mutex<Option<RedoFile>>,
    /// Locked during a merge. A concurrent flush only adds files, so the merge's inputs stay in
    /// their runs.
    merge_context: Mutex<MergeContext>,
    throttle: IoThrottle,
    /// The target file size, in bytes.
    file_bytes: u64,
    disk_bytes: AtomicU64,
}

/// The result of an attempt to merge files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeOutcome {
    /// There was nothing worth merging.
    NotNeeded,
    /// The disk has too little space for the merge.
    OutOfSpace,
    /// Some files were merged.
    Completed,
}

impl LsmTree {
    /// Opens an existing tree, and replays its redo file into the memtable.
    pub(crate) fn open(dir: Arc<TreeDir>, merge_context: MergeContext) -> Result<Self, Fault> {
        let (manifest, entries) = TreeManifest::open(dir.content_dir.path())?;
        let runs = build_runs(dir.open_files(&entries)?);
        let recovered =
            manifest.flush_id.map(|id| redo::read(dir.content_dir.path(), id)).transpose()?;
        redo::ensure_exists(dir.content_dir.path())?;
        let tree = Self::with_files(dir, manifest, runs, merge_context);
        tree.insert(recovered.unwrap_or_default());
        Ok(tree)
    }

    /// Creates an empty tree in a new directory.
    pub(crate) fn create(dir: Arc<TreeDir>, merge_context: MergeContext) -> Result<Self, Fault> {
        let sst_dir = dir.sst_dir();
        fs::create_dir_all(&sst_dir).map_err(|error| fault::io("creating", &sst_dir, &error))?;
        Self::from_runs(dir, Vec::new(), merge_context)
    }

    /// Creates a tree from files that are already durable in a new directory.
    pub(crate) fn from_runs(
        dir: Arc<TreeDir>,
        runs: Vec<Vec<SstFile>>,
        merge_context: MergeContext,
    ) -> Result<Self, Fault> {
        let mut manifest = TreeManifest::new(dir.content_dir.path());
        manifest.write(&runs)?;
        redo::ensure_exists(dir.content_dir.path())?;
        Ok(Self::with_files(dir, manifest, runs, merge_context))
    }

    fn with_files(
        dir: Arc<TreeDir>,
        manifest: TreeManifest,
        runs: Vec<Vec<SstFile>>,
        merge_context: MergeContext,
    ) -> Self {
        let highest_seqno = runs.iter().flatten().map(|file| file.get_highest_seqno()).max();
        let next_seqno = highest_seqno.unwrap_or(BULK_LOAD_SEQNO) + 1;
        let active = Arc::new(Memtable::new());
        let state = TreeState::new(vec![active.clone()], runs, next_seqno, dir.clone());
        Self {
            next_seqno: AtomicU64::new(next_seqno),
            active: Mutex::new(active),
            manifest: Mutex::new(manifest),
            state: Mutex::new(Arc::new(state)),
            old_states: Mutex::default(),
            free_lock: RwLock::default(),
            newest_view: Mutex::default(),
            redo_file: Mutex::default(),
            file_bytes: merge_context.file_bytes,
            throttle: merge_context.throttle.clone(),
            merge_context: Mutex::new(merge_context),
            disk_bytes: AtomicU64::new(dir.disk_bytes()),
            dir,
        }
    }

    /// Returns a view of all visible data.
    pub(crate) fn view(&self) -> Arc<LsmView> {
        let mut newest = self.newest_view.lock();
        // Load the state before the sequence number. In the opposite order, the state could be
        // newer than the sequence number, and lack old versions that the view needs. In this order,
        // the state still has everything that the sequence number makes visible.
        let state = self.state();
        let next_seqno = self.next_seqno.load(Ordering::Acquire);
        let reusable = newest.upgrade().filter(|view| view.has_seqno(next_seqno));
        reusable.unwrap_or_else(|| {
            let view = Arc::new(LsmView::new(state, next_seqno));
            *newest = Arc::downgrade(&view);
            view
        })
    }

    pub(crate) fn state(&self) -> Arc<TreeState> {
        self.state.lock().clone()
    }

    /// Inserts a batch and makes it visible. Must not be called concurrently.
    pub(crate) fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.throttle.record_write(batch.bytes());
        let changes = changes::from_batch(batch, &*self.view())?;
        self.insert(changes);
        Ok(())
    }

    pub(crate) fn insert(&self, changes: Vec<KeyWrite>) {
        let active = self.active.lock();
        assert!(
            self.state.lock().contains(&active),
            "the published state lacks the active memtable"
        );
        let seqno = self.next_seqno.load(Ordering::Acquire);
        active.insert(changes, seqno);
        self.next_seqno.store(seqno + 1, Ordering::Release);
    }

    /// Makes the memtable durable by appending its new changes to the redo file. Returns `false` if
    /// the caller must flush instead.
    pub(crate) fn append_to_redo(&self) -> Result<bool, Fault> {
        let mut redo = self.redo_file.lock();
        let flush_id = self.manifest.lock().flush_id;
        let state = self.state();
        let (Some(flush_id), [memtable]) = (flush_id, &state.memtables[..]) else {
            return Ok(false);
        };
        let versions = {
            let _between_batches = self.active.lock();
            if memtable.size() > REDO_BYTES_MAX {
                return Ok(false);
            }
            Vec::from_iter(
                memtable.versions_from(redo.as_ref().map_or(0, |file| file.version_count)),
            )
        };
        if !versions.is_empty() {
            // A failure leaves `redo` empty, so the next call starts a new file.
            let tree_dir = self.dir.content_dir.path();
            *redo = Some(match redo.take() {
                Some(file) => file.append(tree_dir, &versions)?,
                None => RedoFile::create(tree_dir, flush_id, &versions)?,
            });
        }
        Ok(true)
    }

    /// Writes all in-memory data to files, and syncs them. If the disk is full, the data stays in
    /// memory.
    pub(crate) fn flush(&self) -> Result<(), Fault> {
        let mut redo = self.redo_file.lock();
        *redo = None;
        // An earlier flush may have sealed a memtable and then run out of disk space.
        self.flush_sealed()?;
        self.seal();
        self.flush_sealed()?;
        redo::discard(self.dir.content_dir.path())
    }

    /// Makes the active memtable immutable and starts a new one, unless it is empty.
    fn seal(&self) {
        let (manifest, state) = self.lock_state();
        assert_eq!(state.memtables.len(), 1, "sealing would drop an unflushed memtable");
        if state.memtables[0].size() > 0 {
            let new_memtable = Arc::new(Memtable::new());
            let memtables = vec![new_memtable.clone(), state.memtables[0].clone()];
            // Publish the new memtable before any batch is inserted into it.
            self.publish(&manifest, memtables, state.runs.clone());
            // Taking the lock waits for the current batch, so the sealed memtable has only whole
            // batches.
            *self.active.lock() = new_memtable;
        }
    }

    /// Writes the sealed memtable to files, if there is one.
    fn flush_sealed(&self) -> Result<(), Fault> {
        let Some(sealed) = self.state().memtables.get(1).cloned() else { return Ok(()) };
        // Start a new file after each table's highest stored key. Appended records then get a file
        // of their own, which overlaps no other and so needs no merge.
        let ends = table_ends(&self.state().runs);
        let split_keys: Vec<&[u8]> = ends.iter().map(Vec::as_slice).collect();
        let mut writer = SstWriter::new(&self.dir, self.file_bytes, &split_keys);
        writer.unsynced_bytes_max = writer.unsynced_bytes_max.max(sealed.size() / FLUSH_SYNCS_MAX);
        let mut pacer = JobPacer::new(JobKind::Flush, self.throttle.clone());
        for record in sealed.latest_records() {
            pacer.account(record.key.user_key.len() + record.value.len());
            writer.syncs_often = pacer.syncs_often();
            writer.push(record)?;
        }
        self.install_flush(writer.finish()?)?;
        self.free_old_states();
        Ok(())
    }

    /// Adds new files as the newest ones, and removes the sealed memtable from the state.
    fn install_flush(&self, files: Vec<SstFile>) -> Result<(), Fault> {
        let (mut manifest, state) = self.lock_state();
        let runs = build_runs(state.runs.iter().flatten().cloned().chain(files));
        manifest.write_after_flush(&runs)?;
        self.publish(&manifest, state.memtables[..1].to_vec(), runs);
        self.update_disk_bytes();
        Ok(())
    }

    /// Runs the most useful merge, if any is due.
    pub(crate) fn merge(&self, garbage_limit: GarbageLimit) -> Result<MergeOutcome, Fault> {
        let merge_context = self.merge_context.lock();
        // Copy the runs, because holding the state would pin its memtables during the merge.
        let runs = self.state().runs.clone();
        let Some(plan) = choose_merge(&runs, self.file_bytes, garbage_limit) else {
            return Ok(MergeOutcome::NotNeeded);
        };
        let space = &merge_context.space;
        let attempt = if garbage_limit == GarbageLimit::Minimal {
            space.try_start_without_backoff()
        } else {
            space.try_start()
        };
        let Some(attempt) = attempt else { return Ok(MergeOutcome::OutOfSpace) };
        let plan = fit_to_free_space(plan, &runs, self.file_bytes, attempt.spare_bytes);
        let files = catch_panic(|| merge_context.run(&self.dir, &plan))
            .unwrap_or_else(|panic| Err(fault::corrupt(self.dir.content_dir.path(), panic)));
        match files.and_then(|files| self.install_merge(&plan, files)) {
            Err(Fault::Full { .. }) => {
                space.record_failure(attempt);
                return Ok(MergeOutcome::OutOfSpace);
            }
            installed => installed?,
        }
        drop(runs);
        self.free_old_states();
        self.update_disk_bytes();
        Ok(MergeOutcome::Completed)
    }

    /// Replaces a merge's input files with its output files.
    fn install_merge(&self, plan: &MergePlan<SstFile>, files: Vec<SstFile>) -> Result<(), Fault> {
        let (mut manifest, state) = self.lock_state();
        let inputs = plan.inputs.concat();
        let input_ids: HashSet<_> = inputs.iter().map(|file| file.id()).collect();
        let mut runs = state.runs.clone();
        debug_assert!(
            input_ids.iter().all(|id| runs.iter().flatten().any(|file| file.id() == *id)),
            "not all merge inputs are in the tree: {input_ids:?}"
        );
        runs[plan.target_run].extend(files);
        let runs =
            build_runs(runs.into_iter().flatten().filter(|file| !input_ids.contains(&file.id())));
        manifest.write(&runs)?;
        inputs.iter().for_each(SstFile::mark_obsolete);
        self.publish(&manifest, state.memtables.clone(), runs);
        Ok(())
    }

    /// Merges files until they contain few deleted or overwritten records.
    pub(crate) fn defragment(&self) -> Result<MergeOutcome, Fault> {
        // The limit ends the loop even if writes outpace the merges.
        let file_count: usize = self.state().runs.iter().map(Vec::len).sum();
        for _ in 0..EXTRA_MERGES + 2 * file_count {
            match self.merge(GarbageLimit::Minimal)? {
                MergeOutcome::Completed => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(MergeOutcome::Completed)
    }

    /// Loads sorted records into an empty tree, and makes them durable.
    pub(crate) fn bulk_load(&self, records: &mut dyn backend::Records) -> Result<(), Fault> {
        assert!(self.state().runs.is_empty(), "a bulk load needs an empty tree");
        assert_eq!(self.active_bytes(), 0, "the memtable would hide bulk-loaded records");
        let mut records = KEY_LAYOUT.ascending(records);
        let records = iter::from_fn(|| {
            Some(records.next().transpose()?.map(|(key, value)| {
                InternalValue::from_components(
                    key,
                    copy_value(&value),
                    BULK_LOAD_SEQNO,
                    ValueType::Value,
                )
            }))
        });
        let write = if self.throttle.has_pacer() {
            bulk_load::write_serially
        } else {
            bulk_load::write_in_parallel
        };
        self.install_flush(write(&self.dir, self.file_bytes, records)?)
    }

    /// Marks the tree's directory for removal once its last view is dropped.
    pub(crate) fn mark_obsolete(&self) {
        self.dir.content_dir.retire();
    }

    /// Cancels [`mark_obsolete`](Self::mark_obsolete).
    pub(crate) fn cancel_removal(&self) {
        self.dir.content_dir.unretire();
    }

    /// Returns the size of the active memtable, in bytes.
    pub(crate) fn active_bytes(&self) -> u64 {
        self.active.lock().size()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Locks the manifest and returns the current state, which cannot change until the guard is
    /// dropped.
    fn lock_state(&self) -> (MutexGuard<'_, TreeManifest>, Arc<TreeState>) {
        let manifest = self.manifest.lock();
        (manifest, self.state())
    }

    /// Publishes a new state to views. The manifest argument proves that the caller holds its lock.
    fn publish(
        &self,
        _locked_manifest: &TreeManifest,
        memtables: Vec<Arc<Memtable>>,
        runs: Vec<Vec<SstFile>>,
    ) {
        let next_seqno = self.next_seqno.load(Ordering::Acquire);
        let state = Arc::new(TreeState::new(memtables, runs, next_seqno, self.dir.clone()));
        let previous = std::mem::replace(&mut *self.state.lock(), state.clone());
        self.old_states.lock().push(previous);
        // If no batch was written since the newest view was taken, it can switch to the new state
        // and release the old files and memtables.
        if let Some(view) = self.newest_view.lock().upgrade() {
            view.move_to(&state);
        }
    }

    /// Frees the old states that no view pins. Returns whether any are still pinned.
    pub(crate) fn free_old_states(&self) -> bool {
        let _freeing = self.free_lock.read();
        let mut old_states = self.old_states.lock();
        // A state that only this list refers to cannot gain a reference while the list is locked.
        let unpinned =
            old_states.extract_if(.., |state| Arc::strong_count(state) == 1).collect::<Vec<_>>();
        let is_any_pinned = !old_states.is_empty();
        // Unlock first, because freeing is slow and `publish` needs the list.
        drop(old_states);
        if !unpinned.is_empty() {
            drop(unpinned);
            self.update_disk_bytes();
        }
        is_any_pinned
    }

    /// Like [`free_old_states`](Self::free_old_states), but also waits for states that other
    /// threads are freeing. Afterwards, `disk_bytes` counts only files that are still in use.
    pub(crate) fn free_old_states_and_wait(&self) {
        self.free_old_states();
        let _exclusive = self.free_lock.write();
        self.update_disk_bytes();
    }

    fn update_disk_bytes(&self) {
        self.disk_bytes.store(self.dir.disk_bytes(), Ordering::Relaxed);
    }
}

/// Returns, for each table that has files, the successor of its highest stored key.
fn table_ends(runs: &[Vec<SstFile>]) -> Vec<Vec<u8>> {
    let last_key =
        |table| table_runs(runs, table).iter().map(|run| run[run.len() - 1].last_key()).max();
    (0..=u8::MAX).filter_map(last_key).map(|key| [key, &[0]].concat()).collect()
}

#[cfg(test)]
pub(crate) mod tests;
