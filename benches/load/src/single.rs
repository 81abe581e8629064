//! Sends one load to running servers.

use std::time::Duration;

use clap::{ArgAction::Set, Args, Subcommand};

use crate::closed::{Amount, run};
use crate::fill::fill;
use crate::lease::keep_alives;
use crate::options::seconds;
use crate::outcome::Outcome;
use crate::pool::Pool;
use crate::request::{Load, PAGE_LEN, VALUE_BYTES};
use crate::upkeep::{Steady, Upkeep, upkeep};
use crate::watch::{Watching, watch};
use crate::wire::Broken;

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
    /// Sends the load, and prints its outcome.
    pub fn run(&self) -> Result<bool, Broken> {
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
        let (warmup, measured) = (Duration::from_secs(1), options.seconds);
        let amount = Amount { clients: options.clients, warmup, measured };
        let mut ask = |load| run(pool, load, amount, pids);
        let outcome = match self {
            Put(_) => ask(Load::Put { keys, value_bytes }),
            Get(_) => ask(Load::Get { keys, serializable: false }),
            SerializableGet(_) => ask(Load::Get { keys, serializable: true }),
            Mix(_) => ask(Load::Mix { keys, value_bytes }),
            Txn(_) => ask(Load::Txn { keys, value_bytes }),
            Page(_) => ask(Load::Page { keys, limit: PAGE_LEN }),
            Range(_) => ask(Load::Range { keys }),
            Fill(_) => fill(pool, 0, keys, value_bytes, pids),
            Lease(_) => keep_alives(pool, options.leases, amount, pids),
            Watch(_) => {
                let streams = options.streams.unwrap_or(watchers);
                let per_second = rate.filter(|rate| *rate > 0);
                let watching =
                    Watching { watchers, streams, per_second, value_bytes, warmup, measured };
                watch(pool, watching, pids)
            }
            Maintenance(_) => {
                let per_second = rate.unwrap_or(1_000);
                let steady = Steady { per_second, keys, value_bytes, phase: measured };
                print_phases(upkeep(pool, steady, options.endpoints.len(), pids)?);
                return Ok(true);
            }
        };
        println!("{}", summary(&outcome?));
        Ok(true)
    }
}

fn print_phases(Upkeep { calm, compaction, defragment, .. }: Upkeep) {
    for (name, phase) in [("calm", calm), ("compaction", compaction), ("defragment", defragment)] {
        let outcome = summary(&phase.outcome);
        println!("{name} (the operation itself took {:.3?}):\n  {outcome}", phase.chore);
    }
}

/// The outcome as text. Without the CPU time and the memory if they were not measured.
fn summary(outcome: &Outcome) -> String {
    let quantile = |share| outcome.latencies.quantile_ms(share);
    let mut text = format!(
        "{:.0} per second; p50 {:.3} ms, p99 {:.3} ms, p99.9 {:.3} ms, longest {:.3} ms",
        outcome.per_second(),
        quantile(0.5),
        quantile(0.99),
        quantile(0.999),
        quantile(1.0),
    );
    if outcome.answered_ever > 0 {
        text += &format!("; {} in all", outcome.answered_ever);
    }
    if outcome.servers.cpu_seconds > 0.0 {
        let memory = outcome.servers.resident_bytes >> 20;
        let cpu = outcome.cpu_per_thousand();
        text += &format!("; servers: {cpu:.4} CPU s per 1,000, {memory} MiB resident");
    }
    if !outcome.own_cpu.is_zero() {
        text += &format!("; generator: {:.2} CPU µs each", outcome.own_cpu_us());
    }
    if outcome.failed > 0 {
        let reason = outcome.failure.as_deref().unwrap_or("unknown reason");
        text += &format!("; {} FAILED, the last one with: {reason}", outcome.failed);
    }
    text
}
