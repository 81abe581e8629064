//! An async Rust client for etcd's v3 API.
//!
//! ```text
//!   Get, Put, Txn ──► call: choose a member, send, retry if that is safe ─┐
//!   Watcher ◄── session: one stream for all watchers, resumed on failure ─┼─► Pool ─► members
//!   Keeper ◄── a lease keep-alive every third of the TTL, at any member ──┘
//!     └── Session ──► Lock, Leadership: guards that delete their key when dropped
//!   Credentials ──► TokenCache: one auth token for all requests, refreshed when rejected
//! ```
//!
//! The client reaches each member through `Services`, the set of traits that describes the client
//! API. A member is either a gRPC connection, or the in-process implementation passed to
//! [`Client::over`]. In the other direction, [`Client::remote`] exposes the whole cluster as one
//! `Services`, for proxies.
//!
//! Calls return etcd's own protobuf messages, or an [`Error`] that says whether the request may
//! have been executed.
//!
//! # Invariants
//!
//! - A write is retried only if the failed attempt certainly had no effect: either the client could
//!   not connect, or a member rejected the request before processing it.
//! - With several endpoints, reads, watches and lease keep-alives fail over from a frozen member
//!   within a second, and later calls avoid that member until it responds again. A write that may
//!   already have been sent waits for its response.
//! - A [`Watcher`] yields every event from its start revision, exactly once and in order, even if
//!   connections break. If it cannot, it ends with an error that gives the reason.
//! - Dropping a [`Lock`] or a [`Leadership`], or canceling a call that waits for one, deletes its
//!   key.
//! - A [`Keeper`], which keeps a lease alive in the background, reports the loss of its lease
//!   within one TTL. That TTL is counted from when the last successful renewal was sent.
//! - If a member rejects a request's auth token, the request is retried with a new token.
//!   Concurrent calls share one authentication.
//! - Passwords and tokens never appear in `Debug` output or in errors.
//! - No call takes longer than the client's timeout. Watches, lease keep-alives and snapshots have
//!   no timeout.
//!
//! # Compatibility
//!
//! The client does not depend on etcdd. It works with any server that implements etcd's API.
//!
//! # Where to start
//!
//! Read `docs/guide/rust-client.md` and [`Client`]. `retry_policy.rs` and `call.rs` have retries,
//! `liveness.rs` for detecting frozen members, and `watch/session.rs` for resuming watches.

mod auth;
mod autopilot;
mod call;
mod client;
mod cluster;
mod codec;
mod connection;
mod download;
mod election;
mod error;
mod history;
mod incoming;
mod inspect;
mod keeper;
mod keys;
mod kv;
mod lease;
mod limits;
mod liveness;
mod lock;
mod maintenance;
mod migrate;
mod pool;
mod preface;
mod remote;
mod retry_policy;
mod session;
mod table;
mod tokens;
mod txn;
mod upgrade;
mod watch;

#[cfg(test)]
mod tests;

pub use tonic::Code;

pub use self::auth::Access;
pub use self::client::{Client, Options};
pub use self::cluster::{Consistency, Role};
pub use self::download::{Download, DownloadError};
pub use self::election::{Leaders, Leadership};
pub use self::error::Error;
pub use self::inspect::Top;
pub use self::keeper::{Keeper, Lost};
pub use self::keys::{Keys, prefix_end};
pub use self::kv::{Compaction, Delete, Get, Order, Put, RangeStream, SortBy};
pub use self::lock::Lock;
pub use self::maintenance::Snapshot;
pub use self::session::Session;
pub use self::tokens::Credentials;
pub use self::txn::{Compare, Operation, Relation, Txn};
pub use self::watch::{Fragments, Watch, Watcher};
pub use proto::Reason;
