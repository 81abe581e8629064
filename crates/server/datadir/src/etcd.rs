//! Reads and writes snapshot files, and the data directories of etcd 3.4 to 3.7.
//!
//! ```text
//!   snapshot file ──► SnapshotRestore ──► etcdd directory, for a new cluster
//!   snapshot file ──► JournalRestore ──► new cluster in a journal
//!   etcd directory ──► adopt ──► etcdd directory ──► Conversion::to_etcd ──► etcd directory
//!   etcd or etcdd directory ──► SnapshotSave ──► snapshot file
//! ```
//!
//! etcd keeps its Raft log in `member/wal`, its database in `member/snap/db`, and the cluster
//! membership in `member/snap/*.snap`. A snapshot file is such a database, followed by its SHA-256.
//!
//! If the whole cluster is stopped, a conversion translates the log entries. In a mixed cluster,
//! where etcd and etcdd run together, the other members keep running, so the entries must stay
//! unchanged. [`adopt()`] and [`Conversion::to_etcd_in_place`](crate::Conversion::to_etcd_in_place)
//! convert one member of such a cluster.
//!
//! # Design notes
//!
//! A running member makes two passes over its state to produce a snapshot file, because the file's
//! header contains its size and root page, which the first pass computes. The file is streamed
//! rather than stored, so a backup also works on a full disk.
//!
//! A restore writes key versions directly to the new engine, and sorts the other tables in a
//! temporary engine. So large values are written only once, and memory use does not grow with the
//! file size.
//!
//! A directory is converted in place, because external tools that copy, remove or restore a member
//! expect its data at `--data-dir`. For a cluster older than etcd 3.6, the membership is read from
//! the `.snap` file and the log, because its database can list members that do not exist.
//!
//! A conversion from etcd archives etcd's original files. Converting back to etcd deletes that
//! archive, because an etcd started on it would lack the votes that the member has cast since.

mod adopt;
mod database;
mod entries;
mod from_etcd_swap;
mod history;
mod import;
mod inspect;
mod into_journal;
mod layout;
mod maintenance;
mod mixed_import;
mod parallel;
mod restore;
mod salvage;
mod save;
pub(crate) mod separate_dir;
mod snap;
mod to_etcd;
mod to_etcd_swap;
mod v2;

use std::path::Path;

pub use lifecycle::peer_versions::ConversionPeers;

pub use self::adopt::{AdoptionSettings, adopt};
pub(crate) use self::database::BoltDatabase;
pub use self::from_etcd_swap::{archived_etcd_dirs, remove_archived_etcd_dirs};
pub use self::history::{history_file, save_history};
pub(crate) use self::import::{EtcdImport, lock_etcd_files};
pub(crate) use self::inspect::check_digest;
pub use self::inspect::{FileHashKv, SnapshotStatus, cluster_version, hash_kv, status};
pub use self::into_journal::{JournalRestore, RestoredCluster};
pub(crate) use self::layout::default_wal_dir;
use self::layout::{DB, WAL, snap_dir};
pub use self::maintenance::{MigrationOutcome, StorageMigration, defragment};
pub use self::restore::{RestoredMember, SnapshotRestore, bootstrap_members};
pub use self::salvage::SalvageReport;
pub use self::save::{SavedSnapshot, SnapshotSave};
use crate::Error;
use crate::directory::DirOwner;

/// Returns whether the directory belongs to etcd, and has not been converted to etcdd.
pub(crate) fn is_used_by_etcd(root: &Path) -> Result<bool, Error> {
    Ok(DirOwner::of(root)? == DirOwner::Etcd && separate_dir::find(root)?.is_none())
}

#[cfg(test)]
mod tests;
