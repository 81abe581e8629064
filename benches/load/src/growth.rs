//! The `growth` benchmark: grows a single member to many millions of keys, and measures the same
//! operations at each size.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{ArgAction::Set, Args};
use integration::Cluster;
use proto::etcdserverpb::{CompactionRequest, SnapshotRequest};

use crate::closed_loop::{LoadParams, run};
use crate::contender::{Contender, ETCD, TestedServer, names};
use crate::fill::fill;
use crate::maintenance::COMPACT;
use crate::message::{bytes_field, varint_field};
use crate::metric::{Goal, Metric};
use crate::plot::chart::{Panel, Scale, panels};
use crate::pool::Pool;
use crate::report::{Report, plural};
use crate::request::{Load, RANGE, VALUE_BYTES, probe_get};
use crate::runner::{Runner, save};
use crate::snapshot::{STEP_TIMEOUT, wait_until_idle};
use crate::usage::{MIB, Usage, directory_bytes};
use crate::wire::{BenchError, framed};

/// There are few clients, so that latencies show the cost of a request and not queueing delay.
const LOAD_PARAMS: LoadParams =
    LoadParams { clients: 4, warmup: Duration::from_secs(1), measured: Duration::from_secs(3) };

/// The number of keys written in one step. A step that fails is retried as a whole.
const STEP_KEYS: usize = 100_000;

/// The metrics that are measured at each size.
const METRIC_NAMES: [&str; 9] = [
    "writing a new key, µs",
    "data directory, MiB",
    "p99 of gets, ms",
    "p99 of pages of 500, ms",
    "p99 of puts, ms",
    "resident memory, MiB",
    "snapshot, s",
    "compaction, s",
    "start after kill -9, s",
];

/// Grows one member of etcd 3.7 and one of etcdd, and measures the same operations at each size.
///
/// TMPDIR needs 400 bytes for each key.
#[derive(Args, Debug)]
pub struct GrowthBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The server to compare with, as for versus.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// The sizes, in ascending order.
    #[arg(long, default_value = "1000000,10000000,50000000", value_delimiter = ',', action = Set)]
    keys: Vec<usize>,
    /// etcd's largest size, for lack of memory.
    #[arg(long, default_value_t = 10_000_000)]
    reference_keys_max: usize,
    /// The folder for growth.svg.
    #[arg(long)]
    output: PathBuf,
}

impl GrowthBench {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, BenchError> {
        if self.keys.contains(&0) || !self.keys.is_sorted_by(|one, next| one < next) {
            return Err(BenchError("--keys must be positive and ascend".to_owned()));
        }
        let unwritable = |error| BenchError(format!("{}: {error}", self.output.display()));
        std::fs::create_dir_all(&self.output).map_err(unwritable)?;
        let contenders = self.tested.with_references([&*self.reference])?;
        let mut runner = Runner::new(Report::new(names(&contenders), "one member"));
        runner.run_rounds("growth", &contenders, 1, |runner, contender| {
            let mut cluster =
                Cluster::start_server(&contender.server, 1, &["--quota-backend-bytes=-1"]);
            let most = if runner.is_tested() { usize::MAX } else { self.reference_keys_max };
            let mut from = 0;
            for &keys in self.keys.iter().filter(|keys| **keys <= most) {
                let values = measure(contender, &mut cluster, from, keys)?;
                for (name, value) in METRIC_NAMES.into_iter().zip(values) {
                    runner.add(&plural(keys, "key"), &[Metric(name, value, Goal::Cost)]);
                }
                from = keys;
            }
            Ok(())
        });
        let has_passed = runner.finish();
        if has_passed {
            save(&self.output, "growth.svg", &draw(&runner.report, &self.keys))?;
        }
        Ok(has_passed)
    }
}

fn measure(
    contender: &Contender,
    cluster: &mut Cluster,
    from: usize,
    keys: usize,
) -> Result<[f64; METRIC_NAMES.len()], BenchError> {
    let endpoints = cluster.endpoints();
    let member = &mut cluster.members[0];
    let pids = [member.process().pid()];
    let connect = || Pool::open(&endpoints, LOAD_PARAMS.clients);
    let began = Instant::now();
    for from in (from..keys).step_by(STEP_KEYS) {
        let step = || fill(&mut connect()?, from, keys.min(from + STEP_KEYS), VALUE_BYTES, &pids);
        // Requests time out when the disk stalls, or while etcd enlarges its memory map.
        integration::eventually(STEP_TIMEOUT, "writing keys", step);
    }
    let writing = began.elapsed().as_secs_f64() * 1e6 / (keys - from) as f64;
    wait_until_idle(pids[0])?;
    let disk = directory_bytes(&member.data_dir)? as f64 / MIB;
    let p99 = |load| -> Result<f64, BenchError> {
        Ok(run(&mut connect()?, load, LOAD_PARAMS, &pids)?
            .require_success()?
            .latencies
            .quantile_ms(0.99))
    };
    let gets = p99(Load::Get { keys, serializable: false })?;
    let pages = p99(Load::Page { keys, limit: 500 })?;
    let puts = p99(Load::Put { keys, value_bytes: VALUE_BYTES })?;
    let memory = Usage::of(&pids)?.resident_bytes as f64 / MIB;
    let mut pool = connect()?;
    let snapshot = snapshot_seconds(&mut pool)?;
    let response = pool.call(RANGE, &probe_get(), STEP_TIMEOUT)?;
    let revision = varint_field(bytes_field(&response, 1).unwrap_or_default(), 3).cast_signed();
    let compaction = framed(&CompactionRequest { revision, physical: true });
    let compaction = call_seconds(&mut pool, COMPACT, &compaction)?;
    member.kill();
    let began = Instant::now();
    member.spawn();
    member
        .process()
        .wait_for_line(contender.server.ready_line(), STEP_TIMEOUT)
        .map_err(BenchError)?;
    let start = began.elapsed().as_secs_f64();
    Ok([writing, disk, gets, pages, puts, memory, snapshot, compaction, start])
}

/// Downloads and discards a snapshot, and returns the duration in seconds.
pub(crate) fn snapshot_seconds(pool: &mut Pool) -> Result<f64, BenchError> {
    call_seconds(pool, "/etcdserverpb.Maintenance/Snapshot", &framed(&SnapshotRequest {}))
}

/// Makes a call, discards its responses, and returns the duration in seconds.
fn call_seconds(pool: &mut Pool, path: &'static str, request: &[u8]) -> Result<f64, BenchError> {
    let began = Instant::now();
    pool.call(path, request, STEP_TIMEOUT)?;
    Ok(began.elapsed().as_secs_f64())
}

fn draw(report: &Report, sizes: &[usize]) -> String {
    let all = METRIC_NAMES.map(|name| {
        let line = |server| {
            let value = |keys| report.median(server, &plural(keys, "key"), name);
            sizes.iter().filter_map(|&keys| Some((keys as f64 / 1e6, value(keys)?))).collect()
        };
        let lines = (0..report.servers.len()).map(line).enumerate().collect();
        Panel { title: name.to_owned(), lines, marks: Vec::new(), scale: Scale::BothLogarithmic }
    });
    let title = "One member by millions of keys. Both axes are logarithmic.";
    panels(title, &report.servers, &all).expect("there are measures")
}
