//! Command lines that behave like those of etcd's `etcdctl` and `etcdutl`.
//!
//! ```text
//!   arguments ─► command: finds it ─► flags: reads them ─► the command's function
//!                    └─► help, complete                        └─► failure: an exit code
//! ```
//!
//! A program passes its table of commands and its arguments to [`command::run`], which calls the
//! function of one command. Mistakes in the arguments are reported with the same words as in etcd's
//! programs, which use the Go libraries `cobra` and `pflag`.
//!
//! # Invariants
//!
//! - Help and completion are made from the table, so they show exactly the commands that exist.
//!
//! # What it does not know
//!
//! Which commands a program has, and what they do.
//!
//! # Where to start
//!
//! [`command::run`], then `flags.rs`.

pub mod command;
pub mod complete;
pub mod failure;
pub mod flags;
pub mod help;
pub mod table;
