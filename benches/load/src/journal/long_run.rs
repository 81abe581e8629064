//! Runs updates and compactions against etcdd on PostgreSQL for a long time. Checks that the
//! database size stays proportional to the live data, and that the p99 latency does not grow.
//!
//! The database holds log entries and *checkpoints*, which are full copies of the state. Results
//! are reported for each tenth of the run.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::time::{sleep_until, timeout};

use super::database::Database;
use super::rows::RowResult;
use super::servers::{CLUSTER, ServerBinary, ServerProcesses};
use crate::message::key;
use crate::metric::{Goal, Metric};
use crate::open_loop;
use crate::pace::StopSignal;
use crate::report::{format_value, median};
use crate::request::{PREFIX, VALUE_BYTES};
use crate::runner::catch_panic;
use crate::targets::loads::KEYS;
use crate::tonic_client::{Destination, Stub, block_on};
use crate::usage::MIB;
use crate::wire::BenchError;

/// Updates per second, as in the Kubernetes workload. This leaves CPU time for other work.
const RATE: u32 = 500;

/// The number of size samples per tenth of the run. In a 30-minute run, they are six seconds apart.
const SAMPLES_PER_TENTH: u32 = 30;

/// A compaction follows after this many samples, which is once a minute in a 30-minute run.
const SAMPLES_PER_COMPACTION: u32 = 10;

/// The timeout for a status request or a compaction. Each normally takes less than a second.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The database may be this many times as large as the live data, plus the default value of
/// `--journal-checkpoint-bytes`.
const STATE_MULTIPLE_MAX: f64 = 3.0;
const JOURNAL_MIB: f64 = 32.0;

/// A p99 that grows by less than this factor counts as flat. A p99 varies more than a mean.
const P99_GROWTH_MAX: f64 = 1.5;

/// Queries for the size of the newest checkpoint, and for the disk space of the table that stores
/// all checkpoints.
const CHECKPOINT_BYTES_QUERY: &str = "select coalesce(max(checkpoint_bytes), 0) from etcdd_heads";
const CHECKPOINT_TABLE_QUERY: &str = "select pg_total_relation_size('etcdd_pieces')";

/// The peak sizes in MiB, and the p99 latency, for one tenth of the run.
#[derive(Clone, Copy, Debug, Default)]
struct TenthStats {
    /// The keys and values of all versions that have not been compacted.
    state: f64,
    /// The `dbSizeInUse` that a member reports.
    reported: f64,
    database: f64,
    /// The size of one checkpoint, at the end of the tenth.
    checkpoint: f64,
    /// The size of the table of checkpoint chunks, at the end of the tenth. The rest of the
    /// database holds log entries.
    chunks: f64,
    p99_ms: f64,
}

/// Updates the keys of a three-member cluster at a constant rate.
pub(super) fn measure(
    binary: &ServerBinary,
    database: &Database,
    duration: Duration,
) -> Result<RowResult, BenchError> {
    let (mut servers, objects) = ServerProcesses::start_filled(binary, database, KEYS)?;
    servers.start(&[CLUSTER; 2], &[]);
    servers.wait_until_idle()?;
    let update = |mut stub: Stub, number: usize| {
        let objects = Arc::clone(&objects);
        async move {
            let mut rng = Rng::with_seed(number as u64);
            objects.update(&mut stub, objects.key_for_request(number), &mut rng).await
        }
    };
    let destination = servers.destination(servers.pids().len());
    let began = Instant::now();
    let stop = StopSignal::after(duration);
    let (tenths, requests) = thread::scope(|scope| {
        let requests = scope.spawn(|| open_loop::run(&destination, RATE, &stop, update));
        let tenths = catch_panic(|| block_on(sample(&destination, database, began, duration)));
        stop.trigger();
        (tenths, requests.join().expect("the updates do not panic"))
    });
    let mut tenths = tenths?;
    let requests = requests?;
    for (tenth, number) in tenths.iter_mut().zip(0_u32..) {
        let period = began + duration * number / 10..began + duration * (number + 1) / 10;
        tenth.p99_ms = open_loop::outcome(&requests, period).latencies.quantile_ms(0.99);
    }
    let metrics = metrics(&tenths);
    let details = details(&tenths, duration);
    let mut result = RowResult { metrics, details, ..RowResult::default() };
    result.count_failures(&open_loop::outcome(&requests, ..));
    Ok(result)
}

