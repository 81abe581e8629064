//! `etcdctl`: etcd's command line client.
//!
//! ```text
//!   arguments ─► command: finds it ─► flags: reads them ─► commands/*: send requests ─► client
//!   variables ─► global ────────────────────────────────────▲                             │
//!                                    print/*: an Answer, in one of six formats ◄──────────┘
//! ```
//!
//! The program reads arguments, `ETCDCTL_*` variables and standard input. It prints answers to
//! standard output and errors to standard error. Its output and its exit codes are those of
//! `etcdctl` of etcd 3.7. The crates `tools` and `backup` do the work of the larger commands.
//!
//! With `ETCDCTL_API=2`, the module `v2` runs the commands of etcd 3.4's v2 API instead,
//! unless `leftover` finds that the members lack that API.
//!
//! # Invariants
//!
//! - The output of a command depends only on the answer and the format: printers are functions.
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
