//! Grows one member to many keys, and measures the same operations at each size.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{ArgAction::Set, Args};
use integration::Cluster;
use proto::etcdserverpb::{CompactionRequest, SnapshotRequest};

use crate::closed::{Amount, run};
use crate::figure::{Figure, Goal};
use crate::fill::fill;
use crate::message::{bytes_of, number_of};
use crate::plot::chart::{Panel, Scale, panels};
use crate::pool::Pool;
use crate::report::{Report, plural};
use crate::request::{Load, RANGE, VALUE_BYTES, get_any};
use crate::runner::{Runner, save};
use crate::side::{ETCD, Side, Tested, names};
use crate::snapshot::{PATIENCE, wait_until_idle};
use crate::upkeep::COMPACT;
use crate::usage::{MIB, Usage, bytes_below};
use crate::wire::{Broken, framed};

/// Few clients, so that latencies show the cost of a request and not the length of a queue.
const AMOUNT: Amount =
    Amount { clients: 4, warmup: Duration::from_secs(1), measured: Duration::from_secs(3) };

/// The keys that are written at once, and again after a failure.
const STEP_KEYS: usize = 100_000;

/// What is measured at each size.
const MEASURES: [&str; 9] = [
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
pub struct Growth {
    #[command(flatten)]
    tested: Tested,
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

impl Growth {
    /// Runs the benchmark, and prints its report. Returns whether nothing has failed.
    pub fn run(&self) -> Result<bool, Broken> {
        if self.keys.contains(&0) || !self.keys.is_sorted_by(|one, next| one < next) {
            return Err(Broken("--keys must be positive and ascend".to_owned()));
        }
        let unwritable = |error| Broken(format!("{}: {error}", self.output.display()));
        std::fs::create_dir_all(&self.output).map_err(unwritable)?;
        let sides = self.tested.after([&*self.reference])?;
        let mut runner = Runner::new(Report::new(names(&sides), "one member"));
        runner.turns("growth", &sides, 1, |runner, side| {
            let mut cluster = Cluster::start_of(&side.server, 1, &["--quota-backend-bytes=-1"]);
            let most = if runner.is_tested() { usize::MAX } else { self.reference_keys_max };
            let mut from = 0;
            for &keys in self.keys.iter().filter(|keys| **keys <= most) {
                let values = measure(side, &mut cluster, from, keys)?;
                for (name, value) in MEASURES.into_iter().zip(values) {
                    runner.add(&plural(keys, "key"), &[Figure(name, value, Goal::Cost)]);
                }
                from = keys;
            }
            Ok(())
        });
        let is_clean = runner.finish();
        if is_clean {
            save(&self.output, "growth.svg", &draw(&runner.report, &self.keys))?;
        }
        Ok(is_clean)
    }
}

fn measure(
    side: &Side,
    cluster: &mut Cluster,
    from: usize,
    keys: usize,
) -> Result<[f64; MEASURES.len()], Broken> {
    let (endpoints, member) = (cluster.endpoints(), &mut cluster.members[0]);
    let (pids, connect) = ([member.process().pid()], || Pool::open(&endpoints, AMOUNT.clients));
    let began = Instant::now();
    for from in (from..keys).step_by(STEP_KEYS) {
        let step = || fill(&mut connect()?, from, keys.min(from + STEP_KEYS), VALUE_BYTES, &pids);
        // Requests time out when the disk stalls, or while etcd enlarges its memory map.
        integration::eventually(PATIENCE, "writing keys", step);
    }
    let writing = began.elapsed().as_secs_f64() * 1e6 / (keys - from) as f64;
    wait_until_idle(pids[0])?;
    let disk = bytes_below(&member.data_dir)? as f64 / MIB;
    let p99 = |load| -> Result<f64, Broken> {
        Ok(run(&mut connect()?, load, AMOUNT, &pids)?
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
    let answer = pool.ask(RANGE, &get_any(), PATIENCE)?;
    let revision = number_of(bytes_of(&answer, 1).unwrap_or_default(), 3).cast_signed();
    let compaction = framed(&CompactionRequest { revision, physical: true });
    let compaction = seconds(&mut pool, COMPACT, &compaction)?;
    member.kill();
    let began = Instant::now();
    member.spawn();
    member.process().wait_for_line(side.server.ready_line(), PATIENCE).map_err(Broken)?;
    let start = began.elapsed().as_secs_f64();
    Ok([writing, disk, gets, pages, puts, memory, snapshot, compaction, start])
}

/// The duration of a snapshot that is not stored.
pub(crate) fn snapshot_seconds(pool: &mut Pool) -> Result<f64, Broken> {
    seconds(pool, "/etcdserverpb.Maintenance/Snapshot", &framed(&SnapshotRequest {}))
}

/// The duration of a call. Its responses are dropped.
fn seconds(pool: &mut Pool, path: &'static str, request: &[u8]) -> Result<f64, Broken> {
    let began = Instant::now();
    pool.ask(path, request, PATIENCE)?;
    Ok(began.elapsed().as_secs_f64())
}

fn draw(report: &Report, sizes: &[usize]) -> String {
    let all = MEASURES.map(|name| {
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
