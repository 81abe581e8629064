//! An in-memory file system for testing the WAL. It injects crashes, torn writes and I/O errors,
//! deterministically from a seed.
//!
//! A *crash* is a power failure, which can lose unsynced data. A *kill* only terminates the
//! processes that use the disk. *Damage* is silent corruption, caused by a flipped bit or by a
//! misdirected write (one that lands in the wrong sector).

mod inode;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Component, Path};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::{File, Files};
use inode::{DirectoryChange, DirectoryData, DiskRng, FileData, Inode, Sector};

const ROOT: u64 = 0;

/// Files and directories in memory, with a page cache that a crash discards. Clones refer to the
/// same disk.
///
/// File data, file lengths and directory entries are durable after a sync of their file or
/// directory. At a crash, the seed decides independently for each unsynced sector, length and
/// directory change whether it survives. So a file can keep its new length and lose its content, or
/// keep both and lose its directory entry. The same seed and the same calls produce the same disk.
#[derive(Clone)]
pub struct SimulatedDisk(Arc<Mutex<SimulatedDiskState>>);

/// The kinds of calls to a disk, for [`SimulatedDisk::fail_next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskCallKind {
    /// Reading a file or a directory.
    Read,
    /// Writing, truncating or allocating.
    Write,
    /// Creating, renaming or removing.
    Namespace,
    /// Syncing a file or a directory.
    Sync,
}

/// Counters of the injected failures whose effects the code under test cannot observe directly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HiddenFailures {
    /// Truncated files that had their old length again after a crash.
    pub truncations_undone: u64,
    /// Extended files whose new length a crash discarded.
    pub lengths_lost: u64,
    /// Writes of which one sector landed at the wrong location.
    pub misdirected: u64,
    /// Directory changes (creations, renames and removals) that a crash discarded.
    pub names_lost: u64,
    /// Discarded directory changes for which a later change in the same directory survived.
    pub names_reordered: u64,
    /// Failed syncs after which dirty pages were dropped.
    pub pages_dropped: u64,
    /// Files that lost all their unsynced sectors in a crash.
    pub writes_lost: u64,
    /// Writes that failed after some of their data was written.
    pub writes_short: u64,
    /// Files that lost some of their unsynced sectors in a crash.
    pub writes_torn: u64,
}

#[derive(Clone)]
struct SimulatedDiskState {
    random: DiskRng,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    next_handle: u64,
    /// Incremented by each crash or kill. Handles opened before that return errors.
    boot_count: u64,
    /// The number of calls so far that change or sync something.
    change_count: u64,
    /// The value of `change_count` at which the power fails, if a failure is scheduled.
    power_off_at: Option<u64>,
    /// The kind of call that fails next, if a failure is scheduled.
    failing_call: Option<DiskCallKind>,
    /// Whether the next write is misdirected.
    misdirect_pending: bool,
    capacity: u64,
    /// Whether any call has failed since the last crash or kill.
    has_failed: bool,
    hidden_failures: HiddenFailures,
}

struct SimulatedFile {
    disk: SimulatedDisk,
    inode: u64,
    handle_id: u64,
    boot_count: u64,
}

