//! Microbenchmarks for etcdd's pluggable components.
//!
//! `cargo bench --package etcdd-parts-bench` measures every component that is compiled in, through
//! its trait:
//!
//! - Storage engines write, read and scan records like a member's.
//! - Raft logs append and sync entries.
//! - Transports send frames and snapshots.
//! - Consensus implementations commit proposals, with one member and with three.
//!
//! `benches/README.md` has the commands.
//!
//! # Where to start
//!
//! `benches/parts/benches/` has one file per trait, and `space.rs`, which measures disk usage. This
//! library contains the [record generator](Records) that they share.

mod records;

pub use records::{KEYS, PAGE, Put, Records, key};
