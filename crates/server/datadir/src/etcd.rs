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
//! cluster the other members keep running, so no entry may change: [`adopt_beside`] and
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
mod beside;
mod database;
mod entries;
mod exchange;
mod handover;
mod import;
mod inspect;
mod into_journal;
mod layout;
mod leave;
mod parallel;
mod restore;
mod salvage;
mod save;
pub(crate) mod separate;
mod snap;
mod upkeep;
mod v2;

use std::path::Path;

pub use lifecycle::peer_versions::Others;

pub use self::adopt::{Adoption, adopt, adopt_beside};
pub(crate) use self::database::Database;
pub use self::exchange::{former_files, remove_former_files};
pub(crate) use self::import::{Import, hold};
pub(crate) use self::inspect::check_digest;
pub use self::inspect::{HashKv, Status, cluster_version, hash_kv, status};
pub use self::into_journal::{JournalRestore, Restored};
pub(crate) use self::layout::wal_folder;
use self::layout::{DB, WAL, snap_folder};
pub use self::restore::{Restore, founders};
pub use self::salvage::Salvaged;
pub use self::save::{Save, Saved};
pub use self::upkeep::{Migrated, Migration, defragment};
use crate::Error;
use crate::directory::Owner;

/// Whether the directory is etcd's, and was not converted for etcdd.
pub(crate) fn is_used_by_etcd(root: &Path) -> Result<bool, Error> {
    Ok(Owner::of(root)? == Owner::Etcd && separate::find(root)?.is_none())
}

#[cfg(test)]
mod tests;