impl SimulatedDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(SimulatedDiskState {
            random: DiskRng(seed),
            inodes: BTreeMap::from([(ROOT, Inode::Directory(DirectoryData::default()))]),
            next_inode: ROOT + 1,
            next_handle: 0,
            boot_count: 0,
            change_count: 0,
            power_off_at: None,
            failing_call: None,
            misdirect_pending: false,
            capacity: u64::MAX,
            has_failed: false,
            hidden_failures: HiddenFailures::default(),
        })))
    }

    /// Simulates a power failure and a restart. The seed decides which unsynced changes survive.
    /// Open handles return errors afterwards, and all locks are released.
    pub fn crash(&self) {
        self.state().crash();
    }

    /// Simulates killing the processes that use the disk, without a power failure. Unsynced changes
    /// stay visible, and they stay unsynced.
    pub fn kill(&self) {
        self.state().kill_processes();
    }

    /// Returns the number of calls so far that changed or synced something.
    #[must_use]
    pub fn change_count(&self) -> u64 {
        self.state().change_count
    }

    /// Makes the power fail after `changes` more calls that change or sync something. The next such
    /// call may or may not take effect. It returns an error, and so does every later call until
    /// [`Self::crash`].
    pub fn power_off_after(&self, changes: u64) {
        let mut state = self.state();
        state.power_off_at = Some(state.change_count + changes);
    }

    /// Makes the power fail during the next call that changes or syncs something, unless a failure
    /// is scheduled earlier. Processes that still run cannot change anything afterwards.
    pub fn power_off_now(&self) {
        let mut state = self.state();
        let now = state.change_count;
        state.power_off_at = Some(state.power_off_at.map_or(now, |last| last.min(now)));
    }

    /// Misdirects one sector of the next write: the data overwrites another sector of the same or
    /// another file, and the intended sector keeps its old content. The write reports success.
    /// [`Self::hidden_failures`] counts the misdirected writes.
    pub fn misdirect_next(&self) {
        self.state().misdirect_pending = true;
    }

    /// Returns whether the misdirected write that [`Self::misdirect_next`] requested is still
    /// pending.
    #[must_use]
    pub fn is_misdirect_pending(&self) -> bool {
        self.state().misdirect_pending
    }

    /// Returns whether any call has failed since the last crash or kill.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.state().has_failed
    }

    /// Returns whether any file contains a damaged byte: one that [`Self::flip_bits`] changed, or
    /// that a misdirected write replaced or failed to write. The damage disappears when the byte is
    /// overwritten or truncated, or when the file is removed.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let state = self.state();
        let mut files = state.inodes.values().filter_map(Inode::file);
        files.any(FileData::is_damaged)
    }

    /// Accepts the current content as correct, so that [`Self::is_damaged`] returns `false`.
    pub fn forget_damage(&self) {
        self.state()
            .inodes
            .values_mut()
            .filter_map(Inode::file_mut)
            .for_each(FileData::forget_damage);
    }

    /// Returns a copy of the disk without the damage, on which no failures are scheduled. Returns
    /// `None` if this disk has no damage.
    #[must_use]
    pub fn without_damage(&self) -> Option<Self> {
        if !self.is_damaged() {
            return None;
        }
        let mut state = self.state().clone();
        state.inodes.values_mut().filter_map(Inode::file_mut).for_each(FileData::repair_damage);
        state.capacity = u64::MAX;
        state.kill_processes();
        Some(Self(Arc::new(Mutex::new(state))))
    }

    /// Returns the counts of the failures injected so far.
    #[must_use]
    pub fn hidden_failures(&self) -> HiddenFailures {
        self.state().hidden_failures
    }

    /// Makes the next call of this kind fail. A failed write may have written some of its data. A
    /// failed sync loses some of the unsynced data, and the next sync does not report that.
    pub fn fail_next(&self, call: DiskCallKind) {
        self.state().failing_call = Some(call);
    }

    /// Limits the sum of the lengths of all files.
    pub fn set_capacity(&self, bytes: u64) {
        self.state().capacity = bytes;
    }

    /// Simulates bit rot by flipping `bits` in one byte, both on disk and in the page cache.
    ///
    /// # Errors
    ///
    /// Returns an error if the file has no such byte.
    pub fn flip_bits(&self, path: &Path, offset: u64, bits: u8) -> io::Result<()> {
        let mut state = self.state();
        let inode = state.find(path)?;
        if !state.file_data(inode)?.flip_bits(offset, bits) {
            return Err(io_error(io::ErrorKind::InvalidInput, "the file has no such byte"));
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, SimulatedDiskState> {
        self.0.lock()
    }

    fn new_handle(&self, state: &mut SimulatedDiskState, inode: u64) -> io::Result<Box<dyn File>> {
        state.file_data(inode)?.handles += 1;
        state.next_handle += 1;
        let handle = state.next_handle;
        let boot_count = state.boot_count;
        Ok(Box::new(SimulatedFile { disk: self.clone(), inode, handle_id: handle, boot_count }))
    }
}

impl Files for SimulatedDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut state = self.state();
        state.check_read()?;
        let inode = state.find(path)?;
        self.new_handle(&mut state, inode)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut state = self.state();
        let outcome = state.next_outcome(DiskCallKind::Namespace)?;
        let (parent, name) = state.parent(path)?;
        let existing = state.directory(parent)?.names.get(&name).copied();
        let inode = match existing {
            Some(inode) => inode,
            None => {
                let inode = state.add_inode(Inode::File(FileData::default()));
                let added = Some((name, inode));
                state.directory(parent)?.apply_change(DirectoryChange { removed: None, added });
                inode
            }
        };
        state.file_data(inode)?.set_length(0);
        outcome.into_result()?;
        self.new_handle(&mut state, inode)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let outcome = state.next_outcome(DiskCallKind::Namespace)?;
        if let Ok(inode) = state.find(path) {
            state.directory(inode)?;
            return outcome.into_result();
        }
        let (parent, name) = state.parent(path)?;
        let inode = state.add_inode(Inode::Directory(DirectoryData::default()));
        state
            .directory(parent)?
            .apply_change(DirectoryChange { removed: None, added: Some((name, inode)) });
        outcome.into_result()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut state = self.state();
        state.check_read()?;
        let inode = state.find(path)?;
        Ok(state.directory(inode)?.names.keys().cloned().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let outcome = state.next_outcome(DiskCallKind::Namespace)?;
        let inode = state.find(from)?;
        let (parent, removed) = state.parent(from)?;
        let (parent_to, added) = state.parent(to)?;
        assert_eq!(parent, parent_to, "cannot rename across directories");
        let replaced = state.directory(parent)?.names.get(&added).copied();
        if let Some(Inode::Directory(replaced)) =
            replaced.and_then(|inode| state.inodes.get(&inode))
            && !replaced.names.is_empty()
        {
            return Err(io_error(io::ErrorKind::DirectoryNotEmpty, "the directory is not empty"));
        }
        let change = DirectoryChange { removed: Some(removed), added: Some((added, inode)) };
        state.directory(parent)?.apply_change(change);
        outcome.into_result()
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let outcome = state.next_outcome(DiskCallKind::Namespace)?;
        let inode = state.find(path)?;
        state.file_data(inode)?;
        let (parent, name) = state.parent(path)?;
        state.directory(parent)?.apply_change(DirectoryChange { removed: Some(name), added: None });
        outcome.into_result()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let outcome = state.next_outcome(DiskCallKind::Sync)?;
        let inode = state.find(path)?;
        if outcome == DiskCallOutcome::Done || state.random.coin_flip() {
            state.directory(inode)?.persist();
            state.remove_orphans();
        }
        outcome.into_result()
    }

    fn run_in_background(&self, task: Box<dyn FnOnce() + Send>) {
        task();
    }
}

