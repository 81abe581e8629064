//! Sends the load of a Kubernetes control plane to several clusters for minutes or hours, while
//! members restart and history is compacted.
//!
//! A *system* is a cluster of one server under test. All systems receive the same load at the same
//! time.
//!
//! ```text
//!   run ──► Clients   updates, lists, watches, compaction    a thread for each system
//!    │         └──► Histories    each event once and in order, no acknowledged write lost
//!    ├────► members   memory, disk, CPU time; restarts       a thread for each system
//!    └────► Samples ──► growth, summary
//! ```
//!
//! Requests have the same form as those of kube-apiserver. At the end all members must have the
//! same data, and their memory, disk space and file descriptors must have stopped growing.

mod clients;
mod compactor;
mod contents;
mod ending;
mod findings;
mod growth;
mod history;
mod leases;
mod lists;
mod members;
mod objects;
mod picture;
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

use crate::options::minutes;
use crate::runner::{reason, save};
use crate::side::{ETCD, Side, Tested, names};
use crate::wire::Broken;
use clients::{Clients, Measured};
use samples::{Sample, Samples};

/// Members of each system.
pub(crate) const MEMBERS: usize = 3;

/// Below this rate there are too few updates to renew the keys of all API servers in time.
const UPDATES_PER_SECOND_MIN: i64 = 10;

const MINUTE: Duration = Duration::from_secs(60);

