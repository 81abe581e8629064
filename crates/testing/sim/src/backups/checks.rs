//! The invariants of the backup model. They compare the logs that the backups store, so they do not
//! depend on the links that the rules under test have made.

use recovery::tree::{BackupTree, TipState};

use super::{BackupRun, StoredBackup};
use crate::violation::{Violation, ensure};

impl BackupRun<'_> {
    /// Checks what a restore would yield now.
    pub(super) fn check_target(&mut self) -> Result<(), Violation> {
        let tree = self.tree();
        let candidates = tree.restore_candidates();
        ensure!(candidates.len() <= 1 || self.may_fork, "a single cluster has made a second tip");
        for candidate in &candidates {
            self.check_content(&tree, &self.backups[&candidate.id])?;
        }
        if candidates.len() > 1 {
            self.tally.count("backups: second tip");
        }
        let ([chosen], false) = (&candidates[..], self.has_guessed) else { return Ok(()) };
        let restored = &self.backups[&chosen.id].state;
        for backup in self.backups.values().filter(|it| self.is_wanted(it, TipState::Retired)) {
            ensure!(
                restored.starts_with(&backup.state),
                "a restore takes {:x}, which lacks writes of {:x}",
                chosen.id,
                backup.node.id
            );
        }
        Ok(())
    }

    /// Checks that merging the chain of `backup` yields the state of its cluster.
    fn check_content(&self, tree: &BackupTree, backup: &StoredBackup) -> Result<(), Violation> {
        // A restore fails if a file is missing. `check_deletion` decides whether that may happen.
        let Some(path) = tree.restore_path(backup.node.id) else { return Ok(()) };
        let parts = path.iter().map(|node| &self.backups[&node.id]);
        let merged = parts.flat_map(|part| part.state.iter().skip(part.first_entry));
        let id = backup.node.id;
        ensure!(merged.eq(&backup.state), "{id:x} does not restore its state");
        ensure!(
            !path
                .iter()
                .any(|node| self.backups[&node.id].is_corrupt && node.index < backup.repaired_at),
            "{id:x} continues corrupt data after a repair"
        );
        Ok(())
    }

    /// Checks the target after `deleted` was removed from it.
    pub(super) fn check_deletion(&self, deleted: &StoredBackup) -> Result<(), Violation> {
        let tree = self.tree();
        let is_restorable = |backup: &&StoredBackup| tree.restore_path(backup.node.id).is_some();
        let restorable = Vec::from_iter(self.backups.values().filter(is_restorable));
        let same_chain = self.backups.values().filter(|it| it.node.chain == deleted.node.chain);
        let broken = same_chain.filter(|backup| !is_restorable(backup));
        for lost in broken.chain([deleted]).filter(|backup| backup.is_confirmed) {
            let id = lost.node.id;
            ensure!(
                restorable.iter().any(|backup| backup.state.starts_with(&lost.state))
                    || !self.is_wanted(lost, TipState::Released)
                    || self.has_guessed,
                "pruning has lost the writes of {id:x}"
            );
            let age = self.now - lost.true_time;
            ensure!(
                age >= lost.keep_for || self.prunes_manually,
                "{id:x} is kept for only {age} of {} steps",
                lost.keep_for
            );
        }
        Ok(())
    }

    /// Returns whether a save has reported success, and no operator has given its line this state.
    fn is_wanted(&self, backup: &StoredBackup, state: TipState) -> bool {
        backup.is_confirmed && self.given_up.get(&backup.node.id) < Some(&state)
    }
}
