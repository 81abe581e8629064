//! A snapshot file or the directory of a stopped member, as read-only [`services::ServiceCodegen`].
//!
//! ```text
//!   snapshot file ──► checked, loaded ─────┐
//!   data directory ──► copied, log applied ┴─► engine in $TMPDIR ──► ranges, leases, members, …
//! ```
//!
//! Both may be of etcdd or of etcd. Opening takes time and temporary disk space in proportion to
//! the data. The calls need a runtime of Tokio.
//!
//! # Invariants
//!
//! - The source is only read, and only while it is opened.
//! - Each call that would change data fails with `FailedPrecondition`, and names the source.
//! - No permissions are checked, because a caller who can read the source has all of its data.
//! - Only the user of this process can read the copy. It is removed when the services and their
//!   streams are dropped, or by [`remove_copies_and_exit`]. If the process is killed, the next
//!   opening removes it.
//!
//! # Why a copy
//!
//! Opening an engine or a log changes its files, and a snapshot has no index of its keys.
//!
//! # What it does not know
//!
//! The formats of files, which belong to `datadir`, and how `state` answers a range.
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
