//! A tree: its memtables, its files, and the state that views see.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::{fs, iter};

use backend::{Batch, Fault};
use lsm_tree::{InternalValue, SeqNo, ValueType};
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::bounds::FLAT;
use crate::changes;
use crate::fault::{self, catch_damage};
use crate::file::{File, Folder};
use crate::fill;
use crate::manifest::Manifest;
use crate::memtable::{Change, Memtable};
use crate::merging::Merging;
use crate::output::Output;
use crate::pace::{Job, Pace, Throttle};
use crate::plan::{Plan, WasteLimit, affordable, choose};
use crate::redo::{self, RedoFile};
use crate::runs::{Extent, of_table, stack};
use crate::value::copied;
use crate::view::{LsmView, State};

/// The number of merges in a defragmentation that are allowed for data written in the meantime.
const MERGES_MIN: usize = 16;
/// A larger memtable is flushed, because the fixed cost of a flush matters little then.
const REDO_BYTES_MAX: u64 = 2 << 20;

/// A flush that is in a hurry syncs at most this often within its files. With a sync per megabyte,
/// a disk with slow syncs would never catch up with the writer.
const FLUSH_SYNCS: u64 = 8;

/// The sequence number of the records with which a tree is filled. Batches have higher ones.
const FILLED: SeqNo = 0;

/// A tree and its published state.
///
/// # Invariants
///
/// - `state` contains every memtable that has ever been `active` and is not in a file.
/// - A batch is in a single memtable, has a single sequence number, and becomes visible after all
///   of it is inserted.
pub(crate) struct Tree {
    folder: Arc<Folder>,
    /// The first sequence number that views do not see.
    visible: AtomicU64,
    /// The memtable that receives new batches. Locked while a batch is inserted.
    active: Mutex<Arc<Memtable>>,
    /// Locked while the next state is derived from the current one and published.
    manifest: Mutex<Manifest>,
    state: Mutex<Arc<State>>,
    /// Earlier states that views may still hold. Freeing a memtable or a file takes longer than a
    /// read may take. This list keeps a reference to each state, so that one of the engine's
    /// threads frees it.
    former: Mutex<Vec<Arc<State>>>,
    /// Shared by the threads that free such states, so that another one can wait for them.
    freeing: RwLock<()>,
    /// The newest view, if it still exists. Locked while a view is created.
    newest: Mutex<Weak<LsmView>>,
    /// The redo file of the active memtable. Locked during a flush, too.
    flushing: Mutex<Option<RedoFile>>,
    /// Locked during a merge. A flush only adds files, so those of the merge stay in their runs.
    merging: Mutex<Merging>,
    throttle: Throttle,
    /// The size at which a file ends, in bytes.
    file_bytes: u64,
    disk_bytes: AtomicU64,
}

/// The result of a search for files to merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merged {
    /// There was nothing worth merging.
    Nothing,
    /// The disk has too little space for the merge.
    NoRoom,
    /// Some files were merged.
    Some,
}

impl Tree {
    /// Opens an existing tree.
    pub(crate) fn open(folder: Arc<Folder>, merging: Merging) -> Result<Self, Fault> {
        let (manifest, listed) = Manifest::open(folder.place.path())?;
        let runs = stack(folder.open(&listed)?);
        let redone = manifest.flush_id.map(|id| redo::read(folder.place.path(), id)).transpose()?;
        redo::reserve_name(folder.place.path())?;
        let tree = Self::with_files(folder, manifest, runs, merging);
        tree.insert(redone.unwrap_or_default());
        Ok(tree)
    }

    /// Creates an empty tree in a new directory.
    pub(crate) fn create(folder: Arc<Folder>, merging: Merging) -> Result<Self, Fault> {
        let files = folder.files();
        fs::create_dir_all(&files).map_err(|error| fault::io("creating", &files, &error))?;
        Self::of_runs(folder, Vec::new(), merging)
    }

    /// Creates a tree in a new directory that has these files, which must be durable.
    pub(crate) fn of_runs(
        folder: Arc<Folder>,
        runs: Vec<Vec<File>>,
        merging: Merging,
    ) -> Result<Self, Fault> {
        let mut manifest = Manifest::new(folder.place.path());
        manifest.write(&runs)?;
        redo::reserve_name(folder.place.path())?;
        Ok(Self::with_files(folder, manifest, runs, merging))
    }

    fn with_files(
        folder: Arc<Folder>,
        manifest: Manifest,
        runs: Vec<Vec<File>>,
        merging: Merging,
    ) -> Self {
        let highest = runs.iter().flatten().map(|file| file.get_highest_seqno()).max();
        let (next, active) = (highest.unwrap_or(FILLED) + 1, Arc::new(Memtable::new()));
        let state = State::new(vec![active.clone()], runs, next, folder.clone());
        Self {
            visible: AtomicU64::new(next),
            active: Mutex::new(active),
            manifest: Mutex::new(manifest),
            state: Mutex::new(Arc::new(state)),
            former: Mutex::default(),
            freeing: RwLock::default(),
            newest: Mutex::default(),
            flushing: Mutex::default(),
            file_bytes: merging.file_bytes,
            throttle: merging.throttle.clone(),
            merging: Mutex::new(merging),
            disk_bytes: AtomicU64::new(folder.disk_bytes()),
            folder,
        }
    }

