//! The backup target, which all machines share. A step takes one second.

use std::time::Duration;

use recovery::TimelineRelation;
use recovery::retention::{ChainAge, expired_backups};
use recovery::succession::{BackupAttempt, Continuity, Provenance, Succession};

use super::{Backup, DisasterRun, PRODUCTION};
use crate::violation::{Violation, ensure};

/// The retention period, in steps. Several of them fit into a run.
const KEEP_FOR: u64 = 40;

/// The steps without a backup after which a cluster counts as gone.
const SILENCE: u64 = 8;

impl DisasterRun<'_> {
    /// Lets a member with a quorum look at the target, and sometimes add a backup.
    pub(super) fn save_backup(&mut self, at: usize) -> Result<(), Violation> {
        let (disk, newest) =
            (self.disk(at).clone(), self.backups.last().cloned().unwrap_or_default());
        let wall_time = self.now.cast_signed() + self.hosts[at].clock_error;
        let process = self.hosts[at].process.as_mut().expect("the member runs");
        let waited = process.backup_timer.observe(newest.number, Duration::from_secs(self.now));
        let provenance = Provenance {
            timeline: disk.timeline,
            run: process.run.to_string(),
            peer_urls: disk.voters.iter().map(usize::to_string).collect(),
            ..newest.provenance.clone()
        };
        // An empty target belongs to the first cluster that uses it.
        if self.random.permille(700) || self.backups.is_empty() && at >= PRODUCTION {
            return Ok(());
        }
        let mut next = Backup {
            state: disk.log,
            provenance,
            number: newest.number + 1,
            is_full: true,
            clock: newest.clock.after(waited),
            wall_time,
            true_time: self.now,
            history: disk.history,
            forks: disk.forks,
        };
        match self.succession(&next, &newest) {
            Succession::Continue => next.is_full = self.random.permille(300),
            Succession::NewChain => {}
            Succession::Unproven => self.last_hold = Some(next.number),
            Succession::Takeover(displaced) => {
                self.tally.note("disaster: target taken over");
                (self.last_hold, next.provenance.displaced) = (Some(next.number), displaced);
            }
            Succession::Refuse(_) => return Ok(()),
        }
        ensure!(
            next.is_full || next.state.starts_with(&newest.state),
            "the backup of machine {at} restores a state that never existed"
        );
        ensure!(at < PRODUCTION, "the copy on machine {at} saves into production's target");
        if next.is_full {
            next.clock = next.clock.in_new_chain();
        }
        self.backups.push(next.clone());
        self.prune(&next)
    }

    fn succession(&mut self, next: &Backup, newest: &Backup) -> Succession {
        if self.backups.is_empty() {
            return Succession::NewChain;
        }
        let is_compacted = next.state.len() > newest.state.len() && self.random.permille(500);
        let data = match next.state.starts_with(&newest.state) {
            _ if is_compacted => Continuity::Unknown,
            true => Continuity::Continues,
            false => Continuity::Differs,
        };
        let attempt = BackupAttempt {
            cluster: &next.provenance,
            newest: &newest.provenance,
            legacy: TimelineRelation::Unknown,
            is_scheduled: true,
            is_reserved: false,
            is_contested: next.wall_time.abs_diff(newest.wall_time) < SILENCE,
        };
        attempt.decide(data)
    }

    fn prune(&mut self, newest: &Backup) -> Result<(), Violation> {
        let covers = |full: &&Backup| {
            let wall =
                Duration::from_secs((newest.wall_time - full.wall_time).max(0).unsigned_abs());
            let age = ChainAge { wall, monotonic: Some(newest.clock.since_chain_of(full.clock)) };
            age.covers(Duration::from_secs(KEEP_FOR))
        };
        let Some(kept) = self.backups.iter().filter(|it| it.is_full).rfind(covers) else {
            return Ok(());
        };
        let (expired, age) =
            (expired_backups(kept.number, self.last_hold), self.now - kept.true_time);
        for deleted in self.backups.extract_if(.., |it| expired.contains(&it.number)) {
            ensure!(age >= KEEP_FOR, "retention leaves only {age} of {KEEP_FOR} steps restorable");
            ensure!(deleted.history == newest.history, "retention deletes another history");
            self.tally.note("disaster: backup expired");
        }
        Ok(())
    }
}