/// How often [`are_ready`] checks whether a thread has failed.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// How often progress is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Sends the load of a Kubernetes control plane to etcdd and to genuine etcd at the same time.
///
/// The load has updates, paged lists, 200 watches, leases and compaction, while members restart.
/// Fails if etcdd loses or repeats an event, loses an acknowledged write, ends a lease too early,
/// has members with different data, or (after 15 minutes) grows without limit.
#[derive(Args, Debug)]
pub struct Kubernetes {
    #[command(flatten)]
    tested: Tested,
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

impl Kubernetes {
    /// Runs the benchmark, and prints its report. Returns whether etcdd has kept its guarantees.
    pub fn run(&self) -> Result<bool, Broken> {
        let sides = self.tested.after(Some(&*self.reference).filter(|name| *name != "none"))?;
        if let Some(run) = self.large.scale {
            let Scenario { duration, updates_per_second } = self.scenario;
            return self.large.run(run, &sides, updates_per_second, duration);
        }
        let (samples, measured) = run(&sides, self.scenario, &self.output)?;
        let report = summary::report(names(&sides), self.scenario, &samples, &measured);
        let picture = picture::draw(&report, &samples, self.scenario.sample_interval());
        for folder in [&self.output].into_iter().chain(&self.publish) {
            let mut text =
                format!("# The load of a Kubernetes control plane\n\n{}", report.markdown());
            if let Some(picture) = &picture {
                save(folder, "kubernetes.svg", picture)?;
                text += "\n![The course of the run](kubernetes.svg)\n";
            }
            save(folder, "KUBERNETES.md", &text)?;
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
    /// The lifetime of Kubernetes events.
    pub(crate) fn event_lifetime(self) -> Duration {
        (self.duration / 4).min(5 * MINUTE)
    }

    pub(crate) fn compaction_interval(self) -> Duration {
        (self.duration / 4).min(MINUTE)
    }

    /// How many of these intervals of history are kept.
    pub(crate) fn intervals_kept(self) -> usize {
        if self.duration >= growth::DURATION_MIN { 5 } else { 1 }
    }

    fn sample_interval(self) -> Duration {
        (self.duration / 180).clamp(Duration::from_secs(1), Duration::from_secs(10))
    }

    /// When members are restarted: every five minutes, and once in the middle of a short run.
    fn restarts(self) -> Vec<Duration> {
        let interval = (self.duration / 2).min(5 * MINUTE);
        let times = (1..).map(|number| interval * number);
        times.take_while(|&time| time + interval / 2 < self.duration).collect()
    }
}

/// A message from a thread of a system to [`run`].
#[derive(Debug)]
enum News {
    /// The objects of a system exist.
    Ready,
    Sample(Sample),
}

/// The two threads of a system: its clients, and the one that measures and restarts its members.
type Threads<'a> =
    (ScopedJoinHandle<'a, Result<Measured, Broken>>, ScopedJoinHandle<'a, io::Result<()>>);

/// Measures all systems at the same time, and writes the samples to `folder`. The last system is
/// the candidate. The others are references.
///
/// # Errors
///
/// If files cannot be written, or a system fails before the measurement begins.
fn run(
    sides: &[Side],
    scenario: Scenario,
    folder: &Path,
) -> io::Result<(Vec<Sample>, Vec<Measured>)> {
    fs::create_dir_all(folder)?;
    let names = names(sides);
    let mut samples = Samples::create(&folder.join("samples.csv"), names.clone())?;
    let start =
        |side: &Side| side.start_at(&[], MEMBERS, &[progress_flag(&side.server)], |_, _| ());
    let mut clusters: Vec<Cluster> = sides.iter().map(start).collect();
    let (news_sender, news) = mpsc::channel();
    let measured = thread::scope(|scope| -> io::Result<Vec<Measured>> {
        let (mut starts, mut threads) = (Vec::new(), Vec::new());
        for (system, cluster) in clusters.iter_mut().enumerate() {
            let endpoints = cluster.endpoints();
            let (start, started) = mpsc::channel();
            let sender = news_sender.clone();
            let clients = scope.spawn(move || {
                Clients::connect(system, &endpoints, scenario, sender)?.run(&started)
            });
            let sender = news_sender.clone();
            let (members_start, started) = mpsc::channel();
            let members = scope
                .spawn(move || members::look_after(system, cluster, scenario, &sender, &started));
            starts.extend([start, members_start]);
            threads.push((clients, members));
        }
        // `follow` ends when all senders are dropped.
        drop(news_sender);
        if are_ready(&news, &threads) {
            let now = Instant::now();
            for start in starts {
                start.send(now).map_err(io::Error::other)?;
            }
        } else {
            // The other threads wait for the start. They end when the channel is closed.
            drop(starts);
        }
        follow(&news, &names, &mut samples, scenario)?;
        Ok(threads.into_iter().map(join).collect())
    })?;
    samples.flush()?;
    Ok((samples.all, measured))
}

/// The flag for a progress notification every five seconds, which Kubernetes recommends. etcd has
/// renamed it in version 3.6.
fn progress_flag(server: &Server) -> &'static str {
    if server.version < (3, 6, 0) {
        "--experimental-watch-progress-notify-interval=5s"
    } else {
        "--watch-progress-notify-interval=5s"
    }
}

/// Waits until the objects of all systems exist. Returns `false` if the clients of a system end
/// before.
fn are_ready(news: &Receiver<News>, threads: &[Threads<'_>]) -> bool {
    let mut ready = 0;
    while ready < threads.len() {
        match news.recv_timeout(LOOK_INTERVAL) {
            Ok(News::Ready) => ready += 1,
            _ if threads.iter().any(|(clients, _)| clients.is_finished()) => return false,
            _ => {}
        }
    }
    true
}

/// Stores the samples of all threads until the threads have ended. Prints the progress.
fn follow(
    news: &Receiver<News>,
    names: &[String],
    samples: &mut Samples,
    scenario: Scenario,
) -> io::Result<()> {
    let mut logged = Duration::ZERO;
    for news in news {
        let News::Sample(sample) = news else { continue };
        if sample.at >= logged + LOG_INTERVAL {
            eprintln!("{}", summary::progress(names, &samples.all, scenario, logged..sample.at));
            logged = sample.at;
            samples.flush()?;
        }
        samples.add(sample)?;
    }
    Ok(())
}

/// Waits for the threads of a system, and returns the measurements of its clients. An error or a
/// panic in a thread counts as a violation.
fn join((clients, members): Threads<'_>) -> Measured {
    let clients = clients.join().unwrap_or_else(|panic| Err(Broken(reason(&*panic))));
    let members = members.join().unwrap_or_else(|panic| Err(io::Error::other(reason(&*panic))));
    let mut measured = clients.unwrap_or_else(|broken| {
        let mut measured = Measured::default();
        measured.findings.violation(|| format!("the clients stopped early: {broken}"));
        measured
    });
    if let Err(error) = members {
        measured.findings.violation(|| format!("cannot measure or restart a member: {error}"));
    }
    measured
}

#[cfg(test)]
mod tests {
    use super::{MINUTE, Scenario};

    #[test]
    fn a_short_run_has_a_restart_and_compactions_too() {
        let scenario = |minutes| Scenario { duration: minutes * MINUTE, updates_per_second: 500 };
        assert_eq!(scenario(30).restarts(), [5, 10, 15, 20, 25].map(|minutes| minutes * MINUTE));
        assert_eq!(scenario(30).compaction_interval(), MINUTE);
        assert_eq!(scenario(2).restarts(), [MINUTE]);
        assert_eq!(scenario(2).compaction_interval(), MINUTE / 2);
    }
}
