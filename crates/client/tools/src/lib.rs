//! The logic behind the larger `etcdctl` commands, as a library for any application.
//!
//! ```text
//!   inspect: du, tree, top, diff, export, import ─┐            ┌─► a cluster
//!   checks:  load tests and their results ────────┼─► Client ──┼─► a member in this process
//!   migrate: migration from etcd, and back ───────┤            │
//!   doctor:  cluster health checks ───────────────┤            │
//!   mirror:  copies keys and their changes ───────┘            └─► a snapshot or a directory
//! ```
//!
//! Each module is behind a Cargo feature of the same name, and none is enabled by default. The
//! modules take a [`client::Client`] and options, and return values and typed errors. The exception
//! is `probe`, which takes a member's address and queries its HTTP endpoints. Backups are in the
//! `backup` crate.
//!
//! # Invariants
//!
//! - All pages of a paginated read come from the same revision.
//! - An import validates its whole input before its first write.
//! - A rollback, which resets keys to an earlier state, writes only keys that have not changed
//!   since it was planned.
//! - A load test writes only under a prefix that had no keys.
//!
//! # Out of scope
//!
//! This crate does not deal with flags, terminals, signals or exit codes. It does not depend on
//! which implementation of etcd's API is behind the client.
//!
//! # Where to start
//!
//! Read `inspect/cursor.rs`, then `inspect/diff.rs`. Most tests need running members, so they go
//! through `etcdctl`: see `integration/tests/etcdctl` and `integration/tests/blackbox`.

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
#[cfg(any(feature = "checks", feature = "doctor", feature = "migrate", feature = "probe"))]
mod query_error;
#[cfg(any(feature = "inspect", feature = "migrate"))]
mod shell;

#[cfg(any(feature = "checks", feature = "doctor", feature = "migrate", feature = "probe"))]
pub use query_error::QueryError;
#[cfg(feature = "inspect")]
pub use shell::command_line;