/// Samples the sizes, and compacts periodically. Like kube-apiserver, it compacts up to the
/// revision that was current at the previous compaction.
async fn sample(
    destination: &Destination,
    database: &Database,
    began: Instant,
    duration: Duration,
) -> Result<[TenthStats; 10], BenchError> {
    let mut stub = destination.connect(0).await?;
    let version_mib = (key(PREFIX, 0).len() + VALUE_BYTES) as f64 / MIB;
    let mut tenths = [TenthStats::default(); 10];
    // At revision `base`, the store has exactly one version of each key.
    let mut base = with_timeout(stub.status()).await?.header.map_or(0, |header| header.revision);
    let mut next = base;
    let samples = SAMPLES_PER_TENTH * 10;
    for number in 1..=samples {
        sleep_until((began + duration * number / samples).into()).await;
        let status = with_timeout(stub.status()).await?;
        let revision = status.header.map_or(0, |header| header.revision);
        let tenth = &mut tenths[((number - 1) / SAMPLES_PER_TENTH) as usize];
        tenth.state = tenth.state.max((KEYS as f64 + (revision - base) as f64) * version_mib);
        tenth.reported = tenth.reported.max(status.db_size_in_use as f64 / MIB);
        tenth.database = tenth.database.max(database.stats()?.bytes / MIB);
        if number.is_multiple_of(SAMPLES_PER_COMPACTION) {
            if next > base {
                with_timeout(stub.compact(next)).await?;
            }
            base = next;
            next = revision;
        }
        if number.is_multiple_of(SAMPLES_PER_TENTH) {
            tenth.checkpoint = database.query_number(CHECKPOINT_BYTES_QUERY)? / MIB;
            tenth.chunks = database.query_number(CHECKPOINT_TABLE_QUERY)? / MIB;
            let TenthStats { state, database, checkpoint, chunks, .. } = *tenth;
            eprintln!(
                "long: state {state:.0} MiB, database {database:.0} MiB, last checkpoint \
                 {checkpoint:.0} MiB, table of checkpoints {chunks:.0} MiB"
            );
        }
    }
    Ok(tenths)
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, String>>) -> Result<T, BenchError> {
    let late = |_| BenchError(format!("no response within {CALL_TIMEOUT:?}"));
    timeout(CALL_TIMEOUT, call).await.map_err(late)?.map_err(BenchError)
}

fn metrics(tenths: &[TenthStats; 10]) -> Vec<Metric> {
    let most = |of: fn(&TenthStats) -> f64| tenths.iter().map(of).fold(0.0, f64::max);
    let p99 = |some: &[TenthStats]| {
        median(some.iter().map(|tenth| tenth.p99_ms).collect()).expect("there are three tenths")
    };
    let share = most(|tenth| tenth.database / (tenth.state * STATE_MULTIPLE_MAX + JOURNAL_MIB));
    let trend = p99(&tenths[7..]) / p99(&tenths[..3]);
    vec![
        Metric("database / (3 × state + 32 MiB), at most", share, Goal::AtMost(1.0)),
        Metric("p99: last three tenths / first three", trend, Goal::AtMost(P99_GROWTH_MAX)),
        Metric("p99 of the worst tenth, ms", most(|tenth| tenth.p99_ms), Goal::Cost),
    ]
}

fn details(tenths: &[TenthStats], duration: Duration) -> String {
    let mut text = format!(
        "\nThe highest sizes in each tenth of {duration:?} with {RATE} updates a second. Those of \
         checkpoints are from the end of the tenth.\n\n\
         | tenth | state, MiB | in use in a member, MiB | database, MiB | last checkpoint, MiB \
         | table of checkpoints, MiB | p99, ms |\n\
         |---|---|---|---|---|---|---|\n"
    );
    for (tenth, number) in tenths.iter().zip(1..) {
        let TenthStats { state, reported, database, checkpoint, chunks, p99_ms } = *tenth;
        let cells = [state, reported, database, checkpoint, chunks, p99_ms];
        text += &format!("| {number} | {} |\n", cells.map(Some).map(format_value).join(" | "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(tenths: &[TenthStats; 10]) -> Vec<f64> {
        metrics(tenths).iter().map(|metric| metric.1).collect()
    }

    #[test]
    fn one_size_spike_misses_the_target_but_one_slow_tenth_is_not_a_trend() {
        let state = 32.0;
        let reported = 50.0;
        let database = 64.0;
        let checkpoint = 20.0;
        let chunks = 41.0;
        let mut tenths =
            [TenthStats { state, reported, database, checkpoint, chunks, p99_ms: 4.0 }; 10];
        assert_eq!(values(&tenths), [0.5, 1.0, 4.0]);
        tenths[4].database = 256.0;
        tenths[9].p99_ms = 40.0;
        assert_eq!(values(&tenths), [2.0, 1.0, 40.0]);
        tenths[8].p99_ms = 12.0;
        assert_eq!(values(&tenths), [2.0, 3.0, 40.0]);
        let text = details(&tenths, Duration::from_secs(60));
        assert!(text.ends_with("| 10 | 32 | 50 | 64 | 20 | 41 | 40 |\n"), "{text}");
    }
}
