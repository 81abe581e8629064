//! `etcdctl`: etcd's command line client.
//!
//! ```text
//!   arguments ─► command (lookup) ─► flags (parsing) ─► commands/* (requests) ─► client
//!   environment ─► global ───────────────────────────────────▲                     │
//!                                 print/* (a Printable, in six formats) ◄──────────┘
//! ```
//!
//! The binary reads its arguments, the `ETCDCTL_*` environment variables and standard input. It
//! prints responses to standard output and errors to standard error. Its output and exit codes
//! match those of etcd 3.7's `etcdctl`. The `tools` and `backup` crates implement the larger
//! commands.
//!
//! With `ETCDCTL_API=2`, the `v2` module runs the commands of etcd 3.4's v2 API instead, unless the
//! members turn out not to serve that API (see `v2_fallback`).
//!
//! # Invariants
//!
//! - Printers are pure functions: a command's output depends only on the response and the format.
//! - Every command and every flag of etcd's `etcdctl` exists, with the same default.
//!
//! # Where to start
//!
//! `tree.rs`, the table of all commands; then any file of `commands`.

mod bar;
mod call;
mod child;
mod commands;
mod entry;
mod features;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod global;
mod offline;
mod password;
mod print;
mod profile;
mod progress;
mod prompt;
mod signals;
mod tree;
mod v2;
mod v2_fallback;

use cmdline::{command, failure, flags, help};

pub use entry::run;
