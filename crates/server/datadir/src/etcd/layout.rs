//! The names of the files and subdirectories in an etcd data directory.

use std::path::{Path, PathBuf};

/// The name of the Raft log implementation that uses etcd's WAL format.
pub(super) const WAL: &str = "wal";

/// The name of the database file in `member/snap`.
pub(super) const DB: &str = "db";

/// Returns the directory that holds the database and the `.snap` files.
pub(super) fn snap_dir(root: &Path) -> PathBuf {
    root.join("member/snap")
}

/// Returns the directory that holds the Raft log if `--wal-dir` is not set.
pub(crate) fn default_wal_dir(root: &Path) -> PathBuf {
    root.join("member/wal")
}
