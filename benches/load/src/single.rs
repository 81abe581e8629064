//! The subcommands that send a single workload, such as `put` or `watch`, to servers that are
//! already running.

use std::time::Duration;

use clap::{ArgAction::Set, Args, Subcommand};

use crate::closed_loop::{LoadParams, run};
use crate::fill::fill;
use crate::lease::run_keep_alives;
use crate::maintenance::{MaintenanceResults, SteadyPuts, run_maintenance};
use crate::options::seconds;
use crate::outcome::LoadOutcome;
use crate::pool::Pool;
use crate::request::{Load, PAGE_LEN, VALUE_BYTES};
use crate::watch::{WatchParams, watch};
use crate::wire::BenchError;

/// A load for running servers.
#[derive(Debug, Subcommand)]
pub enum SingleLoad {
    /// Writes the keys that the following loads need to running servers.
    Fill(LoadOptions),
    /// Sends puts.
    Put(LoadOptions),
    /// Sends linearizable gets.
    Get(LoadOptions),
    /// Sends serializable gets.
    SerializableGet(LoadOptions),
    /// Sends nine gets for each put.
    Mix(LoadOptions),
    /// Sends transactions.
    Txn(LoadOptions),
    /// Reads pages of 500 keys.
    Page(LoadOptions),
    /// Reads all keys at once.
    Range(LoadOptions),
    /// Keeps leases alive.
    Lease(LoadOptions),
    /// Measures the delay of events.
    Watch(LoadOptions),
    /// Sends puts during a compaction and a defragmentation.
    Maintenance(LoadOptions),
}

/// The servers, and the size of the load.
#[derive(Args, Debug)]
pub struct LoadOptions {
    /// The URLs of the members.
    #[arg(long, required = true, value_delimiter = ',', action = Set)]
    endpoints: Vec<String>,
    /// The processes to measure.
    #[arg(long, value_delimiter = ',', action = Set)]
    pids: Vec<u32>,
    #[arg(long, default_value_t = 1)]
    clients: usize,
    #[arg(long, default_value_t = 20)]
    connections: usize,
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    #[arg(long, default_value_t = VALUE_BYTES)]
    value_bytes: usize,
    #[arg(long, default_value = "10", value_parser = seconds)]
    seconds: Duration,
    #[arg(long, default_value_t = 10_000)]
    leases: usize,
    #[arg(long, default_value_t = 1)]
    watchers: usize,
    /// The streams that the watchers share; default: one for each.
    #[arg(long)]
    streams: Option<usize>,
    /// Puts per second; default: one after the other for watch, and 1000 for maintenance.
    #[arg(long)]
    rate: Option<u32>,
}

impl SingleLoad {
    /// Sends the workload, and prints its outcome.
    pub fn run(&self) -> Result<bool, BenchError> {
        use SingleLoad::*;
        let (Fill(options)
        | Put(options)
        | Get(options)
        | SerializableGet(options)
        | Mix(options)
        | Txn(options)
        | Page(options)
        | Range(options)
        | Lease(options)
        | Watch(options)
        | Maintenance(options)) = self;
        let LoadOptions { keys, value_bytes, watchers, rate, ref pids, .. } = *options;
        let pool = &mut Pool::open(&options.endpoints, options.connections)?;
        pool.settle()?;
        let warmup = Duration::from_secs(1);
        let measured = options.seconds;
        let params = LoadParams { clients: options.clients, warmup, measured };
        let mut run_load = |load| run(pool, load, params, pids);
        let outcome = match self {
            Put(_) => run_load(Load::Put { keys, value_bytes }),
            Get(_) => run_load(Load::Get { keys, serializable: false }),
            SerializableGet(_) => run_load(Load::Get { keys, serializable: true }),
            Mix(_) => run_load(Load::Mix { keys, value_bytes }),
            Txn(_) => run_load(Load::Txn { keys, value_bytes }),
            Page(_) => run_load(Load::Page { keys, limit: PAGE_LEN }),
            Range(_) => run_load(Load::Range { keys }),
            Fill(_) => fill(pool, 0, keys, value_bytes, pids),
            Lease(_) => run_keep_alives(pool, options.leases, params, pids),
            Watch(_) => {
                let streams = options.streams.unwrap_or(watchers);
                let per_second = rate.filter(|rate| *rate > 0);
                let watch_params =
                    WatchParams { watchers, streams, per_second, value_bytes, warmup, measured };
                watch(pool, watch_params, pids)
            }
            Maintenance(_) => {
                let per_second = rate.unwrap_or(1_000);
                let steady = SteadyPuts { per_second, keys, value_bytes, phase_min: measured };
                print_phases(run_maintenance(pool, steady, options.endpoints.len(), pids)?);
                return Ok(true);
            }
        };
        println!("{}", summary(&outcome?));
        Ok(true)
    }
}

fn print_phases(MaintenanceResults { baseline, compaction, defragment, .. }: MaintenanceResults) {
    for (name, phase) in
        [("calm", baseline), ("compaction", compaction), ("defragment", defragment)]
    {
        let outcome = summary(&phase.outcome);
        println!("{name} (the operation itself took {:.3?}):\n  {outcome}", phase.operation_time);
    }
}

/// Formats an outcome as one line. CPU time and memory are omitted if they were not measured.
fn summary(outcome: &LoadOutcome) -> String {
    let quantile = |quantile_value| outcome.latencies.quantile_ms(quantile_value);
    let mut text = format!(
        "{:.0} per second; p50 {:.3} ms, p99 {:.3} ms, p99.9 {:.3} ms, longest {:.3} ms",
        outcome.per_second(),
        quantile(0.5),
        quantile(0.99),
        quantile(0.999),
        quantile(1.0),
    );
    if outcome.total_responses > 0 {
        text += &format!("; {} in all", outcome.total_responses);
    }
    if outcome.servers.cpu_seconds > 0.0 {
        let memory = outcome.servers.resident_bytes >> 20;
        let cpu = outcome.cpu_per_thousand();
        text += &format!("; servers: {cpu:.4} CPU s per 1,000, {memory} MiB resident");
    }
    if !outcome.generator_cpu.is_zero() {
        text += &format!("; generator: {:.2} CPU µs each", outcome.generator_cpu_us());
    }
    if outcome.failed > 0 {
        let reason = outcome.last_failure.as_deref().unwrap_or("unknown reason");
        text += &format!("; {} FAILED, the last one with: {reason}", outcome.failed);
    }
    text
}
