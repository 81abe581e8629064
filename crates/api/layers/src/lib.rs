//! Layers around any implementation of etcd's client API.
//!
//! ```text
//!   clients ─► merge_keep_alives ─► merge_watches ─► cache ─► leasing ─► namespace ─► upstream
//! ```
//!
//! Each function takes [`ServiceCodegen`](services::ServiceCodegen), called the upstream, and returns services
//! that call it. Any order is correct. The one above costs least, because [`namespace()`] decodes
//! each record that passes it. Only the prefix of [`leasing()`] depends on the order: it is inside
//! the namespaces that follow it.
//!
//! # Invariants
//!
//! - The upstream decides every permission. A layer asks it with the caller's own credentials
//!   before it returns data that it has received for another caller. [`leasing()`] answers only
//!   callers without credentials, and asks for all of them once a second.
//! - A client that does not read delays no other client, and takes a limited amount of memory.
//!
//! # What it does not know
//!
//! Sockets, users and roles, and whether the upstream is etcdd or etcd.
//!
//! # Where to start
//!
//! `upstream.rs` has the permission check. `watches.rs` explains how watchers are merged, and
//! `leasing.rs` how keys are owned.

mod cache;
mod counters;
mod keep_alives;
mod keys;
mod leasing;
mod namespace;
#[cfg(test)]
mod scripted;
mod upstream;
mod watches;

pub use self::cache::{cache, cache_counted};
pub use self::counters::Counters;
pub use self::keep_alives::merge_keep_alives;
pub use self::leasing::{KeyOwner, leasing};
pub use self::namespace::namespace;
pub use self::watches::{merge_watches, merge_watches_counted};
