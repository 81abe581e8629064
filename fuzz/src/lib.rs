//! Fuzzes the parsers of etcdd.
//!
//! Each [`Target`] generates its own seeds, and checks one input at a time. A check panics if the
//! parser panics, allocates too much, or reads back something else than it has written. Checks
//! compute checksums and signatures themselves, so that mutations reach the code behind them.
//!
//! The tests of this crate run the targets with [`mutate`] and fixed seeds. `cargo xtask fuzz` runs
//! them with libFuzzer. A crate opens its private parsers with its feature `fuzzing`.
//!
//! # Where to start
//!
//! [`TARGETS`].

pub mod certificates;
mod configuration;
mod entries;
mod files;
mod input;
mod memory;
mod peers;
mod protobuf;
mod requests;
mod targets;

pub use self::input::{join, mutate};
pub use self::targets::{TARGETS, Target};
