//! A client for etcd's API.
//!
//! ```text
//!   Get, Put, Txn ──► call: choose a member, send, retry if that is safe ─┐
//!   Watcher ◄── session: one stream for all watchers, resumed on failure ─┼─► Pool ─► members
//!   Keeper ◄── a renewal every third of the TTL, from any member ─────────┘
//!     └── Session ──► Lock, Leadership: keys that are deleted when they are dropped
//!   Credentials ──► Tokens: one for all requests, renewed when a member rejects it
//! ```
//!
//! Each member of the pool is an implementation of the contract in `services`: a gRPC connection,
//! or the services that [`Client::over`] gets. [`Client::remote`] makes the whole pool one.
//!
//! The inputs are endpoints and requests. The outputs are etcd's own messages, or an [`Error`] that
//! says whether the request may have been executed.
//!
//! # Invariants
//!
//! - A request that may have changed something is sent again only if the first attempt certainly
//!   did nothing: either the client could not connect, or a member rejected the request before it
//!   processed it.
//! - With several endpoints, reads, watchers and keepers leave a frozen member within a second, and
//!   further calls avoid it until it answers. A write that may have been sent waits for its answer.
//! - A [`Watcher`] yields every event from its start on, once and in order, even if connections
//!   break. If it cannot, it ends with an error that gives the reason.
//! - A [`Lock`] or a [`Leadership`] that is dropped, and a call that stops waiting for one, deletes
//!   its key.
//! - A [`Keeper`] reports that its lease is lost no later than one TTL after it requested the last
//!   successful renewal.
//! - A request that a member rejects because of its token is sent again with a new one. Concurrent
//!   calls share one authentication.
//! - Passwords and tokens appear in no `Debug` output and in no error.
//! - No call takes longer than the client's timeout. Watches, keepers and snapshots have no
//!   timeout.
//!
//! # What it does not know
//!
//! The server: the client works with every server that implements etcd's API.
//!
//! # Where to start
//!
//! The [`guide`] and [`Client`]; then `rules.rs` and `call.rs` for retrying, `liveness.rs` for
//! frozen members, and `watch/session.rs` for resuming watches.

mod auth;
mod autopilot;
mod call;
mod client;
mod cluster;
mod codec;
mod compat;
mod connection;
mod download;
mod election;
mod error;
pub mod guide;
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
