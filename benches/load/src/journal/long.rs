//! A long run of updates with compactions: the database's size beside the state's, and the p99.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::time::{sleep_until, timeout};

use super::database::Database;
use super::rows::RowResult;
use super::servers::{CLUSTER, Program, Servers};
use crate::figure::{Figure, Goal};
use crate::message::key;
use crate::ordinary::{Destination, Stub, block_on};
use crate::pace::Stop;
use crate::paced;
use crate::report::{median, readable};
use crate::request::{PREFIX, VALUE_BYTES};
use crate::runner::attempt;
use crate::targets::loads::KEYS;
use crate::usage::MIB;
use crate::wire::Broken;

/// Updates per second, as in the load of a control plane. Other work can run beside it.
const RATE: u32 = 500;

/// The samples of the sizes in a tenth of the run. In half an hour, they are six seconds apart.
const SAMPLES_PER_TENTH: u32 = 30;

/// A compaction follows this many samples: once a minute in half an hour.
const SAMPLES_PER_COMPACTION: u32 = 10;

/// The timeout of a status or a compaction. Each takes less than a second.
const CALL_MAX: Duration = Duration::from_secs(60);

/// The database may have this multiple of the state, plus the default of
/// `--journal-checkpoint-bytes`.
const STATES_MAX: f64 = 3.0;
const JOURNAL_MIB: f64 = 32.0;

/// A p99 that grows by less than this factor counts as flat. It varies more than a mean does.
const P99_GROWTH_MAX: f64 = 1.5;

/// The bytes of the newest checkpoint, and of the files that have held all checkpoints.
const CHECKPOINT: &str = "select coalesce(max(checkpoint_bytes), 0) from etcdd_heads";
const PIECES: &str = "select pg_total_relation_size('etcdd_pieces')";

/// The highest sizes of a tenth of the run, in MiB, and its p99.
#[derive(Clone, Copy, Debug, Default)]
struct Tenth {
    /// The keys and values of all versions that are not compacted.
    state: f64,
    /// The size in use that a member reports.
    reported: f64,
    database: f64,
    /// One checkpoint, at the end of the tenth.
    checkpoint: f64,
    /// The part of the database for checkpoints, at the end of the tenth. The rest is for entries.
    pieces: f64,
    p99_ms: f64,
}

/// Updates the keys of three members at a steady rate.
pub(super) fn measure(
    program: &Program,
    database: &Database,
    duration: Duration,
) -> Result<RowResult, Broken> {
    let (mut servers, objects) = Servers::filled(program, database, KEYS)?;
    servers.start(&[CLUSTER; 2], &[]);
    servers.rest()?;
    let update = |mut stub: Stub, number: usize| {
        let objects = Arc::clone(&objects);
        async move {
            let mut rng = Rng::with_seed(number as u64);
            objects.update(&mut stub, objects.nth(number), &mut rng).await
        }
    };
    let destination = servers.destination(servers.pids().len());
    let (began, stop) = (Instant::now(), Stop::after(duration));
    let (tenths, requests) = thread::scope(|scope| {
        let requests = scope.spawn(|| paced::run(&destination, RATE, &stop, update));
        let tenths = attempt(|| block_on(sample(&destination, database, began, duration)));
        stop.now();
        (tenths, requests.join().expect("the updates do not panic"))
    });
    let (mut tenths, requests) = (tenths?, requests?);
    for (tenth, number) in tenths.iter_mut().zip(0_u32..) {
        let period = began + duration * number / 10..began + duration * (number + 1) / 10;
        tenth.p99_ms = paced::outcome(&requests, period).latencies.quantile_ms(0.99);
    }
    let (figures, details) = (figures(&tenths), details(&tenths, duration));
    let mut result = RowResult { figures, details, ..RowResult::default() };
    result.count_failures(&paced::outcome(&requests, ..));
    Ok(result)
}

