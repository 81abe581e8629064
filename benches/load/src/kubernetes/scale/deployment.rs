//! The cluster of a large-scale Kubernetes scenario, and the operations that the scenario performs
//! on it, such as limiting a member's memory or replacing a member.

use std::process;
use std::time::{Duration, Instant};

use integration::{Cgroup, Consistency, JoinMode, Member, eventually};

use crate::contender::{Contender, FLAGS};
use crate::mtls::{HttpsClient, MtlsCluster};
use crate::usage::Usage;
use crate::wire::BenchError;

/// The timeout for one step of a scenario, such as a backup of 20 GB.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(30 * 60);

pub(super) struct Deployment {
    pub(super) secured: MtlsCluster,
    /// Declared last, because a cgroup can only be removed after its process has exited.
    cgroups: Vec<Cgroup>,
}

impl Deployment {
    /// Prepares a cluster without starting it.
    pub(super) fn prepare(
        contender: &Contender,
        members: usize,
        flags: &[&str],
    ) -> Result<Self, BenchError> {
        // The disk may still be writing the data of the previous server.
        rustix::fs::sync();
        let secured = MtlsCluster::prepare(contender, members, &[&FLAGS, flags].concat())?;
        Ok(Self { secured, cgroups: Vec::new() })
    }

    pub(super) fn member(&mut self, position: usize) -> &mut Member {
        &mut self.secured.cluster.members[position]
    }

    /// Limits a member's memory, including its page cache. This takes effect at its next start.
    pub(super) fn limit_memory(&mut self, position: usize, mib: usize) -> Result<(), BenchError> {
        let cgroup = Cgroup::new(&format!("etcdd-load-{}-{position}", process::id()), mib);
        let cgroup =
            cgroup.ok_or_else(|| BenchError("cannot create a cgroup; run as root".into()))?;
        cgroup.add(self.member(position));
        self.cgroups.push(cgroup);
        Ok(())
    }

    /// Returns the client URLs of the running members, with the leader's first.
    pub(super) fn endpoints_leader_first(&mut self) -> Vec<String> {
        let leader = self.secured.cluster.leader();
        let mut running = self.secured.cluster.running();
        running.sort_by_key(|position| *position != leader);
        running.into_iter().map(|position| self.member(position).client_url.clone()).collect()
    }

    pub(super) fn followers(&mut self) -> Vec<usize> {
        let leader = self.secured.cluster.leader();
        self.secured.cluster.running().into_iter().filter(|it| *it != leader).collect()
    }

    /// Returns the total resource usage of the running members.
    pub(super) fn usage(&mut self) -> Result<Usage, BenchError> {
        let running = self.secured.cluster.running().into_iter();
        let pids: Vec<u32> = running.map(|it| self.member(it).process().pid()).collect();
        Ok(Usage::of(&pids)?)
    }

    /// Starts a member, and returns the time until it serves a linearizable read.
    pub(super) fn start_member(&mut self, position: usize) -> Duration {
        let member = self.member(position);
        let began = Instant::now();
        member.spawn();
        let mut client = member.client();
        eventually(STEP_TIMEOUT, "a linearizable read", || {
            assert!(member.is_running(), "{} has exited: {}", member.name, member.log_tail(5));
            client.get("ready", Consistency::Linearizable)
        });
        began.elapsed()
    }

    /// Removes a follower and its data, and adds an empty voter without starting it.
    pub(super) fn replace_follower(&mut self) -> usize {
        let follower = self.followers()[0];
        self.secured.cluster.remove(follower);
        self.member(follower).wipe();
        self.secured.cluster.add(JoinMode::AsVoter)
    }

    /// Reads a Prometheus metric from a member, and returns the sum of all its series.
    pub(super) fn scrape_metric(&self, position: usize, name: &str) -> Result<f64, BenchError> {
        let url = &self.secured.cluster.members[position].client_url;
        let body = HttpsClient::connect(&self.secured.http_connector, url)?.get("/metrics")?;
        let body = String::from_utf8_lossy(&body);
        let series = body.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        let values = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values
            .reduce(|sum, value| sum + value)
            .ok_or_else(|| BenchError(format!("{url} lacks {name}")))
    }
}
