//! A command-line framework that behaves like that of etcd's `etcdctl` and `etcdutl`.
//!
//! ```text
//!   arguments ─► command: find subcommand ─► flags: parse ─► the command's function
//!                    └─► help, complete                          └─► failure: exit code
//! ```
//!
//! A binary passes its command tree and its arguments to [`command::run`], which calls the function
//! of one command. Usage errors have the same wording as in etcd's tools, which use the Go
//! libraries `cobra` and `pflag`.
//!
//! # Invariants
//!
//! - Help and shell completion are generated from the command tree, so they list exactly the
//!   commands that exist.
//!
//! # Scope
//!
//! This crate defines no commands. Each binary supplies its own.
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
