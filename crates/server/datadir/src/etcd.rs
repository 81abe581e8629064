//! Snapshot files, and the data directories of etcd 3.4 to 3.7.
//!
//! ```text
//!   snapshot file ──► Restore ──► directory of etcdd, for a new cluster
//!   snapshot file ──► JournalRestore ──► a new cluster in a journal
//!   etcd's directory ──► adopt ──► directory of etcdd ──► Conversion::to_etcd ──► etcd's
//!   directory of either ──► Save ──► snapshot file
//! ```
//!
//! A directory of etcd has its raft log in `member/wal`, its database in `member/snap/db`, and its
//! members in the `.snap` files beside that. A snapshot file is such a database, followed by its
//! SHA-256.
//!
//! If the whole cluster stops, each conversion translates the entries of the log. In an open
//! cluster the other members keep running, so no entry may change: [`adopt_rolling`] and
//! [`Conversion::to_etcd_in_place`](crate::Conversion::to_etcd_in_place) convert one member of it.
//!
//! A member reads its state twice for a snapshot file, because the file begins with its size and
//! its root. It streams the file without storing it, so a backup also works on a full disk.
//!
//! A restore writes versions straight into the new engine, and sorts the other tables in a
//! temporary one. So large values are written once, and memory does not grow with the file.
//!
//! Converted data stays in the same directory, because every tool that copies, removes or restores
//! a member knows only that one. Before etcd 3.6, the members come from the `.snap` file and the
//! log, because old databases can list members that do not exist. The way back removes etcd's
//! former files, because an etcd on them would have forgotten its votes.

mod adopt;
mod database;
mod entries;
mod from_etcd_swap;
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

pub use self::adopt::{Adoption, adopt, adopt_rolling};
pub(crate) use self::database::BoltDatabase;
pub use self::from_etcd_swap::{former_files, remove_former_files};
pub(crate) use self::import::{EtcdImport, lock_etcd_files};
pub(crate) use self::inspect::check_digest;
pub use self::inspect::{FileHashKv, SnapshotStatus, cluster_version, hash_kv, status};
pub use self::into_journal::{JournalRestore, RestoredCluster};
pub(crate) use self::layout::default_wal_dir;
use self::layout::{DB, WAL, snap_dir};
pub use self::maintenance::{MigrationOutcome, StorageMigration, defragment};
pub use self::restore::{Restore, bootstrap_members};
pub use self::salvage::SalvageReport;
pub use self::save::{Save, SavedSnapshot};
use crate::Error;
use crate::directory::DirOwner;

/// Whether the directory is etcd's, and was not converted for etcdd.
pub(crate) fn is_used_by_etcd(root: &Path) -> Result<bool, Error> {
    Ok(DirOwner::of(root)? == DirOwner::Etcd && separate_dir::find(root)?.is_none())
}

#[cfg(test)]
mod tests;
