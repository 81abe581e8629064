//! A simulated disk whose failures are derived from a seed.

mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Component, Path};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::{File, Files};
use node::{Change, Directory, FileData, Node, Random, Sector};

const ROOT: u64 = 0;

/// Files and directories in memory, with a page cache that a crash discards. Clones refer to the
/// same disk.
///
/// Writes, lengths and names are durable after a sync of their file or directory. At a crash, the
/// seed decides for each unsynced sector, length and change of a name whether it survives. The
/// decisions are independent. So a file can keep its new length and lose its content, or lose its
/// name and keep both. The same seed and the same calls produce the same disk.
#[derive(Clone)]
pub struct SimulatedDisk(Arc<Mutex<Disk>>);

/// The kinds of calls to a disk, for [`SimulatedDisk::fail_next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// Reading a file or a directory.
    Read,
    /// Writing, truncating or allocating.
    Write,
    /// Creating, renaming or removing.
    Name,
    /// Syncing a file or a directory.
    Sync,
}

/// Counts the failures that the disk has simulated and that its users cannot see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HiddenFailures {
    /// Truncated files that had their old length again after a crash.
    pub cuts_undone: u64,
    /// Extended files whose new length a crash discarded.
    pub lengths_lost: u64,
    /// Writes of which one sector went to another place.
    pub misdirected: u64,
    /// Changes of names that a crash discarded.
    pub names_lost: u64,
    /// Discarded changes of names for which a later change in the same directory survived.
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
struct Disk {
    random: Random,
    nodes: BTreeMap<u64, Node>,
    next_node: u64,
    next_handle: u64,
    /// Increases with each crash. Handles of an earlier boot return errors.
    boot: u64,
    /// The number of calls so far that change or sync something.
    changes: u64,
    /// The number of the call during which the power fails, if a failure is scheduled.
    power_off: Option<u64>,
    failing: Option<Call>,
    /// Whether the next write is misdirected.
    misdirects: bool,
    capacity: u64,
    /// Whether any call of the running programs has failed.
    has_failed: bool,
    hidden_failures: HiddenFailures,
}

struct Handle {
    disk: SimulatedDisk,
    node: u64,
    handle: u64,
    boot: u64,
}

