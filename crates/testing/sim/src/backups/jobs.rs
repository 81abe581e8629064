//! The steps of a save and of a prune in the backup model.
//!
//! A target has no locks. So a prune closes the chains that it wants to delete from, and then lists
//! the target again. A save writes its manifest, and then checks that its chain is still open. Of
//! the two, at least one notices the other.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use recovery::ledger::TARGET_BITS;
use recovery::retention::ChainAge;
use recovery::tree::{
    Ancestry, BackupNode, BackupTree, ChainRetention, Continuity, Expiry, TipState,
};

use super::{BackupRun, Job, StoredBackup};
use crate::violation::Violation;

impl BackupRun<'_> {
    /// Runs one step of a job of cluster `at`, and returns the next.
    pub(super) fn advance(&mut self, at: usize, job: Job) -> Result<Option<Job>, Violation> {
        Ok(match job {
            Job::Plan { lists_all } => Some(self.plan(at, lists_all)),
            Job::Read { ancestry, base_entries, repaired_at } => {
                let backup = StoredBackup { repaired_at, ..self.read(at, &ancestry, base_entries) };
                Some(Job::Commit(ancestry, backup))
            }
            Job::Commit(ancestry, backup) => self.commit(at, &ancestry, backup),
            Job::WriteManifest(backup) => {
                let node = backup.node.clone();
                // The backups that name this one may have been pruned together with its parent.
                self.may_fork |= !self.has_parent(&node) || self.has_outlived_a_prune(&backup);
                self.backups.insert(node.id, backup);
                self.check_target()?;
                Some(Job::Confirm(node))
            }
            Job::Confirm(node) => self.confirm(&node)?,
            Job::Close(own_tip) => {
                let expired = self.expired(at, own_tip);
                for id in &expired.deleted {
                    self.open_chains.remove(&self.backups[id].node.chain);
                }
                Some(Job::Recheck(own_tip, expired))
            }
            Job::Recheck(own_tip, closed) => {
                (self.expired(at, own_tip) == closed).then_some(Job::Release(closed))
            }
            Job::Release(Expiry { released, deleted }) => {
                for id in released {
                    self.tally.count("backups: outlived its children");
                    self.marks.push((id, TipState::Released));
                }
                Some(Job::Delete(deleted.into()))
            }
            Job::Delete(mut remaining) => {
                let Some(id) = remaining.pop_front() else { return Ok(None) };
                if let Some(deleted) = self.backups.remove(&id) {
                    self.tally.count("backups: expired");
                    self.check_deletion(&deleted)?;
                    self.check_target()?;
                }
                Some(Job::Delete(remaining))
            }
        })
    }

    fn plan(&mut self, at: usize, lists_all: bool) -> Job {
        let disk = self.cluster(at).disk.clone();
        let tree = self.list_until(disk.ledger.identities.last().filter(|_| !lists_all));
        let mut comparisons = BTreeMap::new();
        for tip in tree.tips().into_iter().filter(|_| !self.has_ledgers) {
            let saved = &self.backups[&tip.id];
            let is_compacted = disk.log.len() > saved.state.len() && self.random.permille(100);
            let is_equal = disk.log.starts_with(&saved.state);
            self.has_guessed |= is_compacted && !is_equal;
            let comparison = match (is_compacted, is_equal) {
                (true, _) => Continuity::Unknown,
                (false, true) => Continuity::Continues,
                (false, false) => Continuity::Differs,
            };
            comparisons.insert(tip.id, comparison);
        }
        let ancestry = tree.ancestry(&disk.ledger, &comparisons);
        let base = ancestry.parent.as_ref().filter(|parent| {
            ancestry.may_be_incremental
                && self.open_chains.contains(&parent.chain)
                && self.random.permille(700)
        });
        let base_entries = base.map(|base| self.backups[&base.id].state.len());
        let repaired_at = disk.ledger.corruptions.last().map_or(0, |repair| repair.index);
        Job::Read { ancestry, base_entries, repaired_at }
    }

    /// Lists the chains, newest first, until one has the backup with this identity.
    fn list_until(&self, identity: Option<&u64>) -> BackupTree {
        let mut chains = BTreeMap::<u64, Vec<&BackupNode>>::new();
        for StoredBackup { node, .. } in self.backups.values() {
            chains.entry(node.chain).or_default().push(node);
        }
        let mut chains = Vec::from_iter(chains.into_values());
        chains.sort_by_key(|chain| Reverse(chain.iter().map(|node| node.number).min()));
        let mut tree = BackupTree::default();
        for chain in chains {
            chain.into_iter().for_each(|node| tree.insert(node.clone()));
            if identity.is_some_and(|identity| tree.get(*identity).is_some()) {
                break;
            }
        }
        tree
    }

    fn read(&mut self, at: usize, place: &Ancestry, base_entries: Option<usize>) -> StoredBackup {
        let id = self.random.next();
        let now = self.now;
        let cluster = self.cluster(at);
        let base = place.parent.as_ref().filter(|_| base_entries.is_some());
        let node = BackupNode {
            id,
            number: place.number,
            index: cluster.disk.log.len() as u64,
            chain: base.map_or(id, |base| base.chain),
            parents: Vec::new(),
        };
        StoredBackup {
            node,
            state: cluster.disk.log.clone(),
            first_entry: base_entries.unwrap_or(0),
            is_corrupt: cluster.is_corrupt,
            repaired_at: 0,
            committed: Vec::new(),
            is_confirmed: false,
            keep_for: cluster.keep_for,
            wall_time: now.cast_signed() + cluster.clock_error,
            true_time: now,
        }
    }

    fn commit(&mut self, at: usize, ancestry: &Ancestry, mut backup: StoredBackup) -> Option<Job> {
        let id = backup.node.id;
        let has_ledger = self.has_ledgers;
        let disk = &mut self.cluster(at).disk;
        if has_ledger {
            disk.log.push(id);
            disk.ledger.add_identity(id, TARGET_BITS);
        }
        backup.committed = disk.ledger.identities.clone();
        backup.node.parents = ancestry.parents(id, &disk.ledger)?;
        if backup.node.parents.len() > 1 {
            self.tally.count("backups: several parents");
        }
        if backup.node.is_full() {
            self.open_chains.insert(id);
        }
        Some(Job::WriteManifest(backup))
    }

    /// Reports success, or saves again if a prune may have missed the new backup.
    fn confirm(&mut self, node: &BackupNode) -> Result<Option<Job>, Violation> {
        let is_safe = self.open_chains.contains(&node.chain) && self.has_parent(node);
        let Some(backup) = self.backups.get_mut(&node.id).filter(|_| is_safe) else {
            self.tally.count("backups: overtaken by a prune");
            return Ok(Some(Job::Plan { lists_all: true }));
        };
        backup.is_confirmed = true;
        self.check_target()?;
        Ok(Some(Job::Close(node.id)))
    }

    fn has_parent(&self, node: &BackupNode) -> bool {
        node.parents.first().is_none_or(|parent| self.backups.contains_key(parent))
    }

    /// Returns whether a prune has closed the chain of a backup's parent while it was being saved.
    fn has_outlived_a_prune(&self, backup: &StoredBackup) -> bool {
        let parent = backup.node.parents.first().and_then(|parent| self.backups.get(parent));
        let is_closed = |chain| !self.open_chains.contains(chain);
        // A first backup has no parent, so any prune counts.
        parent.map_or(self.has_pruned, |parent| is_closed(&parent.node.chain))
    }

    fn expired(&mut self, at: usize, own_tip: u64) -> Expiry {
        let cluster = self.cluster(at).clone();
        let age = |node: &BackupNode| {
            let backup = &self.backups[&node.id];
            let wall = self.now.cast_signed() + cluster.clock_error - backup.wall_time;
            let monotonic = Duration::from_secs(self.now - backup.true_time);
            ChainAge {
                wall: Duration::from_secs(wall.max(0).unsigned_abs()),
                monotonic: Some(monotonic),
            }
        };
        let tree = self.tree();
        let expired = tree.expired(own_tip, 1, |chain| {
            let last = chain[chain.len() - 1];
            let recorded = chain.iter().map(|node| self.backups[&node.id].keep_for);
            let keep_for = recorded.fold(cluster.keep_for, u64::max);
            ChainRetention {
                start: age(chain[0]),
                end: age(last),
                keep_for: Duration::from_secs(if self.prunes_manually { 0 } else { keep_for }),
                is_complete: tree.restore_path(last.id).is_some(),
            }
        });
        if expired.deleted.iter().any(|id| tree.state(*id) == TipState::Released) {
            self.tally.count("backups: released line expired");
        }
        self.has_pruned |= !expired.deleted.is_empty();
        expired
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plan { .. } => write!(f, "plan"),
            Self::Read { ancestry, .. } => write!(f, "read backup {}", ancestry.number),
            Self::Commit(_, backup) => write!(f, "commit {:x}", backup.node.id),
            Self::WriteManifest(backup) => write!(f, "write {:x?}", backup.node),
            Self::Confirm(node) => write!(f, "confirm {:x}", node.id),
            Self::Close(own_tip) => write!(f, "prune for {:x}", own_tip),
            Self::Recheck(_, expired) => write!(f, "recheck {expired:x?}"),
            Self::Release(expiry) => write!(f, "release {:x?}", expiry.released),
            Self::Delete(remaining) => write!(f, "delete {:x?}", remaining.front()),
        }
    }
}
