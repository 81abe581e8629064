//! Micro-benchmarks of each part.
//!
//! `cargo bench --package etcdd-parts-bench` measures all parts that are compiled in, through their
//! contracts. Engines write, read and scan the records of a member. Logs append and sync entries.
//! Transports send frames and snapshots. Consensus orders proposals, with one member and with
//! three. `benches/README.md` has the commands.
//!
//! # Where to start
//!
//! `benches/parts/benches/` has a file for each contract, and `space.rs`. This crate contains the
//! [records](Records) that they share.

mod records;

pub use records::{KEYS, PAGE, Put, Records, key};