impl SimulatedDisk {
    /// Creates an empty disk.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Disk {
            random: Random(seed),
            nodes: BTreeMap::from([(ROOT, Node::Directory(Directory::default()))]),
            next_node: ROOT + 1,
            next_handle: 0,
            boot: 0,
            changes: 0,
            power_off: None,
            failing: None,
            misdirects: false,
            capacity: u64::MAX,
            has_failed: false,
            hidden_failures: HiddenFailures::default(),
        })))
    }

    /// Simulates a power failure and a restart. The seed decides which unsynced changes survive.
    /// Open handles return errors afterwards, and all locks are released.
    pub fn crash(&self) {
        self.disk().crash();
    }

    /// Ends the programs that use the disk, without a power failure. Unsynced changes stay visible,
    /// and they stay unsynced.
    pub fn kill(&self) {
        self.disk().end_programs();
    }

    /// The number of calls so far that changed or synced something.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.disk().changes
    }

    /// Makes the power fail after `changes` more calls that change or sync something. The next such
    /// call may or may not take effect. It returns an error, and so does every later call until
    /// [`Self::crash`].
    pub fn power_off_after(&self, changes: u64) {
        let mut disk = self.disk();
        disk.power_off = Some(disk.changes + changes);
    }

    /// Makes the power fail during the next call that changes or syncs something, unless a failure
    /// is scheduled earlier. Programs that still run cannot change anything afterwards.
    pub fn power_fails(&self) {
        let mut disk = self.disk();
        let now = disk.changes;
        disk.power_off = Some(disk.power_off.map_or(now, |last| last.min(now)));
    }

    /// Misdirects one sector of the next write: it replaces another sector of the same or another
    /// file, and its own place keeps the old content. The write reports success.
    /// [`Self::hidden_failures`] tells whether a write was misdirected.
    pub fn misdirect_next(&self) {
        self.disk().misdirects = true;
    }

    /// Whether the misdirected write that [`Self::misdirect_next`] requested has not happened yet.
    #[must_use]
    pub fn misdirects(&self) -> bool {
        self.disk().misdirects
    }

    /// Whether any call of the programs that use the disk has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.disk().has_failed
    }

    /// Whether a file contains a damaged byte: one that [`Self::rot`] changed, or that a
    /// misdirected write replaced or failed to write. Damage ends when the byte is overwritten or
    /// truncated, or when the file is removed.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let disk = self.disk();
        let mut files = disk.nodes.values().filter_map(Node::file);
        files.any(FileData::is_damaged)
    }

    /// Declares the current content correct, so that the disk has no damage.
    pub fn forget_damage(&self) {
        self.disk().nodes.values_mut().filter_map(Node::file_mut).for_each(FileData::accept);
    }

    /// Returns a copy of the disk without the damage, on which no failures are scheduled. Returns
    /// `None` if this disk has no damage.
    #[must_use]
    pub fn without_damage(&self) -> Option<Self> {
        if !self.is_damaged() {
            return None;
        }
        let mut disk = self.disk().clone();
        disk.nodes.values_mut().filter_map(Node::file_mut).for_each(FileData::mend);
        disk.capacity = u64::MAX;
        disk.end_programs();
        Some(Self(Arc::new(Mutex::new(disk))))
    }

    /// The failures simulated so far.
    #[must_use]
    pub fn hidden_failures(&self) -> HiddenFailures {
        self.disk().hidden_failures
    }

    /// Makes the next call of this kind fail. A failed write may have written some of its data. A
    /// failed sync loses some of the unsynced data, and the next sync does not report that.
    pub fn fail_next(&self, call: Call) {
        self.disk().failing = Some(call);
    }

    /// Limits the sum of the lengths of all files.
    pub fn set_capacity(&self, bytes: u64) {
        self.disk().capacity = bytes;
    }

    /// Damages a byte by flipping `bits`, on the disk and in the cache.
    ///
    /// # Errors
    ///
    /// An error if the file has no such byte.
    pub fn rot(&self, path: &Path, offset: u64, bits: u8) -> io::Result<()> {
        let mut disk = self.disk();
        let node = disk.find(path)?;
        if !disk.content(node)?.rot(offset, bits) {
            return Err(failed(io::ErrorKind::InvalidInput, "the file has no such byte"));
        }
        Ok(())
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock()
    }

    fn handle(&self, disk: &mut Disk, node: u64) -> io::Result<Box<dyn File>> {
        disk.content(node)?.handles += 1;
        disk.next_handle += 1;
        let (handle, boot) = (disk.next_handle, disk.boot);
        Ok(Box::new(Handle { disk: self.clone(), node, handle, boot }))
    }
}

