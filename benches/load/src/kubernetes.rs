//! The `kubernetes` benchmark: sends the workload of a Kubernetes control plane to several clusters
//! for minutes or hours, while members restart and history is compacted.
//!
//! A *system* is the cluster of one of the compared servers. All systems receive the same workload
//! at the same time.
//!
//! ```text
//!   run ──► SystemClients   updates, lists, watches, compaction   one thread per system
//!    │         └──► WatchHistories   checks: each event once and in order, no write lost
//!    ├────► members         memory, disk, CPU time; restarts      one thread per system
//!    └────► Samples ──► growth, summary
//! ```
//!
//! Requests have the same form as kube-apiserver's. At the end, all members must have the same
//! data, and their memory, disk space and file descriptor counts must have stopped growing.

mod charts;
mod clients;
mod compactor;
mod contents;
mod final_checks;
mod findings;
mod growth;
mod history;
mod leases;
mod lists;
mod members;
mod objects;
mod requests;
mod samples;
mod scale;
mod summary;
mod updates;
mod watches;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};
use std::{fs, io};

use clap::Args;
use integration::{Cluster, Server};

use crate::contender::{Contender, ETCD, TestedServer, names};
use crate::options::minutes;
use crate::runner::{reason, save};
use crate::wire::BenchError;
use clients::{ClientResults, SystemClients};
use samples::{Sample, Samples};

/// The number of members in each system.
pub(crate) const MEMBERS: usize = 3;

/// Below this rate, there are too few updates to renew the master lease keys of all API servers in
/// time.
const UPDATES_PER_SECOND_MIN: i64 = 10;

const MINUTE: Duration = Duration::from_secs(60);

/// How often [`wait_until_ready`] checks whether a thread has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often progress is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Sends the load of a Kubernetes control plane to etcdd and to genuine etcd at the same time.
///
/// The load has updates, paged lists, 200 watches, leases and compaction, while members restart.
/// Fails if etcdd loses or repeats an event, loses an acknowledged write, ends a lease too early,
/// has members with different data, or (after 15 minutes) grows without limit.
#[derive(Args, Debug)]
pub struct KubernetesBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The server to compare with, as for versus, or none.
    #[arg(long, default_value = ETCD)]
    reference: String,
    #[command(flatten)]
    scenario: Scenario,
    #[command(flatten)]
    large: scale::ScaleOptions,
    /// The folder for samples.csv, KUBERNETES.md and kubernetes.svg.
    #[arg(long, default_value = "target/bench/kubernetes")]
    output: PathBuf,
    /// A second folder for the table and the plot.
    #[arg(long)]
    publish: Option<PathBuf>,
}

impl KubernetesBench {
    /// Runs the benchmark, and prints its report. Returns whether etcdd upheld its guarantees.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders =
            self.tested.with_references(Some(&*self.reference).filter(|name| *name != "none"))?;
        if let Some(run) = self.large.scale {
            let Scenario { duration, updates_per_second } = self.scenario;
            return self.large.run(run, &contenders, updates_per_second, duration);
        }
        let (samples, measured) = run(&contenders, self.scenario, &self.output)?;
        let report = summary::report(names(&contenders), self.scenario, &samples, &measured);
        let svg = charts::draw(&report, &samples, self.scenario.sample_interval());
        for directory in [&self.output].into_iter().chain(&self.publish) {
            let mut text =
                format!("# The load of a Kubernetes control plane\n\n{}", report.markdown());
            if let Some(svg) = &svg {
                save(directory, "kubernetes.svg", svg)?;
                text += "\n![The course of the run](kubernetes.svg)\n";
            }
            save(directory, "KUBERNETES.md", &text)?;
        }
        println!("{}", report.markdown());
        Ok(report.meets_targets())
    }
}

/// The duration and the rate of the load.
#[derive(Args, Clone, Copy, Debug, Eq, PartialEq)]
struct Scenario {
    /// How long the load is measured.
    #[arg(long = "minutes", value_name = "MINUTES", default_value = "30", value_parser = minutes)]
    duration: Duration,
    /// Transactions per second.
    #[arg(long, default_value_t = 500)]
    #[arg(value_parser = clap::value_parser!(u32).range(UPDATES_PER_SECOND_MIN..))]
    updates_per_second: u32,
}

/// Short runs have shorter intervals, so that they also contain restarts and compactions.
impl Scenario {
    /// Returns the time to live of Kubernetes Event objects.
    pub(crate) fn event_lifetime(self) -> Duration {
        (self.duration / 4).min(5 * MINUTE)
    }

    pub(crate) fn compaction_interval(self) -> Duration {
        (self.duration / 4).min(MINUTE)
    }

    /// Returns how many compaction intervals of history are retained.
    pub(crate) fn intervals_retained(self) -> usize {
        if self.duration >= growth::DURATION_MIN { 5 } else { 1 }
    }

    fn sample_interval(self) -> Duration {
        (self.duration / 180).clamp(Duration::from_secs(1), Duration::from_secs(10))
    }

    /// Returns the times at which a member is restarted: every five minutes, or once in the middle
    /// of a short run.
    fn restart_times(self) -> Vec<Duration> {
        let interval = (self.duration / 2).min(5 * MINUTE);
        let times = (1..).map(|number| interval * number);
        times.take_while(|&time| time + interval / 2 < self.duration).collect()
    }
}

