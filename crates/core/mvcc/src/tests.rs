//! Tests of the whole crate, with the in-memory engine.

mod crash;
mod encoding;
mod fixture;
mod heads;
mod model;
mod overlay;
mod property;
mod semantics;
mod world;