impl Files for SimulatedDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut disk = self.disk();
        disk.check_read()?;
        let node = disk.find(path)?;
        self.handle(&mut disk, node)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut disk = self.disk();
        let fate = disk.fate(Call::Name)?;
        let (parent, name) = disk.parent(path)?;
        let there = disk.directory(parent)?.names.get(&name).copied();
        let node = match there {
            Some(node) => node,
            None => {
                let node = disk.add(Node::File(FileData::default()));
                let added = Some((name, node));
                disk.directory(parent)?.change(Change { removed: None, added });
                node
            }
        };
        disk.content(node)?.set_length(0);
        fate.answer()?;
        self.handle(&mut disk, node)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let fate = disk.fate(Call::Name)?;
        if let Ok(node) = disk.find(path) {
            disk.directory(node)?;
            return fate.answer();
        }
        let (parent, name) = disk.parent(path)?;
        let node = disk.add(Node::Directory(Directory::default()));
        disk.directory(parent)?.change(Change { removed: None, added: Some((name, node)) });
        fate.answer()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut disk = self.disk();
        disk.check_read()?;
        let node = disk.find(path)?;
        Ok(disk.directory(node)?.names.keys().cloned().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let fate = disk.fate(Call::Name)?;
        let node = disk.find(from)?;
        let ((parent, removed), (parent_to, added)) = (disk.parent(from)?, disk.parent(to)?);
        assert_eq!(parent, parent_to, "a log renames within one directory");
        let replaced = disk.directory(parent)?.names.get(&added).copied();
        if let Some(Node::Directory(replaced)) = replaced.and_then(|node| disk.nodes.get(&node))
            && !replaced.names.is_empty()
        {
            return Err(failed(io::ErrorKind::DirectoryNotEmpty, "the directory is not empty"));
        }
        let change = Change { removed: Some(removed), added: Some((added, node)) };
        disk.directory(parent)?.change(change);
        fate.answer()
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let fate = disk.fate(Call::Name)?;
        let node = disk.find(path)?;
        disk.content(node)?;
        let (parent, name) = disk.parent(path)?;
        disk.directory(parent)?.change(Change { removed: Some(name), added: None });
        fate.answer()
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let fate = disk.fate(Call::Sync)?;
        let node = disk.find(path)?;
        if fate == Fate::Done || disk.random.coin() {
            disk.directory(node)?.settle();
            disk.sweep();
        }
        fate.answer()
    }

    fn in_background(&self, task: Box<dyn FnOnce() + Send>) {
        task();
    }
}

impl File for Handle {
    fn lock(&self) -> io::Result<bool> {
        self.with(|_, content| {
            let owner = *content.locked_by.get_or_insert(self.handle);
            Ok(owner == self.handle)
        })
    }

    fn length(&self) -> io::Result<u64> {
        self.with(|_, content| Ok(content.len))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.disk.disk().check_read()?;
        self.with(|_, content| Ok(content.read(buffer, offset)))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let fate = self.change(Call::Write, offset + bytes.len() as u64)?;
        let end = offset + bytes.len() as u64;
        let before = self.disk.disk().picks_misdirected(self.node, offset..end);
        let mut is_short = false;
        let answer = self.with(|random, content| {
            let done = match fate {
                Fate::Refused => node::whole_sectors(offset, random.below(bytes.len() as u64 + 1)),
                Fate::Done | Fate::Unknown => bytes.len() as u64,
            };
            is_short = 0 < done && done < bytes.len() as u64;
            let done = usize::try_from(done).expect("not above the length");
            content.write(&bytes[..done], offset, random);
            fate.answer()
        });
        let mut disk = self.disk.disk();
        disk.hidden_failures.writes_short += u64::from(is_short);
        if let Some((sector, before)) = before.filter(|_| fate == Fate::Done) {
            disk.misdirect(self.node, sector, &before);
        }
        answer
    }

