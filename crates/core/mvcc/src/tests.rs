//! Tests of the whole crate, with the in-memory engine.

mod blocks;
mod counting_view;
mod crash;
mod encoding;
mod fixture;
mod hashes;
mod heads;
mod memory;
mod model;
mod overlay;
mod property;
mod semantics;
mod usage;
mod world;
