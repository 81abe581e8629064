//! Tests of the whole crate, with a store in memory.

mod model;
mod scripts;
mod world;
