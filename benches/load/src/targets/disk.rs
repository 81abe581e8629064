//! The speed of the disk alone, for the rows that write much.

use std::io::{self, Write};
use std::num::NonZeroU64;
use std::time::Instant;

use rustix::fs::{Advice, fadvise};

/// The size of one write.
const PIECE_BYTES: u64 = 1 << 20;

/// The seconds in which a new temporary file of this size is written in order, and synced once.
pub(super) fn seconds_to_write(bytes: u64) -> io::Result<f64> {
    let (mut file, mut piece) = (tempfile::tempfile()?, vec![0; PIECE_BYTES as usize]);
    fastrand::Rng::with_seed(1).fill(&mut piece);
    let began = Instant::now();
    for offset in (0..bytes).step_by(piece.len()) {
        file.write_all(&piece)?;
        // This starts the disk, which would otherwise be idle until the sync.
        fadvise(&file, offset, NonZeroU64::new(PIECE_BYTES), Advice::DontNeed)?;
    }
    file.sync_data()?;
    Ok(began.elapsed().as_secs_f64())
}
