//! Measures the throughput and latency of one kine or etcdd server on PostgreSQL, with 100,000 keys
//! and closed-loop clients.

use std::sync::Arc;
use std::time::Duration;

use super::objects::{KeyRevisions, ObjectClient, Operation};
use super::rows::{JournalRow, RowResult};
use super::servers::ServerProcesses;
use crate::closed_loop::LoadParams;
use crate::metric::{Goal, Metric};
use crate::options::Choice;
use crate::outcome::LoadOutcome;
use crate::request::PAGE_CLIENTS;
use crate::targets::loads::{CLIENTS, CONNECTIONS, WARMUP};
use crate::tonic_client::run_clients;
use crate::wire::BenchError;

/// Runs one of the measurements that use the shared store.
pub(super) fn measure(
    row: JournalRow,
    servers: &ServerProcesses<'_>,
    objects: &Arc<KeyRevisions>,
    measured: Duration,
) -> Result<RowResult, BenchError> {
    let send = |operation, clients| {
        run(servers, objects, operation, LoadParams { clients, warmup: WARMUP, measured })
    };
    let mut result = RowResult::default();
    if row == JournalRow::Put {
        let names =
            [(Operation::Create, "p50 of a put, ms"), (Operation::Update, "p50 of an update, ms")];
        for (operation, name) in names {
            let (outcome, _) = send(operation, 1)?;
            result.count_failures(&outcome);
            result.metrics.push(Metric(name, outcome.latencies.quantile_ms(0.5), Goal::Lower(1.0)));
        }
        let commit_ms = servers.database.commit_ms()?;
        result.metrics.push(Metric("p50 of a commit by psql, ms", commit_ms, Goal::Cost));
        return Ok(result);
    }
    let (operation, clients, target) = match row {
        JournalRow::Pages => (Operation::Page, PAGE_CLIENTS, 10.0),
        JournalRow::Gets => (Operation::Get, CLIENTS, 5.0),
        JournalRow::Updates => (Operation::Update, CLIENTS, 5.0),
        _ => return Err(BenchError(format!("the row {} is no closed loop", row.name()))),
    };
    let (outcome, database_us) = send(operation, clients)?;
    result.count_failures(&outcome);
    result.metrics = vec![
        Metric("requests a second", outcome.per_second(), Goal::Higher(target)),
        Metric("p99, ms", outcome.latencies.quantile_ms(0.99), Goal::Cost),
        Metric("server's CPU µs each", outcome.cpu_per_thousand() * 1_000.0, Goal::Cost),
        Metric("primary's CPU µs each", database_us, Goal::Cost),
        Metric("generator's CPU µs each", outcome.generator_cpu_us(), Goal::Cost),
    ];
    Ok(result)
}

/// Runs a workload. Also returns the CPU time of the PostgreSQL primary per response, in
/// microseconds.
fn run(
    servers: &ServerProcesses<'_>,
    objects: &Arc<KeyRevisions>,
    operation: Operation,
    params: LoadParams,
) -> Result<(LoadOutcome, f64), BenchError> {
    servers.wait_until_idle()?;
    let before = servers.database.cpu_seconds()?;
    let client = |number| ObjectClient::new(objects, operation, number, params.clients);
    let outcome = run_clients(&servers.destination(CONNECTIONS), client, params, &servers.pids())?;
    let outcome = outcome.require_responses()?;
    let seconds = servers.database.cpu_seconds()? - before;
    let database_us = seconds * 1e6 / outcome.total_responses as f64;
    Ok((outcome, database_us))
}
