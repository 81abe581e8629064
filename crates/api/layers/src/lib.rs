//! Middleware for any implementation of etcd's client API: the layers that make up the gRPC proxy.
//!
//! ```text
//!   clients ─► merge_keep_alives ─► merge_watches ─► cache ─► leasing ─► namespace ─► upstream
//! ```
//!
//! Each function wraps a [`Services`](services::Services) value, called the upstream, and returns
//! services that call it. The layers are correct in any order. The order above is the cheapest,
//! because [`namespace()`] decodes every record that passes through it.
//!
//! The order changes only one thing. [`leasing()`] stores its own keys under a prefix, and a
//! namespace between that layer and the upstream also applies to those keys.
//!
//! # Invariants
//!
//! - The upstream makes every permission decision. Before a layer returns data that it fetched for
//!   another caller, it checks with the upstream, using the current caller's credentials.
//!   [`leasing()`] serves only anonymous callers from memory, and checks anonymous access once a
//!   second.
//! - A client that stops reading delays no other client, and uses a bounded amount of memory.
//!
//! # Out of scope
//!
//! This crate knows nothing about sockets, users or roles, or whether the upstream is etcdd or
//! etcd.
//!
//! # Where to start
//!
//! `upstream.rs` has the permission check. `watches.rs` explains how watchers are merged, and
//! `leasing.rs` explains key ownership.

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
