//! Full and incremental backups of a cluster: saving, restoring, verifying and pruning them.
//!
//! ```text
//!   member ── snapshot or watch ─► save ─► BackupStore ─► restore ─► snapshot file
//!                                               ▲            └─► verify ─► temporary member
//!                                             prune
//! ```
//!
//! A [`BackupStore`], or *target*, is a directory or a prefix in an object storage bucket. It holds
//! numbered backups. Each consists of a [`Manifest`] and a bbolt file: either a snapshot, or the
//! leases and the new records of etcd's `key` bucket. A *chain* is a full backup with the
//! incremental ones that follow it. A *history* is a sequence of backups in which each continues
//! the previous one. A restore, a forced start or a replaced cluster begins a new history.
//!
//! The functions of this crate do blocking file I/O. If their future is dropped, they remove their
//! temporary files and kill their child processes.
//!
//! # Invariants
//!
//! - A manifest is written after its data, and deleted before it. Neither is ever overwritten.
//! - A chain contains every revision after its snapshot, and has the same users, roles, limits and
//!   v2 data throughout. A backup that cannot extend the chain in this way starts a new one.
//! - Data is checked against the SHA-256 in its manifest before it is used.
//! - If encryption recipients (public keys) are set, no key, value or user reaches the store in
//!   plain text, not even in a temporary file. Saving and pruning need no private key.
//! - If the previous backup may come from another cluster, or from before the cluster was restored
//!   or replaced, the new backup gets a marker file called a *hold*. Pruning deletes no backup
//!   before the last hold, until an operator releases the hold.
//!
//! # Scope
//!
//! This crate does not depend on the server. It uses only the client API and etcd's file format.
//!
//! # Where to start
//!
//! Read `manifest.rs`, then `save.rs` and `restore.rs`. Most tests are in
//! `integration/tests/blackbox/backup.rs`, because they need running members.

mod bucket;
mod catalog;
mod commit;
mod database;
mod download;
mod drain;
mod encryption;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod manifest;
mod names;
mod overview;
mod pending;
mod point;
mod prune;
mod restore;
mod revocations;
mod save;
mod scrub;
mod select;
mod snapshot_file;
mod source;
mod store;
mod time;
mod verify;

pub use bucket::BucketOptions;
pub use catalog::{list, newest, newest_complete, newest_readable};
pub use drain::can_drain;
pub use encryption::{Identities, Recipients};
pub use error::Error;
pub use manifest::{BackupKind, Manifest};
pub use overview::{StoreOverview, encryption_flags, overview, problem};
pub use pending::PendingFile;
pub use pending::remove_temporary_files;
pub use point::RestorePoint;
pub use prune::{PruneOutcome, RetentionPolicy, older_than, prune, release_holds};
pub use restore::{HashCheck, RestoreOptions, RestoreOutcome, restore};
pub use save::{SaveOptions, SaveOutcome, ScheduledSave, save};
pub use scrub::scrub;
pub use select::{BackupSelection, select};
pub use store::BackupStore;
pub use time::PastTime;
pub use verify::{VerifyOutcome, verify};
