//! Full and incremental backups of a cluster: saving, restoring, verifying and pruning them.
//!
//! ```text
//!   member ── snapshot or watch ─► save ─► BackupStore ─► restore ─► snapshot file
//!                                               ▲            └─► verify ─► temporary member
//!                                             prune
//! ```
//!
//! A [`BackupStore`], or *target*, is a directory or a prefix in an object storage bucket. Its
//! backups form a [tree](recovery::tree), which a [`Catalog`] lists. Each backup consists of a
//! [`Manifest`] and a bbolt file: either a snapshot, or the leases and the new records of etcd's
//! `key` bucket. A *chain* is a full backup with the incremental ones that follow it.
//!
//! The functions of this crate do blocking file I/O. If their future is dropped, they remove their
//! temporary files and kill their child processes.
//!
//! # Invariants
//!
//! - A manifest is written after its data, and deleted before it. Neither is ever overwritten.
//! - A chain contains every revision after its snapshot, and has the same v2 data throughout. A
//!   backup that cannot extend the chain in this way starts a new one.
//! - Data is checked against the SHA-256 in its manifest before it is used.
//! - If encryption recipients (public keys) are set, no key, value or user reaches the store in
//!   plain text, not even in a temporary file. Saving and pruning need no private key.
//!
//! # Scope
//!
//! This crate does not depend on the server. It uses only the client API and etcd's file format.
//!
//! # Where to start
//!
//! Read `names.rs` and `manifest.rs`, then `save.rs` and `restore.rs`. Most tests are in
//! `integration/tests/blackbox/backup.rs`, because they need running members.

mod bucket;
mod catalog;
mod database;
mod download;
mod drain;
mod encryption;
mod error;
mod flat;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod manifest;
mod names;
mod pending;
mod plan;
mod point;
mod prune;
mod restore;
mod save;
mod scrub;
mod select;
mod settings;
mod snapshot_file;
mod source;
mod spool;
mod store;
mod time;
mod time_lookup;
mod tips;
mod verify;

pub use bucket::BucketOptions;
pub use catalog::Catalog;
pub use drain::can_drain;
pub use encryption::{Identities, Recipients};
pub use error::Error;
pub use manifest::{BackupKind, Manifest};
pub use names::BackupName;
pub use pending::{PendingFile, remove_temporary_files};
pub use point::RestorePoint;
pub use prune::{RetentionPolicy, ShortenedBackups, prune};
pub use restore::{HashCheck, RestoreOptions, RestoreOutcome, restore};
pub use save::{SaveOptions, SaveOutcome, ScheduledSave, save};
pub use select::BackupSelection;
pub use spool::ChangeSpool;
pub use store::BackupStore;
pub use time::PastTime;
pub use tips::{BackupWriter, SuccessorLine, encryption_flags, problem};
pub use verify::{VerifyOutcome, verify};
