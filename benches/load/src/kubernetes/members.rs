//! Samples the CPU time, memory, file descriptors and disk space of a cluster's members during the
//! Kubernetes workload, and restarts members at regular intervals.

use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use integration::Cluster;

use super::samples::{Sample, series};
use super::{Scenario, ThreadMessage};
use crate::usage::{Usage, directory_bytes, engine_bytes, open_descriptors};

/// Which member to restart.
#[derive(Clone, Copy, Debug)]
enum RestartTarget {
    Leader,
    Follower,
}

/// How a member's process is stopped.
#[derive(Clone, Copy, Debug)]
enum StopMethod {
    /// With SIGTERM.
    Terminate,
    /// With SIGKILL.
    Kill,
}

/// The sequence of restarts. It repeats, and is the same for all clusters.
const RESTARTS: [(RestartTarget, StopMethod); 4] = [
    (RestartTarget::Leader, StopMethod::Terminate),
    (RestartTarget::Follower, StopMethod::Kill),
    (RestartTarget::Follower, StopMethod::Terminate),
    (RestartTarget::Leader, StopMethod::Kill),
];

/// Waits for the measurement to start, and then samples and restarts members until it ends.
pub(super) fn sample_and_restart(
    system: usize,
    cluster: &mut Cluster,
    scenario: Scenario,
    messages: &Sender<ThreadMessage>,
    start: &Receiver<Instant>,
) -> io::Result<()> {
    // The channel is closed if the measurement is canceled before it starts.
    let Ok(start) = start.recv() else { return Ok(()) };
    let members = cluster.members.len();
    let mut monitor = MemberMonitor {
        system,
        start,
        messages,
        cpu_seconds: vec![(0.0, 0.0); members],
        starting: None,
    };
    let mut restarts = scenario.restart_times().into_iter().enumerate().peekable();
    let mut next_sample = Duration::ZERO;
    while next_sample <= scenario.duration {
        if let Some((number, at)) = restarts.next_if(|(_, at)| *at <= next_sample) {
            wait_until(start + at);
            monitor.restart(cluster, number)?;
        }
        wait_until(start + next_sample);
        for position in 0..members {
            monitor.measure(cluster, position)?;
        }
        next_sample += scenario.sample_interval();
    }
    monitor.wait_until_ready(cluster);
    Ok(())
}

fn wait_until(instant: Instant) {
    thread::sleep(instant.saturating_duration_since(Instant::now()));
}

struct MemberMonitor<'a> {
    system: usize,
    start: Instant,
    messages: &'a Sender<ThreadMessage>,
    /// For each member, the CPU time of its earlier processes and of its current process.
    cpu_seconds: Vec<(f64, f64)>,
    /// The member that was restarted last, if it may not be serving clients yet.
    starting: Option<usize>,
}

impl MemberMonitor<'_> {
    /// Restarts a member, without waiting until it serves clients.
    fn restart(&mut self, cluster: &mut Cluster, number: usize) -> io::Result<()> {
        // If the previously restarted member were still down, the cluster would lose its quorum.
        self.wait_until_ready(cluster);
        let (member, method) = RESTARTS[number % RESTARTS.len()];
        let leader = cluster.leader();
        let position = match member {
            RestartTarget::Leader => leader,
            RestartTarget::Follower => (leader + 1) % cluster.members.len(),
        };
        // The CPU time of a process can only be read while the process exists.
        self.measure(cluster, position)?;
        self.send_sample(position, series::RESTART, number as f64);
        let (earlier, current) = &mut self.cpu_seconds[position];
        *earlier += std::mem::take(current);
        match method {
            StopMethod::Terminate => {
                cluster.members[position].terminate();
            }
            StopMethod::Kill => cluster.members[position].kill(),
        }
        cluster.members[position].spawn();
        self.starting = Some(position);
        Ok(())
    }

    /// Waits until the member that was restarted last serves clients.
    fn wait_until_ready(&mut self, cluster: &mut Cluster) {
        if let Some(position) = self.starting.take() {
            cluster.members[position].wait_until_ready();
        }
    }

    fn measure(&mut self, cluster: &mut Cluster, position: usize) -> io::Result<()> {
        let member = &mut cluster.members[position];
        let pid = member.process().pid();
        let usage = Usage::of(&[pid])?;
        let (earlier, current) = &mut self.cpu_seconds[position];
        *current = usage.cpu_seconds;
        let cpu_seconds = *earlier + *current;
        let data_bytes = directory_bytes(&member.data_dir)?;
        let engine_bytes = engine_bytes(&member.data_dir.join("member"))?;
        self.send_sample(position, series::CPU_SECONDS, cpu_seconds);
        self.send_sample(position, series::RESIDENT_BYTES, usage.resident_bytes as f64);
        self.send_sample(position, series::ANONYMOUS_BYTES, usage.anonymous_bytes as f64);
        self.send_sample(position, series::DESCRIPTORS, open_descriptors(pid)? as f64);
        self.send_sample(position, series::DATA_BYTES, data_bytes as f64);
        self.send_sample(position, series::ENGINE_BYTES, engine_bytes as f64);
        Ok(())
    }

    fn send_sample(&self, member: usize, series: &str, value: f64) {
        let at = self.start.elapsed();
        let series = series.to_owned();
        let sample = Sample { at, system: self.system, member: Some(member), series, value };
        // The receiver is dropped only if the whole run fails, and `run` reports that error.
        drop(self.messages.send(ThreadMessage::Sample(sample)));
    }
}
