//! The closed loops on one server with 100,000 keys.

use std::sync::Arc;
use std::time::Duration;

use super::objects::{ObjectClient, Objects, Verb};
use super::rows::{JournalRow, RowResult};
use super::servers::Servers;
use crate::closed::Amount;
use crate::figure::{Figure, Goal};
use crate::options::Choice;
use crate::ordinary::run_askers;
use crate::outcome::Outcome;
use crate::request::PAGE_CLIENTS;
use crate::targets::loads::{CLIENTS, CONNECTIONS, WARMUP};
use crate::wire::Broken;

/// Measures one of the rows that share a store.
pub(super) fn measure(
    row: JournalRow,
    servers: &Servers<'_>,
    objects: &Arc<Objects>,
    measured: Duration,
) -> Result<RowResult, Broken> {
    let send =
        |verb, clients| run(servers, objects, verb, Amount { clients, warmup: WARMUP, measured });
    let mut result = RowResult::default();
    if row == JournalRow::Put {
        let names = [(Verb::Create, "p50 of a put, ms"), (Verb::Update, "p50 of an update, ms")];
        for (verb, name) in names {
            let (outcome, _) = send(verb, 1)?;
            result.count_failures(&outcome);
            result.figures.push(Figure(name, outcome.latencies.quantile_ms(0.5), Goal::Lower(1.0)));
        }
        let commit_ms = servers.database.commit_ms()?;
        result.figures.push(Figure("p50 of a commit by psql, ms", commit_ms, Goal::Cost));
        return Ok(result);
    }
    let (verb, clients, target) = match row {
        JournalRow::Pages => (Verb::Page, PAGE_CLIENTS, 10.0),
        JournalRow::Gets => (Verb::Get, CLIENTS, 5.0),
        JournalRow::Updates => (Verb::Update, CLIENTS, 5.0),
        _ => return Err(Broken(format!("the row {} is no closed loop", row.name()))),
    };
    let (outcome, database_us) = send(verb, clients)?;
    result.count_failures(&outcome);
    result.figures = vec![
        Figure("requests a second", outcome.per_second(), Goal::Higher(target)),
        Figure("p99, ms", outcome.latencies.quantile_ms(0.99), Goal::Cost),
        Figure("server's CPU µs each", outcome.cpu_per_thousand() * 1_000.0, Goal::Cost),
        Figure("primary's CPU µs each", database_us, Goal::Cost),
        Figure("generator's CPU µs each", outcome.own_cpu_us(), Goal::Cost),
    ];
    Ok(result)
}

/// Runs a load. Also returns the CPU microseconds of the database's primary for each response.
fn run(
    servers: &Servers<'_>,
    objects: &Arc<Objects>,
    verb: Verb,
    amount: Amount,
) -> Result<(Outcome, f64), Broken> {
    servers.rest()?;
    let before = servers.database.cpu_seconds()?;
    let client = |number| ObjectClient::new(objects, verb, number, amount.clients);
    let outcome = run_askers(&servers.destination(CONNECTIONS), client, amount, &servers.pids())?;
    let outcome = outcome.require_answers()?;
    let seconds = servers.database.cpu_seconds()? - before;
    let database_us = seconds * 1e6 / outcome.answered_ever as f64;
    Ok((outcome, database_us))
}
