//! The store of etcd's v2 API, with the behaviour of etcd 3.4.
//!
//! ```text
//!   Request ──► apply ──► one table of the engine ──► Store::get, Watch::poll
//!                 └──► Event or Rejection                  (any thread)
//! ```
//!
//! The store is a tree of directories and files. It has one index, which each change raises by one,
//! and it keeps the last 1,000 changes for watches. Clients' keys and the users and roles of the v2
//! API are two separate subtrees.
//!
//! # Invariants
//!
//! - The table is empty until the first write.
//! - The effect of a request depends only on the requests before it. Times are part of requests.
//! - A rejected request changes nothing but a counter.
//! - A call of [`apply`] takes bounded memory. If work remains, it returns a request for the rest,
//!   and no reader may see the table before that is applied.
//!
//! # What it does not know
//!
//! HTTP, JSON, the clock, the keys of the v3 API, and what the records of users and roles mean.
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
pub use watch::Watch;
pub use write::{Written, apply, forget_history, load};
