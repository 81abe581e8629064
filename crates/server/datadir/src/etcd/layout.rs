//! The names of the files and folders in a data directory of etcd.

use std::path::{Path, PathBuf};

/// The name of the raft log part that has etcd's format.
pub(super) const WAL: &str = "wal";

/// The name of the database in its folder.
pub(super) const DB: &str = "db";

/// The folder of the database and the `.snap` files.
pub(super) fn snap_dir(root: &Path) -> PathBuf {
    root.join("member/snap")
}

/// The folder of the raft log, without `--wal-dir`.
pub(crate) fn default_wal_dir(root: &Path) -> PathBuf {
    root.join("member/wal")
}
