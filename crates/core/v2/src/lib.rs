//! The store behind etcd's v2 API, with the behavior of etcd 3.4.
//!
//! ```text
//!   Request ──► apply ──► one table of the engine ──► Store::get, WatchCursor::poll
//!                 └──► Event or Rejection                  (any thread)
//! ```
//!
//! The store is a tree of directories and files. It has a single counter, the *index*, which every
//! change increments, and it retains the last 1,000 events for watches. Client keys are in one
//! subtree, and v2 users and roles in another. All of it is stored in one table of the storage
//! engine.
//!
//! # Invariants
//!
//! - The table is empty until the first write.
//! - The effect of a request depends only on the preceding requests. Timestamps come from the
//!   requests, never from a clock.
//! - A rejected request changes only a counter.
//! - Each call to [`apply`] uses bounded memory. If work remains, it returns a continuation
//!   request, which must be applied before any reader sees the table.
//!
//! # Out of scope
//!
//! This crate knows nothing about HTTP, JSON, the clock, v3 keys, or the contents of user and role
//! records.
//!
//! # Where to start
//!
//! `message.rs`, `table.rs`, then `write.rs`.

#![no_std]

extern crate alloc;

mod message;
mod path;
mod read;
mod table;
mod watch;
mod write;

#[cfg(test)]
mod tests;

pub use message::{Action, Code, Counters, Event, Method, Node, Rejection, Request};
pub use path::{DEPTH_MAX, ENABLED, Path, ROLES, USERS};
pub use read::{Listing, Scope, Store};
pub use table::{EVENTS_MAX, NoRecords, Summary, TABLE};
pub use watch::WatchCursor;
pub use write::{WriteOutcome, apply, forget_history, load};