impl File for SimulatedFile {
    fn lock(&self) -> io::Result<bool> {
        self.with_file(|_, content| {
            let owner = *content.locked_by.get_or_insert(self.handle_id);
            Ok(owner == self.handle_id)
        })
    }

    fn length(&self) -> io::Result<u64> {
        self.with_file(|_, content| Ok(content.len))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.disk.state().check_read()?;
        self.with_file(|_, content| Ok(content.read(buffer, offset)))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let outcome = self.start_change(DiskCallKind::Write, offset + bytes.len() as u64)?;
        let end = offset + bytes.len() as u64;
        let old_content = self.disk.state().pick_misdirected_sector(self.inode, offset..end);
        let mut is_short = false;
        let result = self.with_file(|random, content| {
            let written_bytes = match outcome {
                DiskCallOutcome::Failed => {
                    inode::whole_sector_prefix(offset, random.below(bytes.len() as u64 + 1))
                }
                DiskCallOutcome::Done | DiskCallOutcome::PowerLost => bytes.len() as u64,
            };
            is_short = 0 < written_bytes && written_bytes < bytes.len() as u64;
            let written_bytes = usize::try_from(written_bytes).expect("at most `bytes.len()`");
            content.write(&bytes[..written_bytes], offset, random);
            outcome.into_result()
        });
        let mut disk = self.disk.state();
        disk.hidden_failures.writes_short += u64::from(is_short);
        if let Some((sector, old_content)) =
            old_content.filter(|_| outcome == DiskCallOutcome::Done)
        {
            disk.misdirect(self.inode, sector, &old_content);
        }
        result
    }

