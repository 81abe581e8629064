//! The inode table and directory tree of a simulated disk. The operations assume that the kernel
//! has already checked file types and whether names exist.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use rustix::io::{Errno, Result};

use crate::file::File;
use crate::loss::LossModel;
use crate::names::{DirEntries, EntryName, Inode};

/// The inode number of the root directory, as defined by FUSE.
pub(crate) const ROOT: Inode = 1;

#[derive(Clone)]
pub(crate) struct Tree {
    nodes: BTreeMap<Inode, Node>,
    pub(crate) names: DirEntries,
    /// Inode numbers are never reused, so a power cut invalidates open files and the kernel's
    /// cache.
    last_inode: Inode,
}

#[derive(Clone)]
pub(crate) struct Node {
    /// The file's content, or `None` for a directory. Images share unchanged files.
    pub(crate) file: Option<Arc<File>>,
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) modified: SystemTime,
    pub(crate) links: u32,
    pub(crate) handles: u32,
}

impl Node {
    pub(crate) fn new(file: Option<Arc<File>>, mode: u32, user: u32, group: u32) -> Self {
        Self { file, mode, user, group, modified: SystemTime::now(), links: 0, handles: 0 }
    }

    fn is_in_use(&self) -> bool {
        self.links > 0 || self.handles > 0
    }
}

impl Tree {
    pub(crate) fn new() -> Self {
        let root = Node { links: 1, ..Node::new(None, 0o700, 0, 0) };
        Self { nodes: [(ROOT, root)].into(), names: DirEntries::default(), last_inode: ROOT }
    }

    pub(crate) fn node(&mut self, inode: Inode) -> Result<&mut Node> {
        self.nodes.get_mut(&inode).ok_or(Errno::NOENT)
    }

    pub(crate) fn file(&self, inode: Inode) -> Result<&File> {
        self.nodes.get(&inode).ok_or(Errno::IO)?.file.as_deref().ok_or(Errno::ISDIR)
    }

    pub(crate) fn file_mut(&mut self, inode: Inode) -> Result<&mut File> {
        let node = self.node(inode)?;
        node.modified = SystemTime::now();
        node.file.as_mut().map(Arc::make_mut).ok_or(Errno::ISDIR)
    }

    pub(crate) fn find(&self, name: &EntryName) -> Result<Inode> {
        self.names.find(name).ok_or(Errno::NOENT)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        let nodes = self.nodes.values().filter(|node| node.is_in_use());
        nodes.filter_map(|node| node.file.as_deref()).map(File::used_bytes).sum()
    }

    pub(crate) fn create(&mut self, name: EntryName, node: Node) -> Result<Inode> {
        self.last_inode += 1;
        self.nodes.insert(self.last_inode, node);
        self.link(name, self.last_inode)
    }

    pub(crate) fn link(&mut self, name: EntryName, inode: Inode) -> Result<Inode> {
        self.node(name.0)?;
        self.node(inode)?.links += 1;
        self.change(Some((name, inode)), None).map(|()| inode)
    }

    pub(crate) fn remove(&mut self, name: EntryName) -> Result<()> {
        self.check_empty(self.find(&name)?)?;
        self.change(None, Some(name))
    }

    pub(crate) fn rename(&mut self, from: EntryName, to: EntryName) -> Result<()> {
        self.node(to.0)?;
        self.names.find(&to).map_or(Ok(()), |replaced| self.check_empty(replaced))?;
        self.change(Some((to, self.find(&from)?)), Some(from))
    }

    pub(crate) fn sync(&mut self, inode: Inode) -> Result<()> {
        if let Some(file) = &mut self.node(inode)?.file {
            Arc::make_mut(file).sync();
        } else {
            self.names.sync(inode);
            self.free_removed();
        }
        Ok(())
    }

    pub(crate) fn sync_all(&mut self) {
        self.names.sync_all();
        self.free_removed();
        let files = self.nodes.values_mut().filter_map(|node| node.file.as_mut());
        files.for_each(|file| Arc::make_mut(file).sync());
    }

    /// Replaces this tree with the data in `source` that survives a power cut.
    pub(crate) fn load(&mut self, source: &Self, loss: &mut LossModel) {
        self.nodes.retain(|inode, _| *inode == ROOT);
        self.names = DirEntries::default();
        let names = source.names.after_power_cut(loss);
        let mut renumbered = BTreeMap::from([(ROOT, ROOT)]);
        let mut pending_dirs = vec![ROOT];
        while let Some(directory) = pending_dirs.pop() {
            for (name, old) in names.entries(directory) {
                let name = (renumbered[&directory], name.clone());
                let new = if let Some(new) = renumbered.get(&old) {
                    self.link(name, *new)
                } else {
                    let node = &source.nodes[&old];
                    let file = node.file.as_ref().map(|file| Arc::new(file.after_power_cut(loss)));
                    pending_dirs.push(old);
                    self.create(name, Node { file, links: 0, handles: 0, ..*node })
                };
                renumbered.insert(old, new.expect("a directory is created before its entries"));
            }
        }
        self.names.sync_all();
    }

    /// Replaces this tree with a complete copy of `source`, in which no file is open.
    pub(crate) fn load_intact(&mut self, source: &Self) {
        let mut numbers: BTreeMap<_, _> =
            source.nodes.keys().copied().zip(self.last_inode..).collect();
        numbers.insert(ROOT, ROOT);
        self.last_inode += numbers.len() as u64;
        let nodes = source.nodes.iter();
        self.nodes =
            nodes.map(|(old, node)| (numbers[old], Node { handles: 0, ..node.clone() })).collect();
        self.names = source.names.renumbered(&numbers);
    }

    fn change(
        &mut self,
        added: Option<(EntryName, Inode)>,
        removed: Option<EntryName>,
    ) -> Result<()> {
        if let Some(unlinked) = self.names.change(added, removed) {
            self.node(unlinked)?.links -= 1;
        }
        Ok(())
    }

    fn check_empty(&self, inode: Inode) -> Result<()> {
        self.names.entries(inode).next().map_or(Ok(()), |_| Err(Errno::NOTEMPTY))
    }

    fn free_removed(&mut self) {
        let revivable = self.names.revivable();
        self.nodes.retain(|inode, node| node.is_in_use() || revivable.contains(inode));
    }
}
