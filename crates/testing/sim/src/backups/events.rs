//! The faults and operator actions of the backup model.

use recovery::tree::TipState;

use super::{BackupRun, ClusterDisk, Job, ModelCluster, RETENTION_STEPS};

/// The number of entries that the survivor of a forced start can lack.
const FORCE_LOSS_MAX: u64 = 10;

impl BackupRun<'_> {
    /// Applies a random event to a cluster, and returns a description for the log.
    pub(super) fn inject_event(&mut self, at: usize) -> &'static str {
        let Some(cluster) = &mut self.clusters[at] else {
            return if self.random.permille(500) { self.clone_to(at) } else { self.restore(at) };
        };
        match self.random.below(11) {
            0 => {
                cluster.disk_snapshot = Some(cluster.disk.clone());
                "saves its disk"
            }
            1 => {
                let Some(disk) = cluster.disk_snapshot.clone() else { return "has no old disk" };
                self.tally.count("backups: rolled back");
                self.replace_disk(at, disk);
                "is rolled back"
            }
            2 => self.force(at),
            3 => self.restore(at),
            4 => {
                cluster.clock_error = *self.random.pick(&[0, 10_000, -10_000]);
                "sets its clock"
            }
            5 => {
                cluster.keep_for = *self.random.pick(&RETENTION_STEPS);
                "changes its retention"
            }
            // On etcd, a hash reveals corruption, and the model compares only logs.
            6 if self.has_ledgers => {
                cluster.is_corrupt = true;
                "becomes corrupt"
            }
            7 if cluster.is_corrupt => {
                cluster.is_corrupt = false;
                cluster.disk.log.push(self.random.next());
                cluster.disk.ledger.add_corruption(1, cluster.disk.log.len() as u64);
                self.tally.count("backups: repaired");
                self.break_connections(at);
                "is repaired"
            }
            8 => {
                let own = cluster.disk.ledger.identities.clone();
                self.mark_tips(TipState::Retired, |tip, _| !own.contains(&tip));
                "retires the other tips"
            }
            9 => {
                self.mark_tips(TipState::Released, |_, state| state == TipState::Retired);
                "releases the retired tips"
            }
            10 if at > 0 => {
                self.clusters[at] = None;
                self.jobs.retain(|(owner, _)| *owner != at);
                "is deleted"
            }
            _ => "is left alone",
        }
    }

    fn clone_to(&mut self, at: usize) -> &'static str {
        self.clusters[at] = self.clusters[0].clone();
        self.may_fork = true;
        self.tally.count("backups: cloned");
        "is cloned from production"
    }

    /// Continues with the log of a lagging survivor.
    fn force(&mut self, at: usize) -> &'static str {
        let lost = self.random.in_range(0..=FORCE_LOSS_MAX) as usize;
        let ClusterDisk { mut log, mut ledger } = self.cluster(at).disk.clone();
        log.truncate(log.len().saturating_sub(lost));
        ledger.identities.retain(|identity| log.contains(identity));
        ledger.corruptions.retain(|corruption| corruption.index <= log.len() as u64);
        self.tally.count("backups: forced");
        self.replace_disk(at, ClusterDisk { log, ledger });
        "is forced"
    }

    /// Restores a random backup, which has no ledger. Production retires the tip that it replaces.
    /// A drill saves into the target by mistake.
    fn restore(&mut self, at: usize) -> &'static str {
        let ids = Vec::from_iter(self.backups.keys().copied());
        if ids.is_empty() {
            return "has nothing to restore";
        }
        let id = *self.random.pick(&ids);
        let mut log = self.backups[&id].state.clone();
        log.push(self.random.next());
        if at == 0 {
            let tree = self.tree();
            self.mark_tips(TipState::Retired, |tip, _| tree.line(tip).iter().any(|it| it.id == id));
        }
        let keep_for = *self.random.pick(&RETENTION_STEPS);
        self.clusters[at] = Some(ModelCluster { keep_for, ..ModelCluster::default() });
        self.tally.count(if at == 0 { "backups: restored" } else { "backups: drill" });
        self.replace_disk(at, ClusterDisk { log, ..ClusterDisk::default() });
        "is restored"
    }

    fn replace_disk(&mut self, at: usize, disk: ClusterDisk) {
        self.cluster(at).disk = disk;
        self.may_fork = true;
        self.break_connections(at);
        // A comparison of hashes is worthless after the data has changed, and only a ledger can
        // reveal that. The check of the hash at a restore is outside this model.
        if !self.has_ledgers {
            self.jobs.retain(|(owner, job)| *owner != at || !matches!(job, Job::Read { .. }));
        }
    }

    /// Ends the saves that are reading from the cluster. Other jobs run elsewhere, and continue.
    fn break_connections(&mut self, at: usize) {
        self.jobs.retain(|(owner, job)| *owner != at || !matches!(job, Job::Commit(..)));
    }

    /// Gives this state to the tips that `is_chosen` selects by their identity and current state.
    fn mark_tips(&mut self, state: TipState, is_chosen: impl Fn(u64, TipState) -> bool) {
        let tree = self.tree();
        for tip in tree.tips().into_iter().filter(|tip| is_chosen(tip.id, tree.state(tip.id))) {
            self.marks.push((tip.id, state));
            let line = tree.line(tip.id).into_iter().map(|node| node.id);
            for id in line.chain(self.backups[&tip.id].committed.clone()) {
                let known = self.given_up.entry(id).or_default();
                *known = state.max(*known);
            }
        }
    }
}
