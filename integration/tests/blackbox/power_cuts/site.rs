//! The fixture for power cut scenarios: a cluster on a disk that records an image at every fsync,
//! and the writes that the cluster has acknowledged.

use std::process::Command;

use integration::{Cluster, Consistency, Member, Server, WAIT_MAX, eventually};
use powercut::{Cut, Disk, LOSE_ALL, cuts};

/// The number of power cuts that a scenario has survived, or its first failure.
pub(super) type ScenarioResult = Result<usize, String>;
pub(super) type CheckResult = Result<(), String>;

/// A cluster whose members all share one simulated disk. A power cut therefore returns them all to
/// the same moment, and no member remembers a later acknowledgement from another.
pub(super) struct RecordedCluster<'a> {
    pub(super) cluster: Cluster,
    pub(super) disk: &'a Disk,
    /// Each acknowledged key, with the disk's fsync count after its put. A key's value is the key
    /// itself.
    acknowledged: Vec<(String, u64)>,
}

impl<'a> RecordedCluster<'a> {
    pub(super) fn new(disk: &'a Disk, members: usize, flags: &[&str]) -> Self {
        Self::with_server(Server::under_test(), disk, members, flags)
    }

    pub(super) fn with_server(
        server: &Server,
        disk: &'a Disk,
        members: usize,
        flags: &[&str],
    ) -> Self {
        let mut cluster = Cluster::prepare(server, members, flags);
        for member in &mut cluster.members {
            member.data_dir = disk.path().join("lib").join(&member.name);
        }
        Self { cluster, disk, acknowledged: Vec::new() }
    }

    /// Returns the first member. Power cuts are simulated at its fsyncs.
    pub(super) fn member(&mut self) -> &mut Member {
        &mut self.cluster.members[0]
    }

    /// Writes `count` new keys through the first running member.
    pub(super) fn write(&mut self, count: usize) {
        let position = self.cluster.running()[0];
        let mut client = self.cluster.members[position].client();
        for _ in 0..count {
            let key = format!("key/{}", self.acknowledged.len());
            eventually(WAIT_MAX, "a put", || client.put(&key, &key));
            self.acknowledged.push((key, self.disk.syncs()));
        }
    }

    /// Starts recording disk images. Everything written before is durable.
    pub(super) fn start_recording(&self) {
        self.disk.write_back();
        self.disk.record();
    }

    /// Stops recording, and runs `check` after each simulated power cut. The short form of the
    /// tests simulates at most `short_max` cuts.
    pub(super) fn check_after_cuts(
        &mut self,
        short_max: usize,
        mut check: impl FnMut(&mut Self, &Cut<'_>) -> CheckResult,
    ) -> ScenarioResult {
        self.kill();
        let mut images = self.disk.images();
        let mut count = 0;
        for other in &self.cluster.members[1..] {
            let is_theirs = |path| self.disk.path().join(path).starts_with(&other.data_dir);
            images.retain(|image| !image.syncing.clone().is_some_and(is_theirs));
        }
        for cut in cuts(self.disk, &images, short_max) {
            check(self, &cut).map_err(|failure| format!("after {cut}: {failure}"))?;
            self.kill();
            count += 1;
        }
        Ok(count)
    }

    /// Checks that the members at `positions` start, and that the first member has the acknowledged
    /// keys. One more key must then survive a second power cut.
    pub(super) fn check_recovery(&mut self, positions: &[usize], cut: &Cut<'_>) -> CheckResult {
        self.start(positions)?;
        self.check_keys(cut)?;
        let mut client = self.member().client();
        eventually(WAIT_MAX, "a put", || client.put("further", "further"));
        self.crash();
        self.start(positions).map_err(|failure| format!("after a second power cut: {failure}"))?;
        self.check_keys(cut)?;
        let found =
            eventually(WAIT_MAX, "a get", || client.get("further", Consistency::Linearizable));
        if positions.len() > 1 {
            self.cluster.wait_for_same_hashes();
        }
        found.map(drop).ok_or_else(|| "a second power cut has lost a key".to_owned())
    }

    /// Cuts the power, so that only synced data is left.
    pub(super) fn crash(&mut self) {
        let disk = self.disk;
        disk.crash(LOSE_ALL, || self.kill());
    }

    pub(super) fn start(&mut self, positions: &[usize]) -> CheckResult {
        let running = self.cluster.running();
        for position in positions.iter().filter(|position| !running.contains(position)) {
            self.cluster.members[*position].spawn();
        }
        positions.iter().try_for_each(|position| {
            let member = &mut self.cluster.members[*position];
            let ready = member.server().ready_line();
            let started = member.process().wait_for_line(ready, WAIT_MAX);
            started.map(drop).map_err(|_| format!("{} fails: {}", member.name, member.log_tail(1)))
        })
    }

    /// Checks that the first member has the keys that were acknowledged before `cut`.
    pub(super) fn check_keys(&mut self, cut: &Cut<'_>) -> CheckResult {
        let mut client = self.member().client();
        let (_, found) =
            eventually(WAIT_MAX, "a range", || client.prefix("key/", Consistency::Linearizable));
        let is_there = |key: &str| found.iter().any(|found| found.key == key && found.value == key);
        let lost = self
            .acknowledged
            .iter()
            .find(|(key, syncs)| *syncs <= cut.image.syncs && !is_there(key));
        lost.map_or(Ok(()), |(key, _)| Err(format!("the acknowledged {key} is lost")))
    }

    fn kill(&mut self) {
        self.cluster.members.iter_mut().for_each(Member::kill);
    }
}

/// Runs a command. If it fails, returns its standard error.
pub(super) fn try_run(command: &mut Command) -> CheckResult {
    let output = harness::output(command, "", WAIT_MAX);
    let failure = || format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.status.success().then_some(()).ok_or_else(failure)
}