    fn set_length(&self, len: u64) -> io::Result<()> {
        let outcome = self.start_change(DiskCallKind::Write, len)?;
        self.with_file(|_, content| {
            if outcome != DiskCallOutcome::Failed {
                content.set_length(len);
            }
            outcome.into_result()
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let outcome = self.start_change(DiskCallKind::Write, len)?;
        self.with_file(|_, content| {
            if outcome != DiskCallOutcome::Failed {
                content.len = content.len.max(len);
            }
            outcome.into_result()
        })
    }

    fn sync(&self) -> io::Result<()> {
        let outcome = self.start_change(DiskCallKind::Sync, 0)?;
        let mut dropped = false;
        let result = self.with_file(|random, content| {
            match outcome {
                DiskCallOutcome::Done => content.persist(|_| true, || true),
                DiskCallOutcome::PowerLost => content.persist_random_subset(random),
                DiskCallOutcome::Failed => dropped = content.fail_sync(random),
            }
            outcome.into_result()
        });
        self.disk.state().hidden_failures.pages_dropped += u64::from(dropped);
        result
    }
}

impl SimulatedFile {
    /// Decides the outcome of a call that leaves the file at least `len` bytes long. Fails if that
    /// would exceed the disk's capacity.
    fn start_change(&self, call: DiskCallKind, len: u64) -> io::Result<DiskCallOutcome> {
        let mut disk = self.disk.state();
        disk.check_not_restarted(self.boot_count)?;
        let grown = len.saturating_sub(disk.file_data(self.inode)?.len);
        if grown > 0 && disk.used_bytes() + grown > disk.capacity {
            disk.has_failed = true;
            return Err(io_error(io::ErrorKind::StorageFull, "no room"));
        }
        disk.next_outcome(call)
    }

    fn with_file<T>(
        &self,
        operation: impl FnOnce(&mut DiskRng, &mut FileData) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut disk = self.disk.state();
        disk.check_not_restarted(self.boot_count)?;
        let SimulatedDiskState { inodes, random, .. } = &mut *disk;
        match inodes.get_mut(&self.inode) {
            Some(Inode::File(content)) => operation(random, content),
            _ => Err(io_error(io::ErrorKind::NotFound, "no such file")),
        }
    }
}

impl Drop for SimulatedFile {
    fn drop(&mut self) {
        let mut disk = self.disk.state();
        // A crash or `kill` has already closed this handle and released its lock.
        if disk.boot_count != self.boot_count {
            return;
        }
        if let Ok(content) = disk.file_data(self.inode) {
            content.handles -= 1;
            content.locked_by = content.locked_by.filter(|owner| *owner != self.handle_id);
        }
    }
}

/// The simulated outcome of a call that changes or syncs something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskCallOutcome {
    Done,
    /// The power fails during the call. The change may have happened, and the caller gets an error.
    PowerLost,
    /// The disk reports a failure.
    Failed,
}

impl DiskCallOutcome {
    fn into_result(self) -> io::Result<()> {
        match self {
            Self::Done => Ok(()),
            Self::PowerLost => Err(no_power()),
            Self::Failed => Err(disk_failed()),
        }
    }
}

impl SimulatedDiskState {
    /// Counts a call that changes or syncs something, and decides its outcome.
    fn next_outcome(&mut self, call: DiskCallKind) -> io::Result<DiskCallOutcome> {
        let call_number = self.change_count;
        self.change_count += 1;
        if self.failing_call != Some(call)
            && self.power_off_at.is_none_or(|power_off_call| call_number < power_off_call)
        {
            return Ok(DiskCallOutcome::Done);
        }
        self.has_failed = true;
        match self.power_off_at {
            Some(power_off_call) if call_number > power_off_call => return Err(no_power()),
            Some(power_off_call) if call_number == power_off_call => {
                return Ok(DiskCallOutcome::PowerLost);
            }
            _ => {}
        }
        self.failing_call = None;
        match call {
            // A directory change is atomic, so it fails without any effect. The other calls can
            // fail halfway.
            DiskCallKind::Namespace => Err(disk_failed()),
            DiskCallKind::Read | DiskCallKind::Sync | DiskCallKind::Write => {
                Ok(DiskCallOutcome::Failed)
            }
        }
    }

    fn check_read(&mut self) -> io::Result<()> {
        if self.power_off_at.is_some_and(|last| self.change_count > last) {
            self.has_failed = true;
            return Err(no_power());
        }
        if self.failing_call == Some(DiskCallKind::Read) {
            self.failing_call = None;
            self.has_failed = true;
            return Err(disk_failed());
        }
        Ok(())
    }

    fn check_not_restarted(&self, boot_count: u64) -> io::Result<()> {
        if self.boot_count == boot_count { Ok(()) } else { Err(no_power()) }
    }

    fn crash(&mut self) {
        let Self { inodes, random, hidden_failures, .. } = self;
        for inode in inodes.values_mut() {
            match inode {
                Inode::Directory(directory) => directory.crash(random, hidden_failures),
                Inode::File(content) => content.crash(random, hidden_failures),
            }
        }
        self.kill_processes();
    }

    /// Picks the sector to misdirect from the first few sectors of a write, and returns it with its
    /// current content. Returns `None` if no misdirection is pending.
    fn pick_misdirected_sector(
        &mut self,
        inode: u64,
        written: Range<u64>,
    ) -> Option<(u64, Sector)> {
        /// The number of sectors in a page.
        const CANDIDATE_SECTORS: u64 = 8;
        if !self.misdirect_pending || written.is_empty() {
            return None;
        }
        let first = inode::sector_of(written.start);
        let last = inode::sector_of(written.end - 1);
        let sector = first + self.random.below((last - first + 1).min(CANDIDATE_SECTORS));
        Some((sector, self.file_data(inode).ok()?.sector(sector)))
    }