/// Samples the sizes. Like an API server, it compacts up to the revision of the last compaction's
/// time.
async fn sample(
    destination: &Destination,
    database: &Database,
    began: Instant,
    duration: Duration,
) -> Result<[Tenth; 10], Broken> {
    let mut stub = destination.connect(0).await?;
    let version_mib = (key(PREFIX, 0).len() + VALUE_BYTES) as f64 / MIB;
    let mut tenths = [Tenth::default(); 10];
    // The store has one version of each key at the revision `base`.
    let mut base = in_time(stub.status()).await?.header.map_or(0, |header| header.revision);
    let mut next = base;
    let samples = SAMPLES_PER_TENTH * 10;
    for number in 1..=samples {
        sleep_until((began + duration * number / samples).into()).await;
        let status = in_time(stub.status()).await?;
        let revision = status.header.map_or(0, |header| header.revision);
        let tenth = &mut tenths[((number - 1) / SAMPLES_PER_TENTH) as usize];
        tenth.state = tenth.state.max((KEYS as f64 + (revision - base) as f64) * version_mib);
        tenth.reported = tenth.reported.max(status.db_size_in_use as f64 / MIB);
        tenth.database = tenth.database.max(database.counters()?.bytes / MIB);
        if number.is_multiple_of(SAMPLES_PER_COMPACTION) {
            if next > base {
                in_time(stub.compact(next)).await?;
            }
            (base, next) = (next, revision);
        }
        if number.is_multiple_of(SAMPLES_PER_TENTH) {
            tenth.checkpoint = database.number(CHECKPOINT)? / MIB;
            tenth.pieces = database.number(PIECES)? / MIB;
            let Tenth { state, database, checkpoint, pieces, .. } = *tenth;
            eprintln!(
                "long: state {state:.0} MiB, database {database:.0} MiB, last checkpoint \
                 {checkpoint:.0} MiB, table of checkpoints {pieces:.0} MiB"
            );
        }
    }
    Ok(tenths)
}

async fn in_time<T>(call: impl Future<Output = Result<T, String>>) -> Result<T, Broken> {
    let late = |_| Broken(format!("no response within {CALL_MAX:?}"));
    timeout(CALL_MAX, call).await.map_err(late)?.map_err(Broken)
}

fn figures(tenths: &[Tenth; 10]) -> Vec<Figure> {
    let most = |of: fn(&Tenth) -> f64| tenths.iter().map(of).fold(0.0, f64::max);
    let p99 = |some: &[Tenth]| {
        median(some.iter().map(|tenth| tenth.p99_ms).collect()).expect("there are three tenths")
    };
    let share = most(|tenth| tenth.database / (tenth.state * STATES_MAX + JOURNAL_MIB));
    let trend = p99(&tenths[7..]) / p99(&tenths[..3]);
    vec![
        Figure("database / (3 × state + 32 MiB), at most", share, Goal::AtMost(1.0)),
        Figure("p99: last three tenths / first three", trend, Goal::AtMost(P99_GROWTH_MAX)),
        Figure("p99 of the worst tenth, ms", most(|tenth| tenth.p99_ms), Goal::Cost),
    ]
}

fn details(tenths: &[Tenth], duration: Duration) -> String {
    let mut text = format!(
        "\nThe highest sizes in each tenth of {duration:?} with {RATE} updates a second. Those of \
         checkpoints are from the end of the tenth.\n\n\
         | tenth | state, MiB | in use in a member, MiB | database, MiB | last checkpoint, MiB \
         | table of checkpoints, MiB | p99, ms |\n\
         |---|---|---|---|---|---|---|\n"
    );
    for (tenth, number) in tenths.iter().zip(1..) {
        let Tenth { state, reported, database, checkpoint, pieces, p99_ms } = *tenth;
        let cells = [state, reported, database, checkpoint, pieces, p99_ms];
        text += &format!("| {number} | {} |\n", cells.map(Some).map(readable).join(" | "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(tenths: &[Tenth; 10]) -> Vec<f64> {
        figures(tenths).iter().map(|figure| figure.1).collect()
    }

    #[test]
    fn one_large_sample_counts_and_one_slow_tenth_is_no_trend() {
        let (state, reported, database, checkpoint, pieces) = (32.0, 50.0, 64.0, 20.0, 41.0);
        let mut tenths = [Tenth { state, reported, database, checkpoint, pieces, p99_ms: 4.0 }; 10];
        assert_eq!(values(&tenths), [0.5, 1.0, 4.0]);
        (tenths[4].database, tenths[9].p99_ms) = (256.0, 40.0);
        assert_eq!(values(&tenths), [2.0, 1.0, 40.0]);
        tenths[8].p99_ms = 12.0;
        assert_eq!(values(&tenths), [2.0, 3.0, 40.0]);
        let text = details(&tenths, Duration::from_secs(60));
        assert!(text.ends_with("| 10 | 32 | 50 | 64 | 20 | 41 | 40 |\n"), "{text}");
    }
}
