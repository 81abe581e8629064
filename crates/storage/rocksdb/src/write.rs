//! Writes a batch to RocksDB without blocking forever on a full disk.

use std::path::Path;
use std::thread;
use std::time::Duration;

use home::Fault;
use rocksdb::properties::{BACKGROUND_ERRORS, IS_WRITE_STOPPED};
use rocksdb::{DB, ErrorKind, WriteBatch, WriteOptions};

use crate::fault::fault;

/// How often a stalled writer checks whether it may continue. A flush takes much longer.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Writes a batch to `database`. `directory` is its path, for error messages.
///
/// RocksDB stalls writers while its flushes or compactions are behind. If one of those has failed
/// on a full disk, writers stay blocked until there is space again, which may never happen. So this
/// function polls for the end of the stall instead of blocking inside RocksDB, and fails if it sees
/// a background error.
///
/// # Errors
///
/// Returns [`Fault::Full`] if writes are stalled after a background error, and another fault if the
/// write itself fails.
pub fn write(
    database: &DB,
    directory: &Path,
    batch: WriteBatch,
    mut options: WriteOptions,
) -> Result<(), Fault> {
    let to_fault = |error| fault("writing", directory, &error);
    // With this option, RocksDB returns `Incomplete` instead of stalling. The write consumes its
    // batch, so the first attempt uses a copy.
    options.set_no_slowdown(true);
    match database.write_opt(WriteBatch::from_data(batch.data()), &options) {
        Err(error) if error.kind() == ErrorKind::Incomplete => {}
        written => return written.map_err(to_fault),
    }
    let is_set = |name| database.property_int_value(name).map(|n| n > Some(0)).map_err(to_fault);
    while is_set(IS_WRITE_STOPPED)? {
        if is_set(BACKGROUND_ERRORS)? {
            return Err(Fault::Full { doing: format!("writing {}", directory.display()) });
        }
        thread::sleep(CHECK_INTERVAL);
    }
    // RocksDB may still delay the batch, for a time that depends on its size.
    options.set_no_slowdown(false);
    database.write_opt(batch, &options).map_err(to_fault)
}
