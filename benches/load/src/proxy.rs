//! The `proxy` benchmark: compares the gRPC proxies of etcd and etcdd when many clients watch the
//! same prefix through them.

use std::num::NonZeroU32;
use std::time::Duration;

use clap::Args;
use integration::{Cluster, Relay, Server};

use crate::contender::{ETCD, TestedServer, names};
use crate::metric::{Goal, Metric};
use crate::options::{seconds, within};
use crate::pool::Pool;
use crate::report::Report;
use crate::request::VALUE_BYTES;
use crate::runner::Runner;
use crate::watch::{WatchParams, watch};
use crate::wire::BenchError;

/// The watchers share this many streams, and the streams share this many connections.
const STREAMS: usize = 100;
const CONNECTIONS: usize = 20;
const WARMUP: Duration = Duration::from_secs(2);

/// The start of the line in a member's `/metrics` that has its watcher count.
const WATCHER_METRIC: &str = "etcd_debugging_mvcc_watcher_total ";

/// Watches one prefix through the gRPC proxies of etcd 3.7 and of the server to test.
///
/// Each proxy runs in front of a new member of the server to test.
#[derive(Args, Debug)]
pub struct ProxyBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The server to compare with, as for versus.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// A multiple of 100.
    #[arg(long, default_value_t = 10_000, value_parser = within(1..))]
    watchers: usize,
    /// Puts per second. The rate is fixed, so that both proxies send the same events.
    #[arg(long, default_value = "5")]
    rate: NonZeroU32,
    /// The duration of each measurement.
    #[arg(long, default_value = "20", value_parser = seconds)]
    seconds: Duration,
}

impl ProxyBench {
    /// Runs the benchmark, and prints its report. Returns whether each event arrived exactly once.
    pub fn run(&self) -> Result<bool, BenchError> {
        if !self.watchers.is_multiple_of(STREAMS) {
            return Err(BenchError(format!("--watchers must be a multiple of {STREAMS}")));
        }
        let params = WatchParams {
            watchers: self.watchers,
            streams: STREAMS,
            per_second: Some(self.rate.get()),
            value_bytes: VALUE_BYTES,
            warmup: WARMUP,
            measured: self.seconds,
        };
        let contenders = self.tested.with_references([&*self.reference])?;
        let settings = "etcd's proxy has one watcher of its own, to notice the loss of the leader";
        let mut runner = Runner::new(Report::new(names(&contenders), settings));
        runner.run_rounds("proxy", &contenders, 1, |runner, contender| {
            runner.add("proxy", &measure(&contender.server, &contenders[1].server, params)?);
            Ok(())
        });
        Ok(runner.finish())
    }
}

fn measure(
    proxy: &Server,
    member: &Server,
    params: WatchParams,
) -> Result<[Metric; 3], BenchError> {
    let cluster = Cluster::start_server(member, 1, &[]);
    let proxy = Relay::proxy(proxy, &cluster.endpoints(), &[]);
    let mut pool = Pool::open(std::slice::from_ref(&proxy.url), CONNECTIONS)?;
    pool.settle()?;
    let outcome = watch(&mut pool, params, &[proxy.process.pid()])?;
    outcome.require_success()?;
    // The watchers exist until the pool is dropped.
    let (_, metrics) = cluster.client().http_get("metrics")?;
    let upstream = metrics.lines().find_map(|line| line.strip_prefix(WATCHER_METRIC)?.parse().ok());
    let missing = || BenchError("the member does not report its watchers".to_owned());
    Ok([
        Metric("watchers upstream", upstream.ok_or_else(missing)?, Goal::Cost),
        Metric("events a second", outcome.per_second(), Goal::Rate),
        Metric("CPU ms per 1,000 events", outcome.cpu_per_thousand() * 1e3, Goal::Cost),
    ])
}
