//! Reads the whole store slowly, so that the engine verifies the checksums of data that no client
//! reads. Otherwise damage could accumulate on several members, until no majority can repair it.

use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Direction, Fault, Projection, Step, Table, View};
use state::TABLES;
use tokio::time::sleep;
use tracing::info;

use super::{BlockingReads, CompactionHashes};
use crate::error::Error;

/// The rate limit of a scrub, so that its load does not grow with the store.
const BYTES_PER_SECOND: f64 = (2 << 20) as f64;

/// The bytes read in one step. Each step takes a new view, so that a scrub does not keep obsolete
/// files open.
const STEP_BYTES: usize = 256 << 10;

/// Scrubs the store after each compaction that did not hash it, since a hash reads all data anyway.
/// Damage stops the member, as in any read.
pub(crate) async fn run(hashes: Arc<CompactionHashes>, reads: Arc<BlockingReads>) {
    loop {
        hashes.skipped.notified().await;
        let began = Instant::now();
        for table in TABLES {
            // A read fails only if the member has stopped.
            let Ok(()) = scrub_table(&reads, table).await else { return };
        }
        info!("took" = ?began.elapsed(), "finished scrubbing the store");
    }
}

async fn scrub_table(reads: &BlockingReads, table: Table) -> Result<(), Error> {
    let mut end = Some(Bound::Unbounded);
    while let Some(bound) = end {
        let step = reads.read(move |state| read_step(&**state.snapshot.view(), table, &bound));
        let (bytes, last_key) = step.await?;
        end = last_key.map(Bound::Excluded);
        sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)).await;
    }
    Ok(())
}

/// Reads one step. Returns the number of bytes read, and the last key if more may follow. The scan
/// goes backward, because new revisions can arrive faster than it reads.
fn read_step(
    view: &dyn View,
    table: Table,
    end: &Bound<Vec<u8>>,
) -> Result<(usize, Option<Vec<u8>>), Fault> {
    let (mut bytes, mut last_key) = (0, None);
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
