//! A tree: its memtables, its files, and the state that views see.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::{fs, iter};

use backend::{Batch, Fault};
use lsm_tree::{InternalValue, SeqNo, ValueType};
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::bounds::FLAT;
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

/// The number of merges in a defragmentation that are allowed for data written in the meantime.
const EXTRA_MERGES: usize = 16;
/// A larger memtable is flushed, because the fixed cost of a flush matters little then.
const REDO_BYTES_MAX: u64 = 2 << 20;

/// A flush that is in a hurry syncs at most this often within its files. With a sync per megabyte,
/// a disk with slow syncs would never catch up with the writer.
const FLUSH_SYNCS_MAX: u64 = 8;

/// The sequence number of the records with which a tree is filled. Batches have higher ones.
const BULK_LOAD_SEQNO: SeqNo = 0;

/// A tree and its published state.
///
/// # Invariants
///
/// - `state` contains every memtable that has ever been `active` and is not in a file.
/// - A batch is in a single memtable, has a single sequence number, and becomes visible after all
///   of it is inserted.
pub(crate) struct LsmTree {
    dir: Arc<TreeDir>,
    /// The first sequence number that views do not see.
    next_seqno: AtomicU64,
    /// The memtable that receives new batches. Locked while a batch is inserted.
    active: Mutex<Arc<Memtable>>,
    /// Locked while the next state is derived from the current one and published.
    manifest: Mutex<TreeManifest>,
    state: Mutex<Arc<TreeState>>,
    /// Earlier states that views may still hold. Freeing a memtable or a file takes longer than a
    /// read may take. This list keeps a reference to each state, so that one of the engine's
    /// threads frees it.
    old_states: Mutex<Vec<Arc<TreeState>>>,
    /// Shared by the threads that free such states, so that another one can wait for them.
    free_lock: RwLock<()>,
    /// The newest view, if it still exists. Locked while a view is created.
    newest_view: Mutex<Weak<LsmView>>,
    /// The redo file of the active memtable. Locked during a flush, too.
    redo_file: Mutex<Option<RedoFile>>,
    /// Locked during a merge. A flush only adds files, so those of the merge stay in their runs.
    merge_context: Mutex<MergeContext>,
    throttle: IoThrottle,
    /// The size at which a file ends, in bytes.
    file_bytes: u64,
    disk_bytes: AtomicU64,
}

