//! What the larger commands of `etcdctl` do, for use in any program.
//!
//! ```text
//!   inspect: du, tree, top, diff, export, import ─┐            ┌─► a cluster
//!   checks:  loads of puts, and their verdict ────┼─► Client ──┼─► a member in this process
//!   migrate: a move from etcd, and back ──────────┤            │
//!   doctor:  the health of a cluster ─────────────┤            │
//!   mirror:  copies keys and their changes ───────┘            └─► a snapshot or a directory
//! ```
//!
//! Each module has a Cargo feature of its name, and none is on by default. The inputs are a
//! [`client::Client`] and options; `probe` takes an endpoint instead, and reads its pages. The
//! outputs are values and typed errors. Backups are in the crate `backup`.
//!
//! # Invariants
//!
//! - All pages of a read come from one revision.
//! - An import checks its whole input before its first write.
//! - A rollback writes only keys that are still as its plan found them.
//! - A check writes only below a prefix that had no keys.
//!
//! # What it does not know
//!
//! Flags, terminals, signals and exit codes, and which implementation of etcd's API answers.
//!
//! # Where to start
//!
//! `inspect/cursor.rs`, then `inspect/diff.rs`. Most tests run `etcdctl`, because they need
//! members: see `integration/tests/etcdctl` and `integration/tests/blackbox`.

#[cfg(feature = "checks")]
pub mod checks;
#[cfg(feature = "doctor")]
pub mod doctor;
#[cfg(any(feature = "checks", feature = "doctor", feature = "migrate", feature = "probe"))]
mod http_client;
#[cfg(feature = "inspect")]
pub mod inspect;
#[cfg(any(feature = "doctor", feature = "migrate"))]
mod member_queries;
#[cfg(feature = "migrate")]
pub mod migrate;
#[cfg(feature = "mirror")]
pub mod mirror;
#[cfg(feature = "probe")]
pub mod probe;
mod query_error;
#[cfg(any(feature = "inspect", feature = "migrate"))]
mod shell;

#[cfg(feature = "inspect")]
pub use shell::command_line;

pub use query_error::QueryError;
