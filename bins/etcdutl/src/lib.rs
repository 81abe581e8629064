//! `etcdutl`: works on snapshot files and on the data directories of stopped members.
//!
//! ```text
//!   arguments ─► cmdline: finds the command, reads the flags ─► a command ─► datadir
//! ```
//!
//! The binary reads its arguments and data directories. It prints results to standard output, and
//! progress and errors to standard error. Its flags, output formats and exit codes follow etcd
//! 3.7's `etcdutl`. Only `snapshot restore --journal`, which restores into PostgreSQL, reads
//! environment variables and opens a connection.
//!
//! # Invariants
//!
//! - Only `cleanup`, `defrag`, `migrate`, `unfence` and an in-place `convert` change existing data.
//!
//! # Where to start
//!
//! `tree.rs` is the table of all commands.

mod convert;
mod entry;
mod maintenance;
mod snapshot;
mod support;
mod tree;

pub use entry::run;
