//! Decides where a new backup goes in the [tree](super).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use units::injected_bug;

use super::{BackupNode, BackupTree, TipState};
use crate::ledger::BackupLedger;

/// The result of comparing a cluster's data with a backup.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Continuity {
    /// The cluster's history includes the backup's state.
    Continues,
    /// The cluster's history does not include the backup's state.
    Differs,
    /// The comparison is inconclusive.
    Unknown,
}

/// The place of a new backup, as far as it is known before its identity is committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ancestry {
    /// The number of the new backup.
    pub number: u64,
    /// The newest ancestor that the target has.
    pub parent: Option<BackupNode>,
    /// Whether the new backup may contain only the changes since `parent`.
    pub may_be_incremental: bool,
    /// Whether the ledger has `parent`. Otherwise a comparison of the data has found it.
    is_parent_committed: bool,
    /// The tips that are ancestors. There are several if a backup between them is missing.
    own_tips: Vec<u64>,
}

impl BackupTree {
    /// Places the next backup of a cluster that has this ledger.
    ///
    /// etcd has no ledger, so `comparisons` has the result of comparing the cluster's data with
    /// each tip for which a ledger proves nothing. After a compaction, hashes are not comparable.
    /// Such a tip counts as an ancestor only if it is the only live one, or if all live tips come
    /// from concurrent saves. So a cluster never guesses between lines that are known to differ.
    #[must_use]
    pub fn ancestry(
        &self,
        ledger: &BackupLedger,
        comparisons: &BTreeMap<u64, Continuity>,
    ) -> Ancestry {
        let committed = BTreeSet::from_iter(&ledger.identities);
        let highest_number = self.nodes.values().map(|node| node.number).max().unwrap_or(0);
        let mut live = self.tips();
        live.retain(|tip| self.state(tip.id) == TipState::Live);
        let is_ancestor = |node: &&BackupNode| match comparisons.get(&node.id) {
            Some(Continuity::Continues) => true,
            Some(Continuity::Unknown) => {
                live.contains(node) && live.iter().all(|tip| tip.number == node.number)
            }
            Some(Continuity::Differs) => false,
            None => committed.contains(&node.id) || injected_bug!(ForeignBackupContinued),
        };
        let parent = self.nodes.values().filter(is_ancestor).max_by_key(|node| node.position());
        let may_extend = |parent: &BackupNode| {
            // Compare with the full backup, because a save may have straddled a repair.
            let follows_corruptions = |path: Vec<&BackupNode>| {
                ledger.corruptions.iter().all(|corruption| corruption.index <= path[0].index)
            };
            comparisons.get(&parent.id) != Some(&Continuity::Unknown)
                && self.restore_path(parent.id).is_some_and(follows_corruptions)
        };
        Ancestry {
            number: highest_number + 1,
            may_be_incremental: parent.is_some_and(may_extend),
            is_parent_committed: parent.is_some_and(|it| !comparisons.contains_key(&it.id)),
            parent: parent.cloned(),
            own_tips: self.tips().into_iter().filter(is_ancestor).map(|tip| tip.id).collect(),
        }
    }
}

impl Ancestry {
    /// Returns the parents of the backup `id`, given the ledger that has resulted from committing
    /// it. They include every save that has committed since the first parent, because such a save
    /// may still reach the target.
    ///
    /// Returns `None` if that ledger lacks the first parent. The cluster's data was then replaced
    /// during the save, which must fail.
    #[must_use]
    pub fn parents(&self, id: u64, ledger: &BackupLedger) -> Option<Vec<u64>> {
        let first = self.parent.as_ref().map(|parent| parent.id);
        let earlier = ledger.identities.split(|identity| *identity == id).next()?;
        let start = earlier.iter().position(|identity| Some(*identity) == first);
        if self.is_parent_committed && start.is_none() {
            return None;
        }
        let concurrent = &earlier[start.unwrap_or(0)..];
        let concurrent = concurrent.iter().filter(|_| !injected_bug!(ConcurrentSaveForks));
        let mut further = BTreeSet::from_iter(concurrent.chain(&self.own_tips).copied());
        further.retain(|identity| Some(*identity) != first);
        Some(first.into_iter().chain(further).collect())
    }
}
