//! The release number and Git commit that a binary is built from.
//!
//! Cargo recompiles this crate and its dependents after every commit. To keep rebuilds small, only
//! the three binaries depend on it, and they pass [`RELEASE`] to the libraries that display it.

#![no_std]

mod label;

pub use label::RELEASE;
