//! Grows one member to many keys, and measures the same operations at each size.

use std::fmt::Write;
use std::time::{Duration, Instant};

use integration::Cluster;
use proto::etcdserverpb::{CompactionRequest, SnapshotRequest};

use crate::message::{bytes_of, number_of};
use crate::plot::chart::{Panel, Scale, panels};
use crate::request::{RANGE, get_any};
use crate::snapshot::{Failure, PATIENCE, wait_until_idle};
use crate::upkeep::COMPACT;
use crate::usage::{MIB, bytes_below};
use crate::versus::{Side, VALUE_BYTES};
use crate::wire::{Event, framed};
use crate::{Amount, Load, Pool, Report, Usage, fill, run};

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

/// The results of one server with a number of keys.
type Point = (usize, [f64; MEASURES.len()]);

/// Measures each server at its sizes, which must ascend. Returns a table and a plot.
///
/// # Errors
///
/// If a server fails.
pub fn compare(sides: &[(Side, Vec<usize>)]) -> Result<(String, String), Failure> {
    let mut table = format!("| server | keys | {} |\n", MEASURES.join(" | "));
    writeln!(table, "{}|", "|---".repeat(2 + MEASURES.len()))?;
    let mut lines = Vec::new();
    for (side, sizes) in sides {
        let mut cluster = Cluster::start_of(&side.server, 1, &["--quota-backend-bytes=-1"]);
        let mut points: Vec<Point> = Vec::new();
        for &keys in sizes {
            let from = points.last().map_or(0, |point| point.0);
            let figures = measure(side, &mut cluster, from, keys)?;
            let cells = figures.map(|figure| format!("{figure:.2}")).join(" | ");
            eprintln!("{}, {keys} keys: {cells}", side.name);
            writeln!(table, "| {} | {keys} | {cells} |", side.name)?;
            points.push((keys, figures));
        }
        lines.push(points);
    }
    let servers = sides.iter().map(|(side, _)| side.name.clone()).collect();
    Ok((table, draw(&Report { servers, ..Report::default() }, &lines)))
}

fn measure(
    side: &Side,
    cluster: &mut Cluster,
    from: usize,
    keys: usize,
) -> Result<[f64; MEASURES.len()], Failure> {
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
    let p99 = |load| -> Result<f64, Failure> {
        let outcome = run(&mut connect()?, load, AMOUNT, &pids)?;
        let p99 = outcome.latencies.quantile_ms(0.99);
        outcome.failure.map_or(Ok(p99), |failure| Err(failure.into()))
    };
    let gets = p99(Load::Get { keys, serializable: false })?;
    let pages = p99(Load::Page { keys, limit: 500 })?;
    let puts = p99(Load::Put { keys, value_bytes: VALUE_BYTES })?;
    let memory = Usage::of(&pids)?.resident_bytes as f64 / MIB;
    let mut pool = connect()?;
    let snapshot = snapshot_seconds(&mut pool)?;
    let answer = pool.ask(RANGE, &get_any(), PATIENCE).map_err(|failure| failure.to_string())?;
    let revision = number_of(bytes_of(&answer, 1).unwrap_or_default(), 3).cast_signed();
    let compaction = framed(&CompactionRequest { revision, physical: true });
    let compaction = seconds(&mut pool, COMPACT, &compaction)?;
    member.kill();
    let began = Instant::now();
    member.spawn();
    member.process().wait_for_line(side.server.ready_line(), PATIENCE)?;
    let start = began.elapsed().as_secs_f64();
    Ok([writing, disk, gets, pages, puts, memory, snapshot, compaction, start])
}

/// The duration of a snapshot that is not stored.
pub(crate) fn snapshot_seconds(pool: &mut Pool) -> Result<f64, Failure> {
    seconds(pool, "/etcdserverpb.Maintenance/Snapshot", &framed(&SnapshotRequest {}))
}

/// The duration of a call. Its responses are dropped.
fn seconds(pool: &mut Pool, path: &'static str, request: &[u8]) -> Result<f64, Failure> {
    let (began, mut end) = (Instant::now(), None);
    pool.streams(0).call(path, request, 0);
    while end.is_none() && began.elapsed() < PATIENCE {
        pool.turn(began + PATIENCE, &mut |_, event, _| {
            if let Event::Ended { result, .. } = event {
                end = Some(result);
            }
        })?;
    }
    let end = end.ok_or(format!("{path}: no end within {PATIENCE:?}"))?;
    end.map_err(|failure| format!("{path}: {failure}"))?;
    Ok(began.elapsed().as_secs_f64())
}

fn draw(report: &Report, lines: &[Vec<Point>]) -> String {
    let panel = |(measure, title): (usize, &&str)| {
        let point = |(keys, values): &Point| (*keys as f64 / 1e6, values[measure]);
        let lines = lines.iter().map(|line| line.iter().map(point).collect()).enumerate().collect();
        Panel { title: title.to_string(), lines, marks: Vec::new(), scale: Scale::BothLogarithmic }
    };
    let all: Vec<Panel> = MEASURES.iter().enumerate().map(panel).collect();
    let title = "One member by millions of keys. Both axes are logarithmic.";
    panels(title, &report.servers, &all).expect("there are measures")
}
