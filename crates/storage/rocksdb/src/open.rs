//! Creates and opens databases, with the options that the log and the engine share.

use std::path::Path;

use home::Fault;
use rocksdb::{DB, DBRecoveryMode, LogLevel, Options};

use crate::fault::fault;

/// The most files that are open at once. Other files are opened when they are read.
const OPEN_FILES_MAX: i32 = 512;
/// The maximum size of RocksDB's own log, in which it describes its work.
const INFO_LOG_BYTES_MAX: usize = 1 << 20;
/// The number of such logs that are kept, including the current one.
const INFO_LOG_FILES: usize = 2;
/// The size at which the list of files is rewritten.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// The number of threads that write and merge files.
const BACKGROUND_JOBS: i32 = 2;
/// Files are written back to the disk after this many bytes, so that a sync has little left to
/// write.
const BYTES_PER_SYNC: u64 = 1 << 20;

/// The options that the log and the engine share.
#[must_use]
pub fn options() -> Options {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options.set_keep_log_file_num(INFO_LOG_FILES);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    options.set_max_background_jobs(BACKGROUND_JOBS);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    // These statistics are not used.
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    // Otherwise, opening a database reads all files.
    options.set_skip_stats_update_on_db_open(true);
    options
}

/// Creates an empty database where there is none. The names of its files may not be durable yet.
///
/// # Errors
///
/// A fault.
pub fn create(directory: &Path, mut options: Options) -> Result<DB, Fault> {
    options.create_if_missing(true);
    options.set_error_if_exists(true);
    DB::open(&options, directory).map_err(|error| fault("creating", directory, &error))
}

/// Opens an existing database.
///
/// # Errors
///
/// [`Fault::Locked`] if it is in use, [`Fault::Corrupt`] if it does not exist or cannot be read,
/// [`Fault::Full`], [`Fault::Io`].
pub fn open(directory: &Path, options: &Options) -> Result<DB, Fault> {
    DB::open(options, directory).map_err(|error| match fault("opening", directory, &error) {
        // RocksDB also reports this for files that it cannot interpret.
        Fault::Io { error, .. } if error.contains("does not exist") => {
            Fault::corrupt(directory, error)
        }
        other => other,
    })
}
