//! Tests of the whole crate, with a store in memory.

mod fixture;
mod model;
mod scans;
mod scripts;
