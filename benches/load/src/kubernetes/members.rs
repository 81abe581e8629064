//! Measures the processes and files of a system's members, and restarts members regularly.

use std::io;
use std::sync::mpsc::{Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use integration::Cluster;

use super::samples::{Sample, series};
use super::{News, Scenario};
use crate::usage::{Usage, bytes_below, descriptors, engine_bytes};

/// The member to restart.
#[derive(Clone, Copy, Debug)]
enum Restarted {
    Leader,
    Follower,
}

/// How the process of a member is ended.
#[derive(Clone, Copy, Debug)]
enum End {
    /// By SIGTERM.
    Terminated,
    /// By SIGKILL.
    Killed,
}

/// The restarts of a run. They repeat from the start, and are the same for all systems.
const RESTARTS: [(Restarted, End); 4] = [
    (Restarted::Leader, End::Terminated),
    (Restarted::Follower, End::Killed),
    (Restarted::Follower, End::Terminated),
    (Restarted::Leader, End::Killed),
];

/// Measures and restarts members from the start of the measurement until its end.
pub(super) fn look_after(
    system: usize,
    cluster: &mut Cluster,
    scenario: Scenario,
    news: &Sender<News>,
    start: &Receiver<Instant>,
) -> io::Result<()> {
    // The channel is closed if the measurement is canceled before its start.
    let Ok(start) = start.recv() else { return Ok(()) };
    let members = cluster.members.len();
    let mut meter =
        Meter { system, start, news, cpu_seconds: vec![(0.0, 0.0); members], starting: None };
    let mut restarts = scenario.restarts().into_iter().enumerate().peekable();
    let mut next_sample = Duration::ZERO;
    while next_sample <= scenario.duration {
        if let Some((number, at)) = restarts.next_if(|(_, at)| *at <= next_sample) {
            wait_until(start + at);
            meter.restart(cluster, number)?;
        }
        wait_until(start + next_sample);
        for position in 0..members {
            meter.measure(cluster, position)?;
        }
        next_sample += scenario.sample_interval();
    }
    meter.wait_until_ready(cluster);
    Ok(())
}

fn wait_until(instant: Instant) {
    thread::sleep(instant.saturating_duration_since(Instant::now()));
}

struct Meter<'a> {
    system: usize,
    start: Instant,
    news: &'a Sender<News>,
    /// The CPU time of each member: that of its earlier processes, and that of the current one.
    cpu_seconds: Vec<(f64, f64)>,
    /// The member that was restarted and may not serve clients yet.
    starting: Option<usize>,
}

impl Meter<'_> {
    /// Restarts a member, without waiting until it serves clients.
    fn restart(&mut self, cluster: &mut Cluster, number: usize) -> io::Result<()> {
        // Without this member and the next one, the cluster would have no quorum.
        self.wait_until_ready(cluster);
        let (member, end) = RESTARTS[number % RESTARTS.len()];
        let leader = cluster.leader();
        let position = match member {
            Restarted::Leader => leader,
            Restarted::Follower => (leader + 1) % cluster.members.len(),
        };
        // The CPU time of a process can only be read while the process exists.
        self.measure(cluster, position)?;
        self.tell(position, series::RESTART, number as f64);
        let (former, current) = &mut self.cpu_seconds[position];
        *former += std::mem::take(current);
        match end {
            End::Terminated => {
                cluster.members[position].terminate();
            }
            End::Killed => cluster.members[position].kill(),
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
        let (former, current) = &mut self.cpu_seconds[position];
        *current = usage.cpu_seconds;
        let cpu_seconds = *former + *current;
        let data_bytes = bytes_below(&member.data_dir)?;
        let engine_bytes = engine_bytes(&member.data_dir.join("member"))?;
        self.tell(position, series::CPU_SECONDS, cpu_seconds);
        self.tell(position, series::RESIDENT_BYTES, usage.resident_bytes as f64);
        self.tell(position, series::ANONYMOUS_BYTES, usage.anonymous_bytes as f64);
        self.tell(position, series::DESCRIPTORS, descriptors(pid)? as f64);
        self.tell(position, series::DATA_BYTES, data_bytes as f64);
        self.tell(position, series::ENGINE_BYTES, engine_bytes as f64);
        Ok(())
    }

    fn tell(&self, member: usize, series: &str, value: f64) {
        let (at, series) = (self.start.elapsed(), series.to_owned());
        let sample = Sample { at, system: self.system, member: Some(member), series, value };
        // The receiver is dropped only if the whole run fails. `run` returns that error.
        drop(self.news.send(News::Sample(sample)));
    }
}
