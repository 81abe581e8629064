//! The `neighbours` benchmark: measures how much each kind of greedy client (a noisy neighbor)
//! delays a quiet client with a light load, and how much memory the members use.
//!
//! Each kind gets a new cluster, so that its memory and its unfinished requests do not affect the
//! next one. All clients connect to the leader.
//!
//! The quiet client is a regular gRPC client with its own thread and connection. It connects from
//! 127.0.0.1, the kernel's default for the loopback interface. The greedy clients connect from
//! 127.0.0.2, and log in as a different user if authentication is enabled.

mod greedy;
mod measurement;
mod shared;

use std::time::{Duration, Instant};
use std::{array, thread};

use clap::{ArgAction::Set, Args};
use integration::Cluster;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest};

use crate::contender::{Contender, ETCD, TestedServer, leader_first, names, pids};
use crate::fill::fill;
use crate::lease::GRANT;
use crate::options::{Choice, seconds, within};
use crate::pace::StopSignal;
use crate::pool::Pool;
use crate::report::{Report, plural};
use crate::request::{Cursor, Load, VALUE_BYTES};
use crate::runner::Runner;
use crate::tonic_client::{Destination, Stub};
use crate::usage::peak_resident;
use crate::wire::{BenchError, framed};
use crate::{open_loop, users};
use greedy::{GreedyKind, KEYS};
use measurement::{LIMIT_MIB, NeighbourResult, QUIET_REQUESTS};

/// The quiet client's requests per second. A five-second run has ten requests above the p99.
const QUIET_RATE: u32 = 200;

/// The number of keys in the quiet client's range requests.
const SMALL_RANGE: usize = 10;

/// The quiet client's lease. It lives longer than any run.
const LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 1, ttl: 86_400 };

/// The timeout for granting the lease, which happens on an idle cluster.
const GRANT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the quiet client runs alone before the measurement.
const WARMUP: Duration = Duration::from_millis(500);

/// To protect the machine, the members are killed if their total resident memory exceeds this
/// limit.
const RESIDENT_BYTES_MAX: u64 = 6 << 30;

/// How often memory usage is sampled. A server allocates less than 100 MiB in this time.
const SAMPLE_EVERY: Duration = Duration::from_millis(20);

/// Measures a quiet client beside each kind of greedy one, in about three minutes.
///
/// etcdd has 512 MiB. Fails if the quiet client has errors, a p99 above that of the reference, or
/// one above 50 ms beside a single kind, or if a member exceeds its memory.
#[derive(Args, Debug)]
pub struct NeighboursBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The servers to compare with, as for versus. The targets refer to the first. An etcdd must
    /// know --memory-limit.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// Leave out the reference.
    #[arg(long)]
    alone: bool,
    /// The kinds of greedy clients; default: all.
    #[arg(long, value_delimiter = ',', action = Set)]
    kinds: Vec<GreedyKind>,
    /// The size of the cluster.
    #[arg(long, default_value_t = 1, value_parser = within(1..))]
    members: usize,
    /// The runs of each server, each with new data.
    #[arg(long, default_value_t = 1, value_parser = within(1..))]
    rounds: usize,
    /// The duration of each kind.
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
}

impl NeighboursBench {
    /// Runs the benchmark, and prints its report. Returns whether all targets are met.
    pub fn run(&self) -> Result<bool, BenchError> {
        let mut contenders =
            self.tested.with_references(self.reference.split(',').filter(|_| !self.alone))?;
        for contender in contenders.iter_mut().filter(|contender| contender.server.is_etcdd()) {
            contender.flags.push(format!("--memory-limit={LIMIT_MIB}MiB"));
        }
        let size = plural(self.members, "member");
        let time = self.seconds;
        let settings = format!("{size}; {} of {time:?}", plural(self.rounds, "round"));
        let mut runner = Runner::new(Report::new(names(&contenders), &settings));
        for kind in GreedyKind::selected(&self.kinds) {
            runner.run_rounds(&kind.name(), &contenders, self.rounds, |runner, contender| {
                if kind == GreedyKind::Shared {
                    let mut cluster = contender.start(self.members);
                    let metrics = shared::measure(&leader_first(&mut cluster)[0], time);
                    return metrics.map(|metrics| runner.add(&kind.name(), &metrics));
                }
                self.measure(contender, kind).map(|measurement| measurement.report(kind, runner))
            });
        }
        Ok(runner.finish() && runner.report.meets_targets())
    }

