//! Backups of a cluster: a full snapshot, and then only the changes.
//!
//! ```text
//!   member ── snapshot or watch ─► save ─► Store ─► restore ─► snapshot file
//!                                            ▲         └─► verify ─► temporary member
//!                                          prune
//! ```
//!
//! A [`BackupStore`] is a directory or a prefix in a bucket. It holds numbered backups. Each consists of
//! a [`Manifest`] and a bbolt file: either a snapshot, or the leases and the new records of etcd's
//! bucket `key`. A chain is a full backup with the incremental ones that follow it.
//!
//! The functions of this crate access files with blocking calls. If their future is dropped, they
//! remove their temporary files and end their child processes.
//!
//! # Invariants
//!
//! - A manifest is written after its data, and deleted before it. Neither is ever replaced.
//! - A chain contains every revision after its snapshot, and has the same users, roles, limits and
//!   data of the v2 API throughout. If a backup cannot extend the chain in this way, it begins a
//!   new one.
//! - Data is compared with the SHA-256 in its manifest before it is used.
//! - With recipients, the store never gets a key, a value or a user in plain text, not even in a
//!   temporary file. Saving and retention need no private key.
//! - A backup that does not follow its cluster's own one gets a hold. Retention deletes nothing
//!   before the last hold, until an operator releases it.
//!
//! # What it does not know
//!
//! The server: it uses the client API and etcd's file format.
//!
//! # Where to start
//!
//! `manifest.rs`, then `save.rs` and `restore.rs`. Most tests are in
//! `integration/tests/blackbox/backup.rs`, because they need members.

mod bucket;
mod catalog;
mod commit;
mod database;
mod drain;
mod encryption;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod manifest;
mod names;
mod overview;
mod pending;
mod prune;
mod restore;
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
#[doc(hidden)]
pub use pending::remove_temporary_files;
pub use prune::{PruneOutcome, RetentionPolicy, older_than, prune, release_holds};
pub use restore::{HashCheck, RestoreOptions, RestoreOutcome, restore};
pub use save::{CommitIdentity, SaveOptions, SaveOutcome, ScheduledSave, save};
pub use scrub::scrub;
pub use select::{BackupSelection, RestorePoint, select, times};
pub use store::BackupStore;
pub use time::PastTime;
pub use verify::{VerifyOutcome, verify};
