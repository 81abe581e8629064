//! Measures raw disk throughput, as a baseline for write-heavy benchmarks.

use std::io::{self, Write};
use std::num::NonZeroU64;
use std::time::Instant;

use rustix::fs::{Advice, fadvise};

/// The size of one write.
const CHUNK_BYTES: u64 = 1 << 20;

/// Writes a temporary file of this size sequentially, syncs it once, and returns the duration in
/// seconds.
pub(super) fn seconds_to_write(bytes: u64) -> io::Result<f64> {
    let mut file = tempfile::tempfile()?;
    let mut chunk = vec![0; CHUNK_BYTES as usize];
    fastrand::Rng::with_seed(1).fill(&mut chunk);
    let began = Instant::now();
    for offset in (0..bytes).step_by(chunk.len()) {
        file.write_all(&chunk)?;
        // This starts the writeback. Otherwise the disk would be idle until the sync.
        fadvise(&file, offset, NonZeroU64::new(CHUNK_BYTES), Advice::DontNeed)?;
    }
    file.sync_data()?;
    Ok(began.elapsed().as_secs_f64())
}
