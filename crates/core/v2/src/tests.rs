//! Tests of the whole crate, with a store in memory.

mod model;
mod scans;
mod scripts;
mod world;
