//! The entries of all directories, with separate cached and durable states, and the rules for which
//! unsynced changes survive a power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;

use crate::loss::LossModel;

/// The inode number of a file or directory.
pub(crate) type Inode = u64;
/// The inode of a directory, and a file name within it.
pub(crate) type EntryName = (Inode, OsString);

#[derive(Clone, Default)]
pub(crate) struct DirEntries {
    cached: BTreeMap<EntryName, Inode>,
    durable: BTreeMap<EntryName, Inode>,
    /// The changes that turn `durable` into `cached`.
    unsynced: Vec<Change>,
}

/// An atomic change. A rename has both `added` and `removed`.
#[derive(Clone)]
struct Change {
    added: Option<(EntryName, Inode)>,
    removed: Option<EntryName>,
    /// The inode that loses a name without getting another one.
    unlinked: Option<Inode>,
}

impl DirEntries {
    pub(crate) fn find(&self, name: &EntryName) -> Option<Inode> {
        self.cached.get(name).copied()
    }

    pub(crate) fn entries(&self, directory: Inode) -> impl Iterator<Item = (&OsString, Inode)> {
        let entries = self.cached.range((directory, OsString::new())..(directory + 1, "".into()));
        entries.map(|((_, name), inode)| (name, *inode))
    }

    /// Returns one of the inode's paths. The path is empty for the root and for an unlinked file.
    pub(crate) fn path(&self, inode: Inode) -> PathBuf {
        let entry = self.cached.iter().find(|(_, named)| **named == inode);
        entry.map_or_else(PathBuf::new, |((directory, name), _)| self.path(*directory).join(name))
    }

    /// Adds a name, removes one, or both. Returns the inode that has lost a link.
    pub(crate) fn change(
        &mut self,
        added: Option<(EntryName, Inode)>,
        removed: Option<EntryName>,
    ) -> Option<Inode> {
        let lost = added.as_ref().map(|(name, _)| name).or(removed.as_ref());
        let unlinked = lost.and_then(|name| self.find(name));
        let change = Change { added, removed, unlinked };
        change.apply(&mut self.cached);
        self.unsynced.push(change);
        unlinked
    }

    pub(crate) fn sync(&mut self, directory: Inode) {
        self.persist(|change| change.names().any(|name| name.0 == directory));
    }

    pub(crate) fn sync_all(&mut self) {
        self.persist(|_| true);
    }

    /// Returns the inodes whose unlink is not yet durable, and which a power cut can therefore
    /// restore.
    pub(crate) fn revivable(&self) -> BTreeSet<Inode> {
        self.unsynced.iter().filter_map(|change| change.unlinked).collect()
    }

    /// Returns the entries as they would be after a power cut.
    pub(crate) fn after_power_cut(&self, loss: &mut LossModel) -> Self {
        let mut names = self.clone();
        names.persist(|_| loss.keeps_name());
        Self { cached: names.durable.clone(), durable: names.durable, unsynced: Vec::new() }
    }

    /// Returns a copy in which each inode number is mapped through `numbers`.
    pub(crate) fn renumbered(&self, numbers: &BTreeMap<Inode, Inode>) -> Self {
        let name = |(directory, name): &EntryName| (numbers[directory], name.clone());
        let entry = |(old, inode): (&EntryName, &Inode)| (name(old), numbers[inode]);
        let change = |change: &Change| Change {
            added: change.added.as_ref().map(|(name, inode)| entry((name, inode))),
            removed: change.removed.as_ref().map(name),
            unlinked: change.unlinked.map(|inode| numbers[&inode]),
        };
        Self {
            cached: self.cached.iter().map(entry).collect(),
            durable: self.durable.iter().map(entry).collect(),
            unsynced: self.unsynced.iter().map(change).collect(),
        }
    }

    /// Makes the chosen changes durable, along with the earlier changes that they depend on:
    /// changes to the same names, and changes inside a directory that they remove.
    fn persist(&mut self, mut is_chosen: impl FnMut(&Change) -> bool) {
        let mut names = BTreeSet::new();
        let mut unlinked = BTreeSet::new();
        let newest_first = self.unsynced.drain(..).rev();
        let (persisted, mut rest): (Vec<_>, Vec<_>) = newest_first.partition(|change| {
            let is_needed = |name: &EntryName| names.contains(name) || unlinked.contains(&name.0);
            let persists = is_chosen(change) || change.names().any(is_needed);
            if persists {
                names.extend(change.names().cloned());
                unlinked.extend(change.unlinked);
            }
            persists
        });
        persisted.iter().rev().for_each(|change| change.apply(&mut self.durable));
        rest.reverse();
        self.unsynced = rest;
    }
}

impl Change {
    fn names(&self) -> impl Iterator<Item = &EntryName> {
        self.added.iter().map(|(name, _)| name).chain(&self.removed)
    }

    fn apply(&self, entries: &mut BTreeMap<EntryName, Inode>) {
        if let Some(name) = &self.removed {
            entries.remove(name);
        }
        entries.extend(self.added.clone());
    }
}
