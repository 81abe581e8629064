//! The backup target that all machines of the disaster recovery model share. This module saves and
//! prunes backups by the rules of `recovery`, and checks those rules. One step counts as one
//! second.

use std::time::Duration;

use recovery::ledger::next_identity;
use recovery::retention::{ChainAge, expired_backups};
use recovery::succession::{BackupAttempt, BackupDecision, BackupIdentity, Continuity, Provenance};

use super::{Backup, DisasterRun, PRODUCTION};
use crate::violation::{Violation, ensure};

/// The retention period, in steps. Several of them fit into a run.
const RETENTION_STEPS: u64 = 40;

impl DisasterRun<'_> {
    /// Has a member poll the target, and sometimes save a backup. `group` is the member's quorum.
    pub(super) fn save_backup(&mut self, at: usize, group: &[usize]) -> Result<(), Violation> {
        let newest = self.backups.last().cloned().unwrap_or_default();
        let mut next = self.draft_backup(at, &newest);
        // An empty target belongs to the first cluster that uses it.
        if self.random.permille(700) || self.backups.is_empty() && at >= PRODUCTION {
            return Ok(());
        }
        let decision = self.decide(at, &next, &newest);
        match decision {
            BackupDecision::Continue => next.is_full = self.random.permille(300),
            BackupDecision::NewChain => {}
            BackupDecision::Hold => {
                self.tally.count("disaster: target taken over");
                self.holds.insert(next.number);
            }
            BackupDecision::Refuse(_) => return self.check_rejection(at, &next, &newest),
        }
        self.check_acceptance(at, &next, &newest)?;
        if next.is_full {
            next.clock = next.clock.in_new_chain();
        }
        let inherited = newest.provenance.identity.filter(|_| newest.history == next.history);
        // A backup is saved even if its identity cannot be committed.
        let commits = next.is_scheduled || self.random.permille(800);
        next.provenance.identity = if commits {
            Some(BackupIdentity::Committed(self.commit_identity(group, inherited)))
        } else {
            inherited.and_then(|identity| identity.carried_forward(&self.disk(at).ledger))
        };
        // The member can crash after committing the backup's identity, and before writing the
        // manifest.
        if self.random.permille(50) {
            return Ok(());
        }
        self.backups.push(next.clone());
        self.prune(&next)
    }

    fn draft_backup(&mut self, at: usize, newest: &Backup) -> Backup {
        let disk = self.disk(at).clone();
        let now = self.now;
        let process = self.process_mut(at);
        let waited = process.backup_timer.observe(newest.number, Duration::from_secs(now));
        let provenance = Provenance {
            timeline: disk.timeline,
            run: process.run_id.to_string(),
            peer_urls: disk.voters.iter().map(usize::to_string).collect(),
            member: at as u64 + 1,
            identity: None,
            corruptions: disk.ledger.corruptions,
        };
        Backup {
            state: disk.log,
            is_corrupt: disk.is_corrupt,
            is_scheduled: self.random.permille(850),
            is_released: false,
            provenance,
            number: newest.number + 1,
            is_full: true,
            clock: newest.clock.advanced_by(waited),
            wall_time: now.cast_signed() + self.hosts[at].clock_error,
            true_time: now,
            history: disk.history,
            forks: disk.forks,
        }
    }

    fn commit_identity(&mut self, group: &[usize], previous: Option<BackupIdentity>) -> u64 {
        let identity = next_identity(previous.map(BackupIdentity::value), self.random.next());
        for &member in group {
            let disk = self.disk_mut(member);
            disk.ledger.add_identity(identity);
            disk.log.push(identity);
        }
        identity
    }

    fn decide(&mut self, at: usize, next: &Backup, newest: &Backup) -> BackupDecision {
        if self.backups.is_empty() {
            return BackupDecision::NewChain;
        }
        let is_compacted = next.state.len() > newest.state.len() && self.random.permille(500);
        let is_equal =
            next.state.starts_with(&newest.state) && next.is_corrupt == newest.is_corrupt;
        let hashes = match is_equal {
            _ if is_compacted => Continuity::Unknown,
            true => Continuity::Continues,
            false => Continuity::Differs,
        };
        let cluster = &next.provenance;
        let saved = &newest.provenance;
        let reserved = self.reservations.iter().filter(|(machine, _)| self.runs_on(at, *machine));
        let reserved = Vec::from_iter(reserved.map(|(_, number)| *number));
        let writers = Vec::from_iter(self.backups.iter().map(|backup| &backup.provenance));
        let ledger = &self.disk(at).ledger;
        let attempt = BackupAttempt {
            relation: cluster.timeline.compare(&saved.timeline),
            is_foreign: saved.is_foreign_to(ledger),
            placement: cluster.placement(&writers, newest.number, &reserved),
            data: cluster.continuity(ledger, saved, newest.state.len() as u64, hashes),
        };
        attempt.decide()
    }

    /// Returns whether `machine` is a voter in the cluster of member `at`.
    fn runs_on(&self, at: usize, machine: usize) -> bool {
        self.disk(at).voters.contains(&machine)
    }

    /// Checks that a rejected backup was rejected for a valid reason. Either the cluster shares no
    /// history with the newest backup, or it was restored or forced on a machine that has never
    /// saved a backup. A cluster that has already saved one is never rejected.
    fn check_rejection(&self, at: usize, next: &Backup, newest: &Backup) -> Result<(), Violation> {
        let root = |backup: &Backup| backup.forks.first().map_or(backup.history, |fork| fork.0);
        let has_saved = |backup: &Backup| {
            !backup.is_released && backup.provenance.peer_urls.contains(&at.to_string())
        };
        let is_ancestor = newest.forks.iter().any(|(history, _)| *history == next.history);
        ensure!(
            root(next) != root(newest)
                || next.history != newest.history
                    && !is_ancestor
                    && !self.backups.iter().any(|it| it.history == next.history && has_saved(it)),
            "the cluster on machine {at} gets no backup"
        );
        Ok(())
    }

    fn check_acceptance(&self, at: usize, next: &Backup, newest: &Backup) -> Result<(), Violation> {
        ensure!(
            next.is_full
                || next.state.starts_with(&newest.state) && (next.is_corrupt || !newest.is_corrupt),
            "the backup of machine {at} does not restore its state"
        );
        let is_foreign = at >= PRODUCTION
            && newest.history != next.history
            && newest.forks.iter().all(|(history, _)| *history != next.history)
            && self.reservations.iter().all(|(machine, _)| *machine != at)
            && self.backups.iter().all(|it| !it.provenance.shares_address(&next.provenance));
        ensure!(!is_foreign, "the fork on machine {at} saves into production's target");
        Ok(())
    }

    fn prune(&mut self, newest: &Backup) -> Result<(), Violation> {
        let covers = |full: &&Backup| {
            let wall =
                Duration::from_secs((newest.wall_time - full.wall_time).max(0).unsigned_abs());
            let age = ChainAge { wall, monotonic: Some(newest.clock.since_chain_of(full.clock)) };
            age.covers(Duration::from_secs(RETENTION_STEPS))
        };
        let Some(kept) = self.backups.iter().filter(|it| it.is_full).rfind(covers) else {
            return Ok(());
        };
        let expired = expired_backups(kept.number, self.holds.last().copied());
        let age = self.now - kept.true_time;
        for deleted in self.backups.extract_if(.., |it| expired.contains(&it.number)) {
            ensure!(
                age >= RETENTION_STEPS,
                "retention leaves only {age} of {RETENTION_STEPS} steps restorable"
            );
            // A backup without an identity belongs to its timeline.
            let is_own = deleted.history == newest.history
                && (!deleted.provenance.has_own_identity()
                    || newest.state.starts_with(&deleted.state));
            ensure!(is_own || deleted.is_released, "retention deletes another writer's backup");
            self.tally.count("disaster: backup expired");
        }
        Ok(())
    }
}
