//! Decides which backups of the [tree](super) a cluster may delete.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use units::injected_bug;

use super::{BackupNode, BackupTree, TipState};
use crate::retention::ChainAge;

/// What retention needs to know about the backups that one line has in one chain.
#[derive(Clone, Copy, Debug)]
pub struct ChainRetention {
    /// The age of the first backup.
    pub start: ChainAge,
    /// The age of the last backup.
    pub end: ChainAge,
    /// The period for which these backups must stay restorable.
    pub keep_for: Duration,
    /// Whether the target has every file of these backups.
    pub is_complete: bool,
}

/// The steps of a prune, in the order in which they must be taken.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The backups that outlive all their children. They become tips, and so are released first.
    pub released: Vec<u64>,
    /// The backups to delete.
    pub deleted: Vec<u64>,
}

impl BackupTree {
    /// Returns the line of a backup, grouped by chain. Both levels are sorted oldest first.
    #[must_use]
    pub fn chains(&self, id: u64) -> Vec<Vec<&BackupNode>> {
        let mut chains = BTreeMap::<u64, Vec<&BackupNode>>::new();
        self.line(id).into_iter().for_each(|node| chains.entry(node.chain).or_default().push(node));
        let mut chains = Vec::from_iter(chains.into_values());
        chains.sort_by_key(|chain| chain[0].position());
        chains
    }

    /// Returns what the writer of the live tip `own` may delete. It keeps at least `chains_min`
    /// complete chains, and at least one. `retention` describes an element of
    /// [`chains`](Self::chains).
    ///
    /// Every tip keeps its whole line, except the writer's own and the released ones. There, a
    /// chain expires once it is older than its retention period. In the writer's own line, a later
    /// chain must also cover that period.
    #[must_use]
    pub fn expired(
        &self,
        own: u64,
        chains_min: usize,
        retention: impl Fn(&[&BackupNode]) -> ChainRetention,
    ) -> Expiry {
        let described = |tip| {
            Vec::from_iter(self.chains(tip).into_iter().map(|chain| (retention(&chain), chain)))
        };
        let tips = self.tips();
        let own_chains = described(own);
        // A chain can replace earlier ones if enough complete chains then remain.
        let complete = own_chains.iter().rev().filter(|(chain, _)| chain.is_complete);
        let successors = Vec::from_iter(complete.skip(chains_min.saturating_sub(1)));
        let is_live = tips.iter().any(|tip| tip.id == own) && self.state(own) == TipState::Live;
        if !is_live || successors.is_empty() {
            return Expiry::default();
        }
        let is_replaced = |chain: &ChainRetention, backups: &[&BackupNode]| {
            successors.iter().any(|(successor, later)| {
                backups.iter().all(|backup| backup.position() < later[0].position())
                    && successor.start.covers(chain.keep_for)
            })
        };
        let mut needed = BTreeSet::new();
        for tip in tips.iter().filter(|tip| tip.id == own || !injected_bug!(SharedBackupPruned)) {
            if tip.id != own && self.state(tip.id) != TipState::Released {
                needed.extend(self.line(tip.id).iter().map(|backup| backup.id));
                continue;
            }
            let mut wall = Duration::MAX;
            for (chain, backups) in described(tip.id) {
                // A chain is no older than its ancestors, even if a wrong clock says so.
                wall = wall.min(chain.end.wall);
                let has_expired = ChainAge { wall, ..chain.end }.covers(chain.keep_for)
                    && (tip.id != own || is_replaced(&chain, &backups));
                needed.extend(backups.iter().filter(|_| !has_expired).map(|backup| backup.id));
            }
        }
        self.order_deletions(&needed)
    }

    /// Orders the backups that are not `needed`, so that no deletion makes a live tip, even if
    /// pruning is interrupted.
    fn order_deletions(&self, needed: &BTreeSet<u64>) -> Expiry {
        let mut children = BTreeMap::from_iter(self.nodes.keys().map(|id| (*id, 0_usize)));
        for parent in self.nodes.values().flat_map(|node| &node.parents) {
            children.entry(*parent).and_modify(|count| *count += 1);
        }
        let mut unneeded =
            Vec::from_iter(self.nodes.values().filter(|it| !needed.contains(&it.id)));
        unneeded.sort_by_key(|node| node.position());
        let mut expiry = Expiry::default();
        // A backup can be older than a parent that was saved concurrently, so one pass may not do.
        loop {
            let count_before = unneeded.len();
            unneeded.retain(|node| {
                let orphans = node.parents.iter().filter(|id| children.get(id) == Some(&1));
                // A parent with newer data must stay in the line.
                let is_older = |id: &u64| self.nodes[id].position() < node.position();
                if !orphans.clone().all(|id| needed.contains(id) && is_older(id)) {
                    return true;
                }
                expiry.released.extend(orphans);
                expiry.deleted.push(node.id);
                children.remove(&node.id);
                for parent in &node.parents {
                    children.entry(*parent).and_modify(|count| *count -= 1);
                }
                false
            });
            if unneeded.len() == count_before {
                return expiry;
            }
        }
    }
}
