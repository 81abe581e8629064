//! The faults and operator actions of the disaster recovery model: partitions, crashes, lost or
//! rolled-back disks, clones, restores and force flags.

use lifecycle::force::LastStart;
use recovery::ForkCause;

use super::{DisasterRun, DiskImage, PRODUCTION};

impl DisasterRun<'_> {
    /// Applies a random event to a machine, and returns a description for the log.
    pub(super) fn inject_event(&mut self, at: usize) -> &'static str {
        let host = &mut self.hosts[at];
        let random = &mut self.random;
        match random.below(14) {
            0 | 1 => {
                host.is_partitioned = random.permille(400);
                if host.is_partitioned { "partitioned" } else { "connected" }
            }
            3 => {
                host.disk_snapshot = host.disk.clone().filter(|disk| disk.voters.contains(&at));
                "disk saved"
            }
            4 if host.disk_snapshot.is_some() => {
                host.process = None;
                host.has_force_flag = false;
                host.disk.clone_from(&host.disk_snapshot);
                self.tally.count("disaster: rolled back");
                "disk rolled back"
            }
            5 => {
                host.process = None;
                host.disk = None;
                "disk lost"
            }
            6 | 7 if at >= PRODUCTION => self.clone_disk(at),
            6 | 7 => {
                host.has_force_flag = !host.has_force_flag;
                host.process = None;
                host.is_force_requested = true;
                if host.has_force_flag { "force flag set" } else { "force flag removed" }
            }
            8 if !self.backups.is_empty() => self.restore(at),
            9 if random.permille(300) => {
                let empty = DiskImage { voters: (0..PRODUCTION).collect(), ..DiskImage::default() };
                self.install((0..PRODUCTION).filter(|other| *other != at), empty);
                "the others bootstrap again"
            }
            10 => {
                if let Some(disk) = &mut host.disk
                    && disk.record.unfence().is_some()
                {
                    disk.must_stay_fenced = false;
                    disk.rejected.insert(disk.fenced_by);
                }
                "unfenced"
            }
            // The other events rarely leave the force flag set on a member that has other voters
            // again.
            11 if at < PRODUCTION && host.process.is_some() => {
                host.process = None;
                host.is_partitioned = true;
                host.has_force_flag = true;
                host.is_force_requested = false;
                let token = "t1".into();
                let peer_urls = at.to_string();
                self.disk_mut(at).force.last_start = LastStart::WithFlag { token, peer_urls };
                "restarted alone, with a leftover force flag"
            }
            _ => {
                host.process = None;
                "crashed"
            }
        }
    }

    /// Replaces the data of these machines.
    pub(super) fn install(&mut self, machines: impl IntoIterator<Item = usize>, disk: DiskImage) {
        for at in machines {
            let host = &mut self.hosts[at];
            host.disk = Some(disk.clone());
            host.process = None;
            host.has_force_flag = false;
        }
    }

    fn clone_disk(&mut self, at: usize) -> &'static str {
        let original = self.random.below(PRODUCTION);
        let Some(disk) = self.hosts[original].disk.clone() else { return "nothing to clone" };
        let copy = DiskImage { force: Default::default(), cloned_from: Some(original), ..disk };
        // A single machine stands in for a clone of the whole cluster.
        if copy.has_had_leader && self.random.permille(500) {
            self.install([at], DiskImage { voters: [at].into(), ..copy });
            self.tally.count("disaster: cloned on its timeline");
            return "cloned, without the force flag";
        }
        self.install([at], copy);
        self.hosts[at].has_force_flag = true;
        self.hosts[at].is_force_requested = true;
        self.tally.count("disaster: cloned");
        "cloned, with the force flag"
    }

    /// Restores a random backup: on this machine alone, or on each member as in etcd's runbook,
    /// which the operator may abandon halfway.
    fn restore(&mut self, at: usize) -> &'static str {
        let backup = self.random.pick(&self.backups);
        let mut disk = DiskImage { log: backup.log.clone(), ..DiskImage::default() };
        disk.timeline = backup.timeline.fork(disk.revision(), ForkCause::Restored(0));
        disk.forks = [&backup.forks[..], &[(backup.history, ForkCause::Restored(0))]].concat();
        let is_alone = at >= PRODUCTION || self.random.permille(500);
        let (voters, restored) =
            if is_alone { (at..at + 1, at..=at) } else { (0..PRODUCTION, 0..=at) };
        disk.voters = voters.collect();
        self.install(restored, disk);
        self.tally.count("disaster: restored");
        if is_alone { "restored alone" } else { "restored with the machines before it" }
    }
}