/// The result of a search for files to merge.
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
    /// Opens an existing tree.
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
        let files = dir.sst_dir();
        fs::create_dir_all(&files).map_err(|error| fault::io("creating", &files, &error))?;
        Self::from_runs(dir, Vec::new(), merge_context)
    }

    /// Creates a tree in a new directory that has these files, which must be durable.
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
        let highest = runs.iter().flatten().map(|file| file.get_highest_seqno()).max();
        let (next, active) = (highest.unwrap_or(BULK_LOAD_SEQNO) + 1, Arc::new(Memtable::new()));
        let state = TreeState::new(vec![active.clone()], runs, next, dir.clone());
        Self {
            next_seqno: AtomicU64::new(next),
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
        // The state must be read before the number. Each state contains everything that was visible
        // when it was published. A newer state may lack versions that only lower sequence numbers
        // see.
        let state = self.state();
        let next_seqno = self.next_seqno.load(Ordering::Acquire);
        let reusable = newest.upgrade().filter(|view| view.is_at(next_seqno));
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

    /// Makes the data in memory durable in the redo file. Returns `false` if it needs a flush.
    pub(crate) fn append_to_redo(&self) -> Result<bool, Fault> {
        let mut redo = self.redo_file.lock();
        let (flush_id, state) = (self.manifest.lock().flush_id, self.state());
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
            // After a failure, the next call starts a new file.
            let tree_dir = self.dir.content_dir.path();
            *redo = Some(match redo.take() {
                Some(file) => file.append(tree_dir, &versions)?,
                None => RedoFile::create(tree_dir, flush_id, &versions)?,
            });
        }
        Ok(true)
    }

    /// Writes all data in memory to files and syncs them. If the disk lacks space, the data stays
    /// in memory.
    pub(crate) fn flush(&self) -> Result<(), Fault> {
        let mut redo = self.redo_file.lock();
        *redo = None;
        // An earlier attempt may have sealed a memtable without finding disk space for it.
        self.flush_sealed()?;
        self.seal();
        self.flush_sealed()?;
        redo::discard(self.dir.content_dir.path())
    }

    /// Replaces the active memtable, unless it is empty.
    fn seal(&self) {
        let (manifest, state) = self.lock_state();
        assert_eq!(state.memtables.len(), 1, "sealing would drop an unflushed memtable");
        if state.memtables[0].size() > 0 {
            let next = Arc::new(Memtable::new());
            let memtables = vec![next.clone(), state.memtables[0].clone()];
            // The state must contain the new memtable before a batch is inserted into it.
            self.publish(&manifest, memtables, state.runs.clone());
            // This waits for the current batch, so the sealed memtable contains only whole batches.
            *self.active.lock() = next;
        }
    }

    /// Writes the sealed memtable, if there is one.
    fn flush_sealed(&self) -> Result<(), Fault> {
        let Some(sealed) = self.state().memtables.get(1).cloned() else { return Ok(()) };
        // Records beyond the end of a table get their own file, which then overlaps no other.
        let ends = table_ends(&self.state().runs);
        let split_keys: Vec<&[u8]> = ends.iter().map(Vec::as_slice).collect();
        let mut output = SstWriter::new(&self.dir, self.file_bytes, &split_keys);
        output.unsynced_bytes_max = output.unsynced_bytes_max.max(sealed.size() / FLUSH_SYNCS_MAX);
        let mut pacer = JobPacer::new(JobKind::Flush, self.throttle.clone());
        for record in sealed.latest_records() {
            pacer.account(record.key.user_key.len() + record.value.len());
            output.syncs_often = pacer.syncs_often();
            output.push(record)?;
        }
        self.install_flush(output.finish()?)?;
        self.free_old_states();
        Ok(())
    }

    /// Puts files on top of the others, in place of the sealed memtable.
    fn install_flush(&self, files: Vec<SstFile>) -> Result<(), Fault> {
        let (mut manifest, state) = self.lock_state();
        let runs = build_runs(state.runs.iter().flatten().cloned().chain(files));
        manifest.write_flushed(&runs)?;
        self.publish(&manifest, state.memtables[..1].to_vec(), runs);
        self.update_disk_bytes();
        Ok(())
    }

    /// Merges the few files that need it most.
    pub(crate) fn merge(&self, garbage_limit: GarbageLimit) -> Result<MergeOutcome, Fault> {
        let merge_context = self.merge_context.lock();
        // The runs are copied, because the state would keep its memtables during the merge.
        let runs = self.state().runs.clone();
        let Some(plan) = choose_merge(&runs, self.file_bytes, garbage_limit) else {
            return Ok(MergeOutcome::NotNeeded);
        };
        let space = &merge_context.space;
        let attempt = if garbage_limit == GarbageLimit::Minimal {
            space.try_start_now()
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

    /// Replaces the files of a merge with its result.
    fn install_merge(&self, plan: &MergePlan<SstFile>, files: Vec<SstFile>) -> Result<(), Fault> {
        let (mut manifest, state) = self.lock_state();
        let merged = plan.inputs.concat();
        let ids: HashSet<_> = merged.iter().map(|file| file.id()).collect();
        let mut runs = state.runs.clone();
        debug_assert!(
            ids.iter().all(|id| runs.iter().flatten().any(|file| file.id() == *id)),
            "not all merge inputs are in the tree: {ids:?}"
        );
        runs[plan.target_run].extend(files);
        let runs = build_runs(runs.into_iter().flatten().filter(|file| !ids.contains(&file.id())));
        manifest.write(&runs)?;
        merged.iter().for_each(SstFile::mark_obsolete);
        self.publish(&manifest, state.memtables.clone(), runs);
        Ok(())
    }

    /// Merges files until they contain few deleted and superseded records.
    pub(crate) fn defragment(&self) -> Result<MergeOutcome, Fault> {
        // The limit ends the loop even if records are written faster than files are merged.
        let files: usize = self.state().runs.iter().map(Vec::len).sum();
        for _ in 0..EXTRA_MERGES + 2 * files {
            match self.merge(GarbageLimit::Minimal)? {
                MergeOutcome::Completed => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(MergeOutcome::Completed)
    }

    /// Fills an empty tree with records in ascending order and makes them durable.
    pub(crate) fn bulk_load(&self, records: &mut dyn backend::Records) -> Result<(), Fault> {
        assert!(self.state().runs.is_empty(), "only an empty tree can be filled");
        assert_eq!(self.active_bytes(), 0, "the memtable would hide bulk-loaded records");
        let mut records = FLAT.ascending(records);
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

    /// Lets the tree's directory be removed when its last view is dropped.
    pub(crate) fn mark_obsolete(&self) {
        self.dir.content_dir.retire();
    }

    /// Cancels [`mark_obsolete`](Self::mark_obsolete).
    pub(crate) fn keep(&self) {
        self.dir.content_dir.keep();
    }

    /// The size of the active memtable, in bytes.
    pub(crate) fn active_bytes(&self) -> u64 {
        self.active.lock().size()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Returns the current state, which stays current until the manifest is unlocked.
    fn lock_state(&self) -> (MutexGuard<'_, TreeManifest>, Arc<TreeState>) {
        let manifest = self.manifest.lock();
        (manifest, self.state())
    }

    /// Publishes a new state to views.
    fn publish(
        &self,
        _locked: &TreeManifest,
        memtables: Vec<Arc<Memtable>>,
        runs: Vec<Vec<SstFile>>,
    ) {
        let next_seqno = self.next_seqno.load(Ordering::Acquire);
        let state = Arc::new(TreeState::new(memtables, runs, next_seqno, self.dir.clone()));
        let previous = std::mem::replace(&mut *self.state.lock(), state.clone());
        self.old_states.lock().push(previous);
        // As long as no batch is written, the newest view can use the new state, so it need not
        // keep the old files and memtables alive.
        if let Some(view) = self.newest_view.lock().upgrade() {
            view.move_to(&state);
        }
    }

    /// Frees the states that no view holds. Returns whether views still hold earlier states.
    pub(crate) fn free_old_states(&self) -> bool {
        let _freeing = self.free_lock.read();
        let mut old_states = self.old_states.lock();
        // While the list is locked, a state that only the list refers to gets no new reference.
        let unpinned =
            old_states.extract_if(.., |state| Arc::strong_count(state) == 1).collect::<Vec<_>>();
        let is_any_pinned = !old_states.is_empty();
        // The list is unlocked first, because freeing takes long and `publish` needs the list.
        drop(old_states);
        if !unpinned.is_empty() {
            drop(unpinned);
            self.update_disk_bytes();
        }
        is_any_pinned
    }

    /// Like [`free_old_states`](Self::free_old_states), but also waits for the states that other threads
    /// free. The size on the disk then includes no file that nothing reads.
    pub(crate) fn free_and_wait(&self) {
        self.free_old_states();
        let _exclusive = self.free_lock.write();
        self.update_disk_bytes();
    }

    fn update_disk_bytes(&self) {
        self.disk_bytes.store(self.dir.disk_bytes(), Ordering::Relaxed);
    }
}

/// For each table that has files, the lowest key above them.
fn table_ends(runs: &[Vec<SstFile>]) -> Vec<Vec<u8>> {
    let last =
        |table| table_runs(runs, table).iter().map(|run| run[run.len() - 1].last_key()).max();
    (0..=u8::MAX).filter_map(last).map(|key| [key, &[0]].concat()).collect()
}

#[cfg(test)]
pub(crate) mod tests;
