//! The state of a simulated disk: its files, its power, the injected faults and the recorded
//! images.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use rustix::io::{Errno, Result};

use crate::loss::{KILL_ONLY, LossModel};
use crate::names::Inode;
use crate::tree::{ROOT, Tree};

/// The default capacity. It is large enough that a member does not consider the disk low on space.
const CAPACITY_BYTES: u64 = 16 << 30;

/// The file system calls that a fault affects. Each variant includes those before it.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum IoCalls {
    /// Syncs of files and directories.
    Syncs,
    /// Syncs, and all changes to files and directories.
    Writes,
    /// Syncs, changes and reads, except for reads that the kernel serves from its cache.
    All,
}

/// A point-in-time copy of a disk, with both its synced and its unsynced data. `Display` describes
/// when it was taken.
#[derive(Clone)]
pub struct Image {
    /// The number of syncs that had completed.
    pub syncs: u64,
    /// The file or directory that was being synced, relative to the mount point.
    pub syncing: Option<PathBuf>,
    tree: Tree,
}

impl fmt::Display for Image {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.syncing {
            Some(path) => write!(formatter, "sync {} (of /{})", self.syncs + 1, path.display()),
            None => write!(formatter, "the end, after {} syncs", self.syncs),
        }
    }
}

/// A file system call. Given the device, it executes and replies; given an error, it replies with
/// that error.
type PendingCall = Box<dyn FnOnce(Result<&mut Device>) + Send>;

pub(crate) struct Device {
    pub(crate) tree: Tree,
    pub(crate) is_on: bool,
    /// The entries of the root directory that the kernel may have cached before a power cut.
    pub(crate) stale_names: Vec<OsString>,
    pub(crate) syncs: u64,
    /// A scheduled power cut: the sync count at which it happens, and its seed.
    pub(crate) planned_cut: Option<(u64, u64)>,
    pub(crate) is_ignored: Box<dyn Fn(&Path) -> bool + Send>,
    /// The recorded images, or `None` if the disk is not recording.
    pub(crate) images: Option<Vec<Image>>,
    pub(crate) failing: Option<IoCalls>,
    pub(crate) stalled: Option<IoCalls>,
    /// The stalled calls, each with the ID of the thread that is blocked on it.
    pub(crate) waiting: Vec<(u32, PendingCall)>,
    pub(crate) capacity_bytes: u64,
    /// Space that counts as used without belonging to a file, to simulate a full disk.
    pub(crate) filler_bytes: u64,
}

impl Device {
    pub(crate) fn new() -> Self {
        Self {
            tree: Tree::new(),
            is_on: true,
            stale_names: Vec::new(),
            syncs: 0,
            planned_cut: None,
            is_ignored: Box::new(|_| false),
            images: None,
            failing: None,
            stalled: None,
            waiting: Vec::new(),
            capacity_bytes: CAPACITY_BYTES,
            filler_bytes: 0,
        }
    }

    /// Executes, fails or stalls a call. `kind` is the narrowest variant that includes the call.
    pub(crate) fn submit(&mut self, kind: IoCalls, thread: u32, call: PendingCall) {
        if !self.is_on || self.failing >= Some(kind) {
            call(Err(Errno::IO));
        } else if self.stalled >= Some(kind) {
            self.waiting.push((thread, call));
        } else {
            call(Ok(self));
        }
    }

    pub(crate) fn resume(&mut self) {
        self.failing = None;
        self.stalled = None;
        for (thread, call) in std::mem::take(&mut self.waiting) {
            self.submit(IoCalls::All, thread, call);
        }
    }

    pub(crate) fn sync(&mut self, inode: Inode) -> Result<()> {
        if let Some((_, seed)) = self.planned_cut.take_if(|(syncs, _)| *syncs == self.syncs) {
            self.cut_power(seed);
            return Err(Errno::IO);
        }
        let path = self.tree.names.path(inode);
        let is_ignored = (self.is_ignored)(&path);
        if let Some(mut images) = self.images.take() {
            images.push(self.image(Some(path)));
            self.images = Some(images);
        }
        self.syncs += 1;
        if is_ignored { Ok(()) } else { self.tree.sync(inode) }
    }

    pub(crate) fn image(&self, syncing: Option<PathBuf>) -> Image {
        Image { syncs: self.syncs, syncing, tree: self.tree.clone() }
    }

    pub(crate) fn cut_power(&mut self, seed: u64) {
        self.load(&self.image(None), seed);
    }

    /// Turns the disk off, and replaces its content with the data in `image` that survives a power
    /// cut.
    pub(crate) fn load(&mut self, image: &Image, seed: u64) {
        self.is_on = false;
        self.resume();
        self.stale_names.extend(self.tree.names.entries(ROOT).map(|(name, _)| name.clone()));
        match seed {
            KILL_ONLY => self.tree.load_intact(&image.tree),
            _ => self.tree.load(&image.tree, &mut LossModel::new(seed)),
        }
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.filler_bytes + self.tree.used_bytes())
    }

    pub(crate) fn check_space(&self, bytes: u64) -> Result<()> {
        if bytes > 0 && bytes > self.free_bytes() { Err(Errno::NOSPC) } else { Ok(()) }
    }
}