    fn set_length(&self, len: u64) -> io::Result<()> {
        let fate = self.change(Call::Write, len)?;
        self.with(|_, content| {
            if fate != Fate::Refused {
                content.set_length(len);
            }
            fate.answer()
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let fate = self.change(Call::Write, len)?;
        self.with(|_, content| {
            if fate != Fate::Refused {
                content.len = content.len.max(len);
            }
            fate.answer()
        })
    }

    fn sync(&self) -> io::Result<()> {
        let fate = self.change(Call::Sync, 0)?;
        let mut dropped = false;
        let answer = self.with(|random, content| {
            match fate {
                Fate::Done => content.settle(|_| true, || true),
                Fate::Unknown => content.settle_some(random),
                Fate::Refused => dropped = content.refuse(random),
            }
            fate.answer()
        });
        self.disk.disk().hidden_failures.pages_dropped += u64::from(dropped);
        answer
    }
}

impl Handle {
    /// Determines the result of a change after which the file has at least the length `len`.
    fn change(&self, call: Call, len: u64) -> io::Result<Fate> {
        let mut disk = self.disk.disk();
        disk.check_boot(self.boot)?;
        let grown = len.saturating_sub(disk.content(self.node)?.len);
        if grown > 0 && disk.used() + grown > disk.capacity {
            disk.has_failed = true;
            return Err(failed(io::ErrorKind::StorageFull, "no room"));
        }
        disk.fate(call)
    }

    fn with<T>(
        &self,
        act: impl FnOnce(&mut Random, &mut FileData) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut disk = self.disk.disk();
        disk.check_boot(self.boot)?;
        let Disk { nodes, random, .. } = &mut *disk;
        match nodes.get_mut(&self.node) {
            Some(Node::File(content)) => act(random, content),
            _ => Err(failed(io::ErrorKind::NotFound, "no such file")),
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut disk = self.disk.disk();
        // A crash or `kill` has already closed this handle and released its lock.
        if disk.boot != self.boot {
            return;
        }
        if let Ok(content) = disk.content(self.node) {
            content.handles -= 1;
            content.locked_by = content.locked_by.filter(|owner| *owner != self.handle);
        }
    }
}

/// The result of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Done,
    /// The power fails during the call. The change may have happened, and the caller gets an error.
    Unknown,
    /// The disk reports a failure.
    Refused,
}

impl Fate {
    fn answer(self) -> io::Result<()> {
        match self {
            Self::Done => Ok(()),
            Self::Unknown => Err(no_power()),
            Self::Refused => Err(disk_failed()),
        }
    }
}

impl Disk {
    /// Counts a change and determines its result.
    fn fate(&mut self, call: Call) -> io::Result<Fate> {
        let nth = self.changes;
        self.changes += 1;
        if self.failing != Some(call) && self.power_off.is_none_or(|last| nth < last) {
            return Ok(Fate::Done);
        }
        self.has_failed = true;
        match self.power_off {
            Some(last) if nth > last => return Err(no_power()),
            Some(last) if nth == last => return Ok(Fate::Unknown),
            _ => {}
        }
        self.failing = None;
        match call {
            // A change of a name happens completely or not at all. The other calls can fail
            // halfway.
            Call::Name => Err(disk_failed()),
            Call::Read | Call::Sync | Call::Write => Ok(Fate::Refused),
        }
    }

    fn check_read(&mut self) -> io::Result<()> {
        if self.power_off.is_some_and(|last| self.changes > last) {
            self.has_failed = true;
            return Err(no_power());
        }
        if self.failing == Some(Call::Read) {
            self.failing = None;
            self.has_failed = true;
            return Err(disk_failed());
        }
        Ok(())
    }

    fn check_boot(&self, boot: u64) -> io::Result<()> {
        if self.boot == boot { Ok(()) } else { Err(no_power()) }
    }

    fn crash(&mut self) {
        let Self { nodes, random, hidden_failures, .. } = self;
        for node in nodes.values_mut() {
            match node {
                Node::Directory(directory) => directory.crash(random, hidden_failures),
                Node::File(content) => content.crash(random, hidden_failures),
            }
        }
        self.end_programs();
    }

    /// Picks the sector of a write that will be misdirected, and returns its current content. The
    /// sector is one of the first of the write.
    fn picks_misdirected(&mut self, node: u64, written: Range<u64>) -> Option<(u64, Sector)> {
        /// A page.
        const SECTORS: u64 = 8;
        if !self.misdirects || written.is_empty() {
            return None;
        }
        let (first, last) = (node::sector_of(written.start), node::sector_of(written.end - 1));
        let sector = first + self.random.below((last - first + 1).min(SECTORS));
        Some((sector, self.content(node).ok()?.sector(sector)))
    }

    /// Moves the data just written to a sector to another sector that is in use, if there is one.
    fn misdirect(&mut self, node: u64, sector: u64, before: &Sector) {
        let in_use = self.nodes.iter().flat_map(|(id, node)| {
            let sectors = match node {
                Node::Directory(_) => 0..0,
                Node::File(content) => 0..content.len.div_ceil(node::SECTOR_BYTES),
            };
            sectors.map(move |sector| (*id, sector))
        });
        let others: Vec<(u64, u64)> = in_use.filter(|other| *other != (node, sector)).collect();
        let Ok(content) = self.content(node) else { return };
        let written = content.sector(sector);
        // Misdirected data must make a difference, where it is missing or where it was written.
        if others.is_empty() || written.shows_as(before) {
            return;
        }
        content.leave_out(sector, before);
        let (other, at) = others[self.random.below(others.len() as u64) as usize];
        if let Ok(content) = self.content(other) {
            content.spoil(at, &written);
        }
        self.misdirects = false;
        self.hidden_failures.misdirected += 1;
    }

    fn end_programs(&mut self) {
        for node in self.nodes.values_mut() {
            if let Node::File(content) = node {
                content.close();
            }
        }
        self.boot += 1;
        self.power_off = None;
        self.failing = None;
        self.has_failed = false;
        self.misdirects = false;
        self.sweep();
    }

    /// Removes files and directories that have neither a name nor an open handle.
    fn sweep(&mut self) {
        let mut named = BTreeSet::from([ROOT]);
        for node in self.nodes.values() {
            if let Node::Directory(directory) = node {
                named.extend(directory.names.values().chain(directory.durable.values()));
                let added = directory.unsynced.iter().filter_map(|change| change.added.as_ref());
                named.extend(added.map(|(_, node)| node));
            }
        }
        self.nodes.retain(|id, node| {
            named.contains(id) || matches!(node, Node::File(content) if content.handles > 0)
        });
    }

    fn used(&self) -> u64 {
        let files = self.nodes.values().filter_map(|node| match node {
            Node::Directory(_) => None,
            Node::File(content) => Some(content.len),
        });
        files.sum()
    }

    fn add(&mut self, node: Node) -> u64 {
        let id = self.next_node;
        self.next_node += 1;
        self.nodes.insert(id, node);
        id
    }

    fn find(&mut self, path: &Path) -> io::Result<u64> {
        let mut node = ROOT;
        for component in path.components() {
            if let Component::Normal(name) = component {
                let names = &self.directory(node)?.names;
                let found = names.get(&*name.to_string_lossy()).copied();
                node = found.ok_or_else(|| failed(io::ErrorKind::NotFound, "no such name"))?;
            }
        }
        Ok(node)
    }

    /// Returns the directory that contains a path's last name, and that name.
    fn parent(&mut self, path: &Path) -> io::Result<(u64, String)> {
        let name = path.file_name();
        let name =
            name.ok_or_else(|| failed(io::ErrorKind::InvalidInput, "a path without a name"))?;
        let parent = self.find(path.parent().unwrap_or(Path::new("")))?;
        Ok((parent, name.to_string_lossy().into_owned()))
    }

    fn directory(&mut self, node: u64) -> io::Result<&mut Directory> {
        match self.nodes.get_mut(&node) {
            Some(Node::Directory(directory)) => Ok(directory),
            _ => Err(failed(io::ErrorKind::NotADirectory, "not a directory")),
        }
    }

    fn content(&mut self, node: u64) -> io::Result<&mut FileData> {
        match self.nodes.get_mut(&node) {
            Some(Node::File(content)) => Ok(content),
            _ => Err(failed(io::ErrorKind::IsADirectory, "not a file")),
        }
    }
}

fn failed(kind: io::ErrorKind, what: &'static str) -> io::Error {
    io::Error::new(kind, what)
}

fn disk_failed() -> io::Error {
    io::Error::other("the disk failed")
}

fn no_power() -> io::Error {
    io::Error::other("the power is off")
}

#[cfg(test)]
mod tests;
