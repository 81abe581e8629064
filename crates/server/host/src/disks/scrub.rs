//! Scrubs the store: reads all of it slowly, so that the engine verifies the checksums of data that
//! no client reads. Otherwise undetected damage could accumulate on several members, and a repair
//! needs a majority with intact data.

use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Direction, Fault, Projection, Step, Table, View};
use state::TABLES;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::{BlockingReads, CompactionHashes, SharedStores};
use crate::error::Error;

/// The rate limit of a scrub, so that its load does not grow with the store.
const BYTES_PER_SECOND: f64 = (2 << 20) as f64;

/// The bytes read in one step. Each step takes a new view, so that a scrub does not keep obsolete
/// files open.
const STEP_BYTES: usize = 256 << 10;

/// The longest pause between two scrubs, for a store that is rarely or never compacted.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Scrubs the store after each compaction, and after [`PAUSE_MAX`] without one. Damaged data stops
/// the member, as in any read.
pub(crate) async fn run(
    hashes: Arc<CompactionHashes>,
    reads: Arc<BlockingReads>,
    stores: Arc<SharedStores>,
) {
    loop {
        _ = timeout(PAUSE_MAX, hashes.compaction_started.notified()).await;
        let started = Instant::now();
        // A read fails only if the member has stopped.
        let Ok(()) = scrub_store(&reads, &stores).await else { return };
        info!("took" = ?started.elapsed(), "finished scrubbing the store");
    }
}

/// Verifies the engine's files, or reads all records if the engine cannot do that.
async fn scrub_store(reads: &BlockingReads, stores: &Arc<SharedStores>) -> Result<(), Error> {
    let step = || {
        let stores = Arc::clone(stores);
        reads.read(move |_| stores.with(|open| open.backend.scrub_files()).unwrap_or(Ok(0)))
    };
    let mut has_files = false;
    while let bytes @ 1.. = step().await? {
        has_files = true;
        throttle(bytes).await;
    }
    if !has_files {
        for table in TABLES {
            scrub_table(reads, table).await?;
        }
    }
    Ok(())
}

async fn throttle(bytes: u64) {
    sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)).await;
}

async fn scrub_table(reads: &BlockingReads, table: Table) -> Result<(), Error> {
    let mut next_end = Some(Bound::Unbounded);
    while let Some(end) = next_end {
        let step = reads.read(move |state| read_step(&**state.snapshot.view(), table, &end));
        let (bytes, last_key) = step.await?;
        next_end = last_key.map(Bound::Excluded);
        throttle(bytes as u64).await;
    }
    Ok(())
}

/// Reads about [`STEP_BYTES`] of `table`, backward from `end`. Returns the number of bytes read,
/// and the last key if more may follow. A forward scan might never finish, because new revisions
/// can arrive faster than the scrub reads.
fn read_step(
    view: &dyn View,
    table: Table,
    end: &Bound<Vec<u8>>,
) -> Result<(usize, Option<Vec<u8>>), Fault> {
    let mut bytes = 0;
    let mut last_key = None;
    let bounds = (Bound::Unbounded, end.as_ref().map(Vec::as_slice));
    view.scan_once(
        table,
        bounds,
        Direction::Descending,
        Projection::Records,
        &mut |key, value| {
            bytes += key.len() + value.len();
            if bytes < STEP_BYTES {
                return Step::Next;
            }
            last_key = Some(key.to_vec());
            Step::Stop
        },
    )?;
    Ok((bytes, last_key))
}
