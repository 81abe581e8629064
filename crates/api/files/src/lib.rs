//! Serves a snapshot file, or the data directory of a stopped member, as read-only
//! [`services::Services`].
//!
//! ```text
//!   snapshot file ──► checked, loaded ─────┐
//!   data directory ──► copied, log applied ┴─► engine in $TMPDIR ──► ranges, leases, members, …
//! ```
//!
//! The source can come from etcdd or etcd. Opening it takes time and temporary disk space in
//! proportion to its size. The calls require a Tokio runtime.
//!
//! # Invariants
//!
//! - The source is never modified, and is read only during opening.
//! - Every call that would change data fails with `FailedPrecondition`, and the error names the
//!   source.
//! - No permissions are checked, because a caller that can read the source already has all of its
//!   data.
//! - Only the user that runs this process can read the copy. The copy is removed when the services
//!   and their streams are dropped, or by [`remove_copies_and_exit`]. If the process is killed, the
//!   copy is removed the next time a source is opened.
//!
//! # Why a copy
//!
//! Opening a storage engine or a Raft log modifies its files, and a snapshot has no key index.
//!
//! # Out of scope
//!
//! File formats, which belong to `datadir`, and the execution of range requests, which belongs to
//! `state`.
//!
//! # Where to start
//!
//! [`snapshot`] and [`directory`], then `store.rs`.

mod calls;
mod error;
mod kv;
mod open;
mod scratch;
mod store;
mod txn;

pub use datadir::raise_descriptors_max;

pub use self::error::Error;
pub use self::open::{
    check_beside_etcd, directory, directory_with_log, has_hash, snapshot, temporary_snapshot,
};
pub use self::scratch::remove_copies_and_exit;
