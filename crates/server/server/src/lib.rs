//! Runs a member of an etcdd cluster, as a program of its own or inside another program.
//!
//! This crate is the crate `member` with all front ends. Its features choose the parts. A program
//! that leaves out front ends depends on `member` instead.
//!
//! # Where to start
//!
//! The [`guide`], then [`Config`] and [`Member`].

pub mod guide;

pub use member::*;
pub use profile::ProfiledAllocator;
