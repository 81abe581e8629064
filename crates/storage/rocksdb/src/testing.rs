//! A test helper that simulates a disk that loses synced data.

use std::fs;
use std::path::Path;

/// Truncates RocksDB's write-ahead logs in `directory` to `percent` of their length.
///
/// # Panics
///
/// Panics if the logs are empty, or cannot be written.
pub fn truncate_wal_files(directory: &Path, percent: usize) {
    let mut removed_bytes = 0;
    for entry in fs::read_dir(directory).expect("the directory exists") {
        let path = entry.expect("the directory is readable").path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let bytes = fs::read(&path).expect("the WAL file is readable");
            let kept_bytes = bytes.len() * percent / 100;
            fs::write(&path, &bytes[..kept_bytes]).expect("the WAL file is writable");
            removed_bytes += bytes.len() - kept_bytes;
        }
    }
    assert!(removed_bytes > 0 || percent == 100, "the WAL files are empty");
}