/// A message from one of a system's threads to [`run`].
#[derive(Debug)]
enum ThreadMessage {
    /// The system's initial objects have been created.
    Ready,
    Sample(Sample),
}

/// The two threads of a system. One runs its clients, and the other samples and restarts its
/// members.
type SystemThreads<'a> =
    (ScopedJoinHandle<'a, Result<ClientResults, BenchError>>, ScopedJoinHandle<'a, io::Result<()>>);

/// Measures all systems concurrently, and writes the samples to `directory`. The last system is the
/// server under test, and the others are references.
///
/// # Errors
///
/// Fails if a file cannot be written, or if a system fails before the measurement starts.
fn run(
    contenders: &[Contender],
    scenario: Scenario,
    directory: &Path,
) -> io::Result<(Vec<Sample>, Vec<ClientResults>)> {
    fs::create_dir_all(directory)?;
    let names = names(contenders);
    let mut samples = Samples::create(&directory.join("samples.csv"), names.clone())?;
    let start = |contender: &Contender| {
        contender.start_at(&[], MEMBERS, &[progress_flag(&contender.server)], |_, _| ())
    };
    let mut clusters: Vec<Cluster> = contenders.iter().map(start).collect();
    let (message_sender, messages) = mpsc::channel();
    let measured = thread::scope(|scope| -> io::Result<Vec<ClientResults>> {
        let mut starts = Vec::new();
        let mut threads = Vec::new();
        for (system, cluster) in clusters.iter_mut().enumerate() {
            let endpoints = cluster.endpoints();
            let (start, started) = mpsc::channel();
            let sender = message_sender.clone();
            let clients = scope.spawn(move || {
                SystemClients::connect(system, &endpoints, scenario, sender)?.run(&started)
            });
            let sender = message_sender.clone();
            let (members_start, started) = mpsc::channel();
            let members = scope.spawn(move || {
                members::sample_and_restart(system, cluster, scenario, &sender, &started)
            });
            starts.extend([start, members_start]);
            threads.push((clients, members));
        }
        // `collect_samples` returns once all senders are dropped.
        drop(message_sender);
        if wait_until_ready(&messages, &threads) {
            let now = Instant::now();
            for start in starts {
                start.send(now).map_err(io::Error::other)?;
            }
        } else {
            // The other threads are waiting for the start time. Closing their channels makes them
            // exit.
            drop(starts);
        }
        collect_samples(&messages, &names, &mut samples, scenario)?;
        Ok(threads.into_iter().map(join).collect())
    })?;
    samples.flush()?;
    Ok((samples.all, measured))
}

/// Returns the flag for a watch progress notification every five seconds, which Kubernetes
/// recommends. etcd renamed the flag in version 3.6.
fn progress_flag(server: &Server) -> &'static str {
    if server.version < (3, 6, 0) {
        "--experimental-watch-progress-notify-interval=5s"
    } else {
        "--watch-progress-notify-interval=5s"
    }
}

/// Waits until all systems have created their initial objects. Returns `false` if a system's client
/// thread exits first.
fn wait_until_ready(messages: &Receiver<ThreadMessage>, threads: &[SystemThreads<'_>]) -> bool {
    let mut ready = 0;
    while ready < threads.len() {
        match messages.recv_timeout(POLL_INTERVAL) {
            Ok(ThreadMessage::Ready) => ready += 1,
            _ if threads.iter().any(|(clients, _)| clients.is_finished()) => return false,
            _ => {}
        }
    }
    true
}

/// Stores the samples from all threads until the threads exit, and logs the progress.
fn collect_samples(
    messages: &Receiver<ThreadMessage>,
    names: &[String],
    samples: &mut Samples,
    scenario: Scenario,
) -> io::Result<()> {
    let mut logged = Duration::ZERO;
    for messages in messages {
        let ThreadMessage::Sample(sample) = messages else { continue };
        if sample.at >= logged + LOG_INTERVAL {
            eprintln!(
                "{}",
                summary::progress_line(names, &samples.all, scenario, logged..sample.at)
            );
            logged = sample.at;
            samples.flush()?;
        }
        samples.add(sample)?;
    }
    Ok(())
}

/// Joins a system's threads, and returns its clients' measurements. An error or a panic in a thread
/// counts as a violation.
fn join((clients, members): SystemThreads<'_>) -> ClientResults {
    let clients = clients.join().unwrap_or_else(|panic| Err(BenchError(reason(&*panic))));
    let members = members.join().unwrap_or_else(|panic| Err(io::Error::other(reason(&*panic))));
    let mut measured = clients.unwrap_or_else(|client_error| {
        let mut measured = ClientResults::default();
        measured.findings.add_violation(|| format!("the clients stopped early: {client_error}"));
        measured
    });
    if let Err(error) = members {
        measured.findings.add_violation(|| format!("cannot measure or restart a member: {error}"));
    }
    measured
}

#[cfg(test)]
mod tests {
    use super::{MINUTE, Scenario};

    #[test]
    fn a_short_run_has_a_restart_and_compactions_too() {
        let scenario = |minutes| Scenario { duration: minutes * MINUTE, updates_per_second: 500 };
        assert_eq!(
            scenario(30).restart_times(),
            [5, 10, 15, 20, 25].map(|minutes| minutes * MINUTE)
        );
        assert_eq!(scenario(30).compaction_interval(), MINUTE);
        assert_eq!(scenario(2).restart_times(), [MINUTE]);
        assert_eq!(scenario(2).compaction_interval(), MINUTE / 2);
    }
}
