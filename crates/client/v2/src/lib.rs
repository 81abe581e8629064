//! A client for etcd's v2 API, as etcd 3.4 serves it with `--enable-v2`.
//!
//! ```text
//!   Keys, Watcher ─┐
//!   Members ───────┼─► a request ─► Client: one endpoint after another ─► HTTP/1.1
//!   Auth ──────────┘
//! ```
//!
//! Each request uses its own connection. All calls need a Tokio runtime.
//!
//! # Invariants
//!
//! - A write is sent at most once: it fails over to the next endpoint only if no connection could
//!   be opened. A read fails over after any connection or server error.
//! - A key or name is escaped, so it cannot redirect a request to a different API endpoint.
//! - Redirects are not followed, so a password is sent only to the client's own endpoints.
//!
//! # Where to start
//!
//! [`Client::new`], then [`Keys`].

mod auth;
mod client;
mod error;
mod keys;
mod members;
mod message;

pub use self::auth::{Access, Auth, Role, User};
pub use self::client::{Client, Options};
pub use self::error::{Attempt, Error, KeyError};
pub use self::keys::{
    Condition, DeleteOptions, GetOptions, Keys, Node, Response, SetOptions, WatchOptions, Watcher,
};
pub use self::members::{Member, Members};
pub use self::message::canonical_path;