    /// Moves the data that was just written to `sector` to a random other sector in use, if there
    /// is one, and restores `sector` to `old_content`.
    fn misdirect(&mut self, inode: u64, sector: u64, old_content: &Sector) {
        let in_use = self.inodes.iter().flat_map(|(id, inode)| {
            let sectors = match inode {
                Inode::Directory(_) => 0..0,
                Inode::File(content) => 0..content.len.div_ceil(inode::SECTOR_BYTES),
            };
            sectors.map(move |sector| (*id, sector))
        });
        let others: Vec<(u64, u64)> = in_use.filter(|other| *other != (inode, sector)).collect();
        let Ok(content) = self.file_data(inode) else { return };
        let written = content.sector(sector);
        // Do not misdirect a write that changed nothing, because the intended sector would still
        // have the correct content.
        if others.is_empty() || written.reads_same_as(old_content) {
            return;
        }
        content.undo_write(sector, old_content);
        let (other, at) = others[self.random.below(others.len() as u64) as usize];
        if let Ok(content) = self.file_data(other) {
            content.overwrite_misdirected(at, &written);
        }
        self.misdirect_pending = false;
        self.hidden_failures.misdirected += 1;
    }

    fn kill_processes(&mut self) {
        for inode in self.inodes.values_mut() {
            if let Inode::File(content) = inode {
                content.close();
            }
        }
        self.boot_count += 1;
        self.power_off_at = None;
        self.failing_call = None;
        self.has_failed = false;
        self.misdirect_pending = false;
        self.remove_orphans();
    }

    /// Removes files and directories that have neither a name nor an open handle.
    fn remove_orphans(&mut self) {
        let mut reachable = BTreeSet::from([ROOT]);
        for inode in self.inodes.values() {
            if let Inode::Directory(directory) = inode {
                reachable.extend(directory.names.values().chain(directory.durable.values()));
                let added = directory.unsynced.iter().filter_map(|change| change.added.as_ref());
                reachable.extend(added.map(|(_, inode)| inode));
            }
        }
        self.inodes.retain(|id, inode| {
            reachable.contains(id) || matches!(inode, Inode::File(content) if content.handles > 0)
        });
    }

    fn used_bytes(&self) -> u64 {
        let files = self.inodes.values().filter_map(|inode| match inode {
            Inode::Directory(_) => None,
            Inode::File(content) => Some(content.len),
        });
        files.sum()
    }

    fn add_inode(&mut self, inode: Inode) -> u64 {
        let id = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(id, inode);
        id
    }

    fn find(&mut self, path: &Path) -> io::Result<u64> {
        let mut inode = ROOT;
        for component in path.components() {
            if let Component::Normal(name) = component {
                let names = &self.directory(inode)?.names;
                let found = names.get(&*name.to_string_lossy()).copied();
                inode = found.ok_or_else(|| io_error(io::ErrorKind::NotFound, "no such name"))?;
            }
        }
        Ok(inode)
    }

    /// Returns the inode number of the path's parent directory, and the path's last component.
    fn parent(&mut self, path: &Path) -> io::Result<(u64, String)> {
        let name = path.file_name();
        let name =
            name.ok_or_else(|| io_error(io::ErrorKind::InvalidInput, "a path without a name"))?;
        let parent = self.find(path.parent().unwrap_or(Path::new("")))?;
        Ok((parent, name.to_string_lossy().into_owned()))
    }

    fn directory(&mut self, inode: u64) -> io::Result<&mut DirectoryData> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::Directory(directory)) => Ok(directory),
            _ => Err(io_error(io::ErrorKind::NotADirectory, "not a directory")),
        }
    }

    fn file_data(&mut self, inode: u64) -> io::Result<&mut FileData> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::File(content)) => Ok(content),
            _ => Err(io_error(io::ErrorKind::IsADirectory, "not a file")),
        }
    }
}

fn io_error(kind: io::ErrorKind, message: &'static str) -> io::Error {
    io::Error::new(kind, message)
}

fn disk_failed() -> io::Error {
    io::Error::other("the disk failed")
}

fn no_power() -> io::Error {
    io::Error::other("the power is off")
}

#[cfg(test)]
mod tests;
