//! The basic types that all other crates share.
//!
//! These are plain values: ordered counters ([`Term`], [`Index`], [`Revision`]), identifiers
//! ([`NodeId`], [`ClusterId`], [`LeaseId`]), a point in time ([`Time`]), and the data that
//! consensus stores ([`Entry`], [`HardState`], [`ConfState`]).
//!
//! # Invariants
//!
//! Each kind of number is a newtype, so that numbers of different kinds cannot be mixed up.
//!
//! # Dependencies
//!
//! This crate depends on no other crate in the workspace. It also hosts [`mod@planted`], the list
//! of deliberate bugs that tests can switch on in other crates.
//!
//! # Where to start
//!
//! [`Entry`], the unit of the log.

#![no_std]

extern crate alloc;

mod entry;
mod number;
pub mod planted;
mod time;

pub use entry::{ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Position};
pub use number::{ClusterId, Index, LeaseId, NodeId, Revision, Term};
pub use time::Time;
