//! Tests of the whole crate against an in-memory store.

mod fixture;
mod model;
mod scans;
mod scripts;
