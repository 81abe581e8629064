//! The Rust snippets of the manual, as doctests. The names that they show must keep working.
//!
//! `cargo xtask tidy` checks that no page with a snippet is missing here.

#[doc = include_str!("../docs/development/embedding.md")]
#[cfg(doctest)]
mod embedding {}

#[doc = include_str!("../docs/guide/rust-client.md")]
#[cfg(doctest)]
mod rust_client {}

#[doc = include_str!("../docs/development/state-machines.md")]
#[cfg(doctest)]
mod state_machines {}