    fn measure(
        &self,
        contender: &Contender,
        kind: GreedyKind,
    ) -> Result<NeighbourResult, BenchError> {
        let mut cluster = contender.start(self.members);
        let leader = leader_first(&mut cluster).swap_remove(0);
        let (quiet, token) = prepare(&leader, kind)?;
        let stop = StopSignal::after(WARMUP + self.seconds);
        let leader = &leader;
        let token = token.as_deref();
        let stop = &stop;
        thread::scope(|scope| {
            let quiet =
                scope.spawn(|| open_loop::run(&quiet, QUIET_RATE, stop, send_quiet_request));
            thread::sleep(WARMUP);
            let began = Instant::now();
            let spawn = |kind| scope.spawn(move || greedy::run(kind, leader, token, stop));
            let greedy: Vec<_> = kind.clients().into_iter().map(spawn).collect();
            // Requests that the greedy clients have abandoned can still increase memory usage.
            let is_over = || stop.is_reached() && quiet.is_finished();
            let memory = watch_memory(&mut cluster, stop, is_over);
            let measured = self.seconds.min(began.elapsed());
            stop.trigger();
            let greedy = greedy.into_iter().map(|client| {
                client
                    .join()
                    .unwrap_or_else(|_| Err(BenchError("a client has panicked".to_owned())))
            });
            let greedy: Vec<_> = greedy.collect();
            let requests = quiet.join().expect("the quiet client does not panic")?;
            let (peak_bytes, was_killed) = memory?;
            let by_request_kind = array::from_fn(|at| {
                let own = requests.iter().filter(|timed| timed.number % QUIET_REQUESTS.len() == at);
                open_loop::outcome(own, began..)
            });
            Ok(NeighbourResult {
                quiet: open_loop::outcome(&requests, began..),
                by_request_kind,
                greedy: greedy.into_iter().collect::<Result<_, _>>()?,
                measured,
                peak_bytes,
                was_killed,
            })
        })
    }
}

/// Writes the keys, grants the lease, and adds users if this kind of greedy client needs them.
/// Returns the quiet client's destination, and the greedy clients' auth token.
fn prepare(leader: &str, kind: GreedyKind) -> Result<(Destination, Option<String>), BenchError> {
    let endpoints = vec![leader.to_owned()];
    let mut pool = Pool::open(&endpoints, 1)?;
    fill(&mut pool, 0, KEYS, VALUE_BYTES, &[])?;
    pool.call(GRANT, &framed(&LEASE), GRANT_TIMEOUT)?;
    let mut token = None;
    let mut greedy = None;
    if kind.clients().contains(&GreedyKind::Logins) {
        let root = users::enable(&mut pool)?;
        token = Some(users::token(&mut pool, root)?);
        greedy = Some(users::token(&mut pool, users::CLIENT)?);
    }
    rustix::fs::sync();
    Ok((Destination { token, ..Destination::new(endpoints, 1) }, greedy))
}

/// Sends the quiet client's next request. It cycles through the [`QUIET_REQUESTS`].
async fn send_quiet_request(mut stub: Stub, number: usize) -> Result<(), String> {
    let mut cursor = Cursor::new(number);
    match number % QUIET_REQUESTS.len() {
        0 => {
            let from = cursor.rng.usize(..KEYS - SMALL_RANGE);
            stub.expect_keys(greedy::range_of(from, SMALL_RANGE), SMALL_RANGE).await
        }
        1 => stub.send_next(Load::Get { keys: KEYS, serializable: false }, &mut cursor).await,
        2 => {
            let value = vec![b'v'; VALUE_BYTES].into();
            stub.put(PutRequest { key: "quiet".into(), value, ..PutRequest::default() })
                .await
                .map(drop)
        }
        _ => stub.keep_alive(LEASE.id).await,
    }
}

/// Samples memory usage until the measurement is over, and kills the members if they exceed
/// [`RESIDENT_BYTES_MAX`]. Returns the highest peak of any member, and whether the members were
/// killed.
fn watch_memory(
    cluster: &mut Cluster,
    stop: &StopSignal,
    is_over: impl Fn() -> bool,
) -> Result<(u64, bool), BenchError> {
    let pids = pids(cluster);
    loop {
        thread::sleep(SAMPLE_EVERY);
        let peaks = pids.iter().map(|&pid| peak_resident(pid)).collect::<Result<Vec<u64>, _>>()?;
        let is_excessive = peaks.iter().sum::<u64>() > RESIDENT_BYTES_MAX;
        if is_excessive {
            stop.trigger();
            for member in &mut cluster.members {
                member.kill();
            }
        }
        if is_excessive || is_over() {
            return Ok((peaks.into_iter().max().unwrap_or(0), is_excessive));
        }
    }
}
