//! The release and the commit from which a program is built.
//!
//! Cargo compiles this crate and its dependents again after each commit. So only the three programs
//! depend on it, and they pass [`RELEASE`] to the libraries that show it.

#![no_std]

mod label;

pub use label::RELEASE;