    /// Returns a view of all visible data.
    pub(crate) fn view(&self) -> Arc<LsmView> {
        let mut newest = self.newest.lock();
        // The state must be read before the number. Each state contains everything that was visible
        // when it was published. A newer state may lack versions that only lower sequence numbers
        // see.
        let state = self.state();
        let visible = self.visible.load(Ordering::Acquire);
        let same = newest.upgrade().filter(|view| view.sees_all_below(visible));
        same.unwrap_or_else(|| {
            let view = Arc::new(LsmView::of(state, visible));
            *newest = Arc::downgrade(&view);
            view
        })
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.state.lock().clone()
    }

    /// Inserts a batch and makes it visible. Must not be called concurrently.
    pub(crate) fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.throttle.wrote(batch.bytes());
        let changes = changes::of(batch, &*self.view())?;
        self.insert(changes);
        Ok(())
    }

    pub(crate) fn insert(&self, changes: Vec<Change>) {
        let active = self.active.lock();
        assert!(self.state.lock().shows(&active), "the published state lacks the active memtable");
        let seqno = self.visible.load(Ordering::Acquire);
        active.insert(changes, seqno);
        self.visible.store(seqno + 1, Ordering::Release);
    }

    /// Makes the data in memory durable in the redo file. Returns `false` if it needs a flush.
    pub(crate) fn append_to_redo(&self) -> Result<bool, Fault> {
        let mut redo = self.flushing.lock();
        let (flush_id, state) = (self.manifest.lock().flush_id, self.state());
        let (Some(flush_id), [memtable]) = (flush_id, &state.memtables[..]) else {
            return Ok(false);
        };
        let versions = {
            let _between_batches = self.active.lock();
            if memtable.size() > REDO_BYTES_MAX {
                return Ok(false);
            }
            Vec::from_iter(memtable.versions_from(redo.as_ref().map_or(0, |file| file.versions)))
        };
        if !versions.is_empty() {
            // After a failure, the next call starts a new file.
            let tree = self.folder.place.path();
            *redo = Some(match redo.take() {
                Some(file) => file.append(tree, &versions)?,
                None => RedoFile::create(tree, flush_id, &versions)?,
            });
        }
        Ok(true)
    }

    /// Writes all data in memory to files and syncs them. If the disk lacks space, the data stays
    /// in memory.
    pub(crate) fn flush(&self) -> Result<(), Fault> {
        let mut redo = self.flushing.lock();
        *redo = None;
        // An earlier attempt may have sealed a memtable without finding disk space for it.
        self.write_sealed()?;
        self.seal();
        self.write_sealed()?;
        redo::discard(self.folder.place.path())
    }

    /// Replaces the active memtable, unless it is empty.
    fn seal(&self) {
        let (manifest, state) = self.lock();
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
    fn write_sealed(&self) -> Result<(), Fault> {
        let Some(sealed) = self.state().memtables.get(1).cloned() else { return Ok(()) };
        // Records beyond the end of a table get their own file, which then overlaps no other.
        let ends = table_ends(&self.state().runs);
        let cuts: Vec<&[u8]> = ends.iter().map(Vec::as_slice).collect();
        let mut output = Output::new(&self.folder, self.file_bytes, &cuts);
        output.unsynced_bytes_max = output.unsynced_bytes_max.max(sealed.size() / FLUSH_SYNCS);
        let mut pace = Pace::new(Job::Flush, self.throttle.clone());
        for record in sealed.newest() {
            pace.worked(record.key.user_key.len() + record.value.len());
            output.has_time = pace.spares_disk();
            output.push(record)?;
        }
        self.add(output.finish()?)?;
        self.free_former();
        Ok(())
    }

    /// Puts files on top of the others, in place of the sealed memtable.
    fn add(&self, files: Vec<File>) -> Result<(), Fault> {
        let (mut manifest, state) = self.lock();
        let runs = stack(state.runs.iter().flatten().cloned().chain(files));
        manifest.write_flushed(&runs)?;
        self.publish(&manifest, state.memtables[..1].to_vec(), runs);
        self.measure();
        Ok(())
    }

    /// Merges the few files that need it most.
    pub(crate) fn merge(&self, waste_limit: WasteLimit) -> Result<Merged, Fault> {
        let merging = self.merging.lock();
        // The runs are copied, because the state would keep its memtables during the merge.
        let runs = self.state().runs.clone();
        let Some(plan) = choose(&runs, self.file_bytes, waste_limit) else {
            return Ok(Merged::Nothing);
        };
        let room = &merging.room;
        let begin = if waste_limit == WasteLimit::Minimal { room.look() } else { room.begin() };
        let Some(begin) = begin else { return Ok(Merged::NoRoom) };
        let plan = affordable(plan, &runs, self.file_bytes, begin.spare);
        let files = catch_damage(|| merging.run(&self.folder, &plan))
            .unwrap_or_else(|panic| Err(fault::corrupt(self.folder.place.path(), panic)));
        match files.and_then(|files| self.exchange(&plan, files)) {
            Err(Fault::Full { .. }) => {
                room.ran_out(begin);
                return Ok(Merged::NoRoom);
            }
            exchanged => exchanged?,
        }
        drop(runs);
        self.free_former();
        self.measure();
        Ok(Merged::Some)
    }

    /// Replaces the files of a merge with its result.
    fn exchange(&self, plan: &Plan<File>, files: Vec<File>) -> Result<(), Fault> {
        let (mut manifest, state) = self.lock();
        let merged = plan.parts.concat();
        let ids: HashSet<_> = merged.iter().map(|file| file.id()).collect();
        let mut runs = state.runs.clone();
        debug_assert!(
            ids.iter().all(|id| runs.iter().flatten().any(|file| file.id() == *id)),
            "not all merge inputs are in the tree: {ids:?}"
        );
        runs[plan.lowest].extend(files);
        let runs = stack(runs.into_iter().flatten().filter(|file| !ids.contains(&file.id())));
        manifest.write(&runs)?;
        merged.iter().for_each(File::retire);
        self.publish(&manifest, state.memtables.clone(), runs);
        Ok(())
    }

    /// Merges files until they contain few deleted and superseded records.
    pub(crate) fn defragment(&self) -> Result<Merged, Fault> {
        // The limit ends the loop even if records are written faster than files are merged.
        let files: usize = self.state().runs.iter().map(Vec::len).sum();
        for _ in 0..MERGES_MIN + 2 * files {
            match self.merge(WasteLimit::Minimal)? {
                Merged::Some => {}
                ended => return Ok(ended),
            }
        }
        Ok(Merged::Some)
    }

    /// Fills an empty tree with records in ascending order and makes them durable.
    pub(crate) fn fill(&self, records: &mut dyn backend::Records) -> Result<(), Fault> {
        assert!(self.state().runs.is_empty(), "only an empty tree can be filled");
        assert_eq!(self.active_bytes(), 0, "the memtable would hide bulk-loaded records");
        let mut records = FLAT.ascending(records);
        let records = iter::from_fn(|| {
            Some(records.next().transpose()?.map(|(key, value)| {
                InternalValue::from_components(key, copied(&value), FILLED, ValueType::Value)
            }))
        });
        let write = if self.throttle.has_pacer() { fill::beside_requests } else { fill::alone };
        self.add(write(&self.folder, self.file_bytes, records)?)
    }

    /// Lets the tree's directory be removed when its last view is dropped.
    pub(crate) fn retire(&self) {
        self.folder.place.retire();
    }

    /// Cancels [`retire`](Self::retire).
    pub(crate) fn keep(&self) {
        self.folder.place.keep();
    }

    /// The size of the active memtable, in bytes.
    pub(crate) fn active_bytes(&self) -> u64 {
        self.active.lock().size()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Returns the current state, which stays current until the manifest is unlocked.
    fn lock(&self) -> (MutexGuard<'_, Manifest>, Arc<State>) {
        let manifest = self.manifest.lock();
        (manifest, self.state())
    }

    /// Publishes a new state to views.
    fn publish(&self, _locked: &Manifest, memtables: Vec<Arc<Memtable>>, runs: Vec<Vec<File>>) {
        let visible = self.visible.load(Ordering::Acquire);
        let state = Arc::new(State::new(memtables, runs, visible, self.folder.clone()));
        let before = std::mem::replace(&mut *self.state.lock(), state.clone());
        self.former.lock().push(before);
        // As long as no batch is written, the newest view can use the new state, so it need not
        // keep the old files and memtables alive.
        if let Some(view) = self.newest.lock().upgrade() {
            view.move_to(&state);
        }
    }

    /// Frees the states that no view holds. Returns whether views still hold earlier states.
    pub(crate) fn free_former(&self) -> bool {
        let _freeing = self.freeing.read();
        let mut former = self.former.lock();
        // While the list is locked, a state that only the list refers to gets no new reference.
        let free = former.extract_if(.., |state| Arc::strong_count(state) == 1).collect::<Vec<_>>();
        let are_held = !former.is_empty();
        // The list is unlocked first, because freeing takes long and `publish` needs the list.
        drop(former);
        if !free.is_empty() {
            drop(free);
            self.measure();
        }
        are_held
    }

    /// Like [`free_former`](Self::free_former), but also waits for the states that other threads
    /// free. The size on the disk then includes no file that nothing reads.
    pub(crate) fn settle(&self) {
        self.free_former();
        let _alone = self.freeing.write();
        self.measure();
    }

    fn measure(&self) {
        self.disk_bytes.store(self.folder.disk_bytes(), Ordering::Relaxed);
    }
}

/// For each table that has files, the lowest key above them.
fn table_ends(runs: &[Vec<File>]) -> Vec<Vec<u8>> {
    let last = |table| of_table(runs, table).iter().map(|run| run[run.len() - 1].last()).max();
    (0..=u8::MAX).filter_map(last).map(|key| [key, &[0]].concat()).collect()
}

#[cfg(test)]
pub(crate) mod tests;
