//! Fuzzes the parsers of etcdd.
//!
//! Each [`Target`] generates its own seeds, and checks one input at a time. A check panics if the
//! parser panics, allocates too much memory, or fails to round-trip a value. Checks compute
//! checksums and signatures themselves, so that mutated inputs reach the code behind the
//! validation.
//!
//! This crate's tests run the targets with [`mutate`] and fixed seeds. `cargo xtask fuzz` runs them
//! with libFuzzer. Other crates expose their private parsers through their `fuzzing` feature.
//!
//! # Where to start
//!
//! Start with [`TARGETS`].

pub mod certificates;
mod commands;
mod configuration;
mod connections;
mod engine;
mod entries;
mod files;
mod input;
mod memory;
mod peers;
mod protobuf;
mod requests;
mod snapshot_headers;
mod targets;

pub use self::input::{join, mutate};
pub use self::targets::{TARGETS, Target};
