//! The backups in a target form a tree, as commits do in Git.
//!
//! ```text
//!   full 1 ── 2 ── 3 ── full 4 ── 5      the tip of production
//!             └── 3' ── 4'               the tip of a clone
//! ```
//!
//! A backup never changes, and names its parents. A *tip* is a backup that no other names. The
//! *line* of a tip is the tip with all its ancestors.
//!
//! A cluster commits the identity of each backup to its [ledger](crate::ledger), after the backup's
//! data is fixed. So a cluster whose ledger has an identity once had that backup's state, and the
//! backup is its ancestor. A clone or a rolled-back disk lacks the later identities, and makes a
//! second tip.
//!
//! Saves of one cluster can overlap. The one that commits later names the other as a further
//! parent, so they make no second tip. It may still have read the older data, so the newest backup
//! of a line is the one with the highest Raft index.
//!
//! `ancestry.rs` decides where a new backup goes, and `expiry.rs` what may be deleted.

mod ancestry;
mod expiry;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::iter;

pub use ancestry::{Ancestry, Continuity};
pub use expiry::{ChainRetention, Expiry};

/// The place of one backup in a [`BackupTree`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupNode {
    /// The backup's random identity.
    pub id: u64,
    /// The number that operators see. Concurrent saves can have the same number.
    pub number: u64,
    /// The Raft index of the backup's data.
    pub index: u64,
    /// The identity of the full backup that starts this backup's chain.
    pub chain: u64,
    /// The identities of the parents, which the target may lack. An incremental backup has the
    /// changes since the first.
    pub parents: Vec<u64>,
}

/// What has been decided about a tip. A descendant of the tip is live again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TipState {
    /// The tip may be that of production.
    #[default]
    Live,
    /// Another cluster has replaced the tip's writer. The line is kept, but is not restored unless
    /// it is named.
    Retired,
    /// The line may expire. Its tip was retired, or has outlived its descendants.
    Released,
}

/// The backups of a target, or of some of its chains.
#[derive(Clone, Debug, Default)]
pub struct BackupTree {
    nodes: BTreeMap<u64, BackupNode>,
    states: BTreeMap<u64, TipState>,
}

impl TipState {
    /// Returns the name used in file names and in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Retired => "retired",
            Self::Released => "released",
        }
    }
}

impl BackupNode {
    /// Returns whether this backup starts its chain.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.id == self.chain
    }

    /// Returns the key that sorts the backups of one line from oldest to newest.
    fn position(&self) -> (u64, u64, u64) {
        (self.index, self.number, self.id)
    }
}

impl BackupTree {
    /// Adds a backup.
    pub fn insert(&mut self, node: BackupNode) {
        self.nodes.insert(node.id, node);
    }

    /// Adds further parents to the backup with this identity.
    pub fn add_parents(&mut self, id: u64, parents: Vec<u64>) {
        self.nodes.entry(id).and_modify(|node| node.parents.extend(parents));
    }

    /// Records a decision about a tip. Retiring a released tip changes nothing.
    pub fn mark(&mut self, tip: u64, state: TipState) {
        self.states.insert(tip, self.state(tip).max(state));
    }

    /// Returns the backup with this identity.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&BackupNode> {
        self.nodes.get(&id)
    }

    /// Returns the state of a tip.
    #[must_use]
    pub fn state(&self, tip: u64) -> TipState {
        self.states.get(&tip).copied().unwrap_or_default()
    }

    /// Returns all backups, by number.
    #[must_use]
    pub fn by_number(&self) -> Vec<&BackupNode> {
        let mut nodes = Vec::from_iter(self.nodes.values());
        nodes.sort_by_key(|node| (node.number, node.index));
        nodes
    }

    /// Returns the backups without descendants, by number.
    #[must_use]
    pub fn tips(&self) -> Vec<&BackupNode> {
        let parents = BTreeSet::from_iter(self.nodes.values().flat_map(|node| &node.parents));
        self.by_number().into_iter().filter(|node| !parents.contains(&node.id)).collect()
    }

    /// Returns a backup and its ancestors, oldest first.
    #[must_use]
    pub fn line(&self, id: u64) -> Vec<&BackupNode> {
        let mut line = BTreeMap::new();
        let mut unvisited = Vec::from_iter(self.get(id));
        while let Some(node) = unvisited.pop() {
            if line.insert(node.position(), node).is_none() {
                unvisited.extend(node.parents.iter().filter_map(|parent| self.get(*parent)));
            }
        }
        line.into_values().collect()
    }

    /// Returns the backups among which a restore must choose: the newest in the line of each live
    /// tip, or else of each retired one, or else of each released one. With several, only an
    /// operator can choose.
    #[must_use]
    pub fn restore_candidates(&self) -> Vec<&BackupNode> {
        let mut tips = self.tips();
        let state = tips.iter().map(|tip| self.state(tip.id)).min();
        tips.retain(|tip| Some(self.state(tip.id)) == state);
        tips.iter().filter_map(|tip| self.line(tip.id).pop()).collect()
    }

    /// Returns the backups that a restore of this one reads, starting with the full backup. Returns
    /// `None` if one is missing.
    #[must_use]
    pub fn restore_path(&self, id: u64) -> Option<Vec<&BackupNode>> {
        let base =
            |node: &&BackupNode| self.get(*node.parents.first().filter(|_| !node.is_full())?);
        // The limit ends a cycle, which only renamed files can form.
        let mut path = Vec::from_iter(iter::successors(self.get(id), base).take(self.nodes.len()));
        path.reverse();
        path.first()?.is_full().then_some(path)
    }
}
