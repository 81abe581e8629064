//! Creates and opens RocksDB databases, with the options that the Raft log and the engine share.

use std::path::Path;

use home::Fault;
use rocksdb::{DB, DBRecoveryMode, LogLevel, Options};

use crate::fault::fault;

/// The maximum number of files that RocksDB keeps open. It opens the others on demand.
const OPEN_FILES_MAX: i32 = 512;
/// The maximum size of RocksDB's info log (`LOG`).
const INFO_LOG_BYTES_MAX: usize = 1 << 20;
/// The number of info logs to keep, including the current one.
const INFO_LOG_FILES: usize = 2;
/// The size at which the `MANIFEST` is rewritten.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// The number of threads for flushes and compactions.
const BACKGROUND_JOBS: i32 = 2;
/// RocksDB starts writeback each time it has written this many bytes, so that an fsync has little
/// left to write.
const BYTES_PER_SYNC: u64 = 1 << 20;

/// Returns the options that the Raft log and the engine share.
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

/// Creates an empty database. Its directory entries may not be durable yet.
///
/// # Errors
///
/// Fails if a database already exists, or on a disk error.
pub fn create(directory: &Path, mut options: Options) -> Result<DB, Fault> {
    options.create_if_missing(true);
    options.set_error_if_exists(true);
    DB::open(&options, directory).map_err(|error| fault("creating", directory, &error))
}

/// Opens an existing database.
///
/// # Errors
///
/// Returns [`Fault::Locked`] if the database is in use, [`Fault::Corrupt`] if it is missing or
/// damaged, and [`Fault::Full`] or [`Fault::Io`] on a disk error.
pub fn open(directory: &Path, options: &Options) -> Result<DB, Fault> {
    DB::open(options, directory).map_err(|error| match fault("opening", directory, &error) {
        // RocksDB also reports this for files that it cannot interpret.
        Fault::Io { error, .. } if error.contains("does not exist") => {
            Fault::corrupt(directory, error)
        }
        other => other,
    })
}
