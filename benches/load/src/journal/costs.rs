//! Measures the load that etcdd puts on PostgreSQL as a cluster gains members, and with many idle
//! clusters.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::database::Database;
use super::rows::RowResult;
use super::servers::{CLUSTER, ServerBinary, ServerProcesses};
use crate::metric::{Goal, Metric};
use crate::open_loop;
use crate::pace::StopSignal;
use crate::report::format_value;
use crate::tonic_client::Stub;
use crate::wire::BenchError;

/// The cluster sizes to measure.
const SIZES: [usize; 4] = [1, 3, 5, 9];

/// The number of keys in the growing cluster. A few are enough, and let new members catch up
/// quickly.
const KEYS: usize = 10_000;

/// Requests per second, half updates and half gets. Two cores can sustain this rate with nine
/// members.
const RATE: u32 = 400;

/// Database work that grows by less than this factor counts as constant. Two identical runs differ
/// by 15%.
const GROWTH_MAX: f64 = 1.2;

/// PostgreSQL publishes a connection's statistics at the end of a transaction, at most once per
/// second. An idle leader runs two transactions per second, so its statistics are complete after
/// this time.
const COUNTER_LAG: Duration = Duration::from_secs(2);

/// A new follower first reads the journal (the log in PostgreSQL). PostgreSQL counts these reads
/// when the follower closes its connection, which it does after being idle for this long.
const FOLLOWER_LAG: Duration = Duration::from_secs(5);

/// The number of idle clusters, and how many of them start concurrently.
const CLUSTERS: usize = 100;
const CONCURRENT_STARTS: usize = 10;

/// The target: all idle clusters together may cause this many transactions per second.
const IDLE_TRANSACTIONS_MAX: f64 = 300.0;

/// The names of the metrics of [`members`], in the order of the values that [`growth`] receives for
/// each cluster size.
const GROWTH_METRIC_NAMES: [&str; 3] = [
    "transactions: most with 3 to 9 members / with 1",
    "rows: the same",
    "primary's CPU time: the same",
];

/// Sends the same workload to a growing cluster, spread over all its members.
pub(super) fn members(
    binary: &ServerBinary,
    database: &Database,
    measured: Duration,
) -> Result<RowResult, BenchError> {
    let (mut servers, objects) = ServerProcesses::start_filled(binary, database, KEYS)?;
    let mut result = RowResult::default();
    let mut work = Vec::new();
    result.details = format!(
        "\nThe database's work for each of {RATE} requests a second:\n\n\
         | members | transactions | rows | primary's CPU µs | connections | p99, ms |\n\
         |---|---|---|---|---|---|\n"
    );
    let send = |mut stub: Stub, number: usize| {
        let objects = Arc::clone(&objects);
        async move {
            let key = objects.key_for_request(number);
            let mut rng = Rng::with_seed(number as u64);
            if number.is_multiple_of(2) {
                objects.update(&mut stub, key, &mut rng).await
            } else {
                objects.get(&mut stub, key).await
            }
        }
    };
    for size in SIZES {
        servers.start(&vec![CLUSTER; size - servers.pids().len()], &[]);
        servers.wait_until_idle()?;
        thread::sleep(FOLLOWER_LAG + COUNTER_LAG);
        let before = database.stats()?;
        let cpu_before = database.cpu_seconds()?;
        let requests =
            open_loop::run(&servers.destination(size), RATE, &StopSignal::after(measured), send)?;
        let cpu_us = (database.cpu_seconds()? - cpu_before) * 1e6;
        thread::sleep(COUNTER_LAG);
        let after = database.stats()?;
        let outcome = open_loop::outcome(&requests, ..);
        result.count_failures(&outcome);
        let all = [after.transactions - before.transactions, after.rows - before.rows, cpu_us];
        let each = all.map(|sum| sum / requests.len() as f64);
        let cells = each.map(|value| format_value(Some(value))).join(" | ");
        let p99 = format_value(Some(outcome.latencies.quantile_ms(0.99)));
        result.details += &format!("| {size} | {cells} | {} | {p99} |\n", after.connections);
        work.push(each);
    }
    result.metrics = growth(&work);
    Ok(result)
}

/// Counts the database transactions of single-member clusters that have no clients.
pub(super) fn idle(
    binary: &ServerBinary,
    database: &Database,
    measured: Duration,
) -> Result<RowResult, BenchError> {
    let mut servers = ServerProcesses::new(binary, database);
    let names: Vec<String> = (0..CLUSTERS).map(|number| format!("idle-{number}")).collect();
    for names in names.chunks(CONCURRENT_STARTS) {
        servers.start(&names.iter().map(String::as_str).collect::<Vec<_>>(), &[]);
    }
    rustix::fs::sync();
    // After this wait, the statistics lag equally at both ends of the measurement.
    thread::sleep(COUNTER_LAG * 2);
    let before = database.stats()?;
    let began = Instant::now();
    let cpu_before = database.cpu_seconds()?;
    thread::sleep(measured * 2);
    let cpu_seconds = database.cpu_seconds()? - cpu_before;
    let after = database.stats()?;
    let seconds = began.elapsed().as_secs_f64();
    // Clusters that have crashed would also cause few transactions, so check that all still serve.
    servers.check()?;
    let transactions = (after.transactions - before.transactions) / seconds;
    let metrics = vec![
        Metric("transactions a second", transactions, Goal::AtMost(IDLE_TRANSACTIONS_MAX)),
        Metric("connections", after.connections, Goal::Cost),
        Metric("primary's CPU, % of a core", cpu_seconds * 100.0 / seconds, Goal::Cost),
    ];
    Ok(RowResult { metrics, ..RowResult::default() })
}

/// For each kind of database work, returns the maximum over the larger cluster sizes, relative to
/// the first size.
fn growth(work: &[[f64; 3]]) -> Vec<Metric> {
    let metric = |(kind, name): (usize, &'static str)| {
        let most = work[1..].iter().map(|each| each[kind]).fold(0.0, f64::max);
        Metric(name, most / work[0][kind], Goal::AtMost(GROWTH_MAX))
    };
    GROWTH_METRIC_NAMES.into_iter().enumerate().map(metric).collect()
}

#[cfg(test)]
mod tests {
    use super::growth;

    #[test]
    fn the_cluster_size_with_the_most_work_is_compared_with_one_member() {
        let metrics = growth(&[[1.0, 2.0, 8.0], [1.0, 6.0, 4.0], [2.0, 2.0, 2.0]]);
        assert_eq!(metrics.iter().map(|metric| metric.1).collect::<Vec<_>>(), [2.0, 3.0, 0.5]);
    }
}
