//! A client of etcd's v2 API, as etcd 3.4 serves it with `--enable-v2`.
//!
//! ```text
//!   Keys, Watcher ─┐
//!   Members ───────┼─► a request ─► Client: one endpoint after another ─► HTTP/1.1
//!   Auth ──────────┘
//! ```
//!
//! Each request has a connection of its own. The calls need a Tokio runtime.
//!
//! # Invariants
//!
//! - A write is sent at most once. It goes to the next endpoint only if no connection could be
//!   opened. A read goes to the next endpoint after every failure of a connection or a member.
//! - A key or a name cannot change which part of the API a request reaches.
//! - Redirects are not followed, so a password only goes to the endpoints of the client.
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
