//! The HTTP front end for etcd's v2 API. Its responses match those of etcd 3.4.
//!
//! ```text
//!   /v2/keys                 ──► keys     ─┐
//!   /v2/auth                 ──► accounts ─┼─► services::v2::Session
//!   /v2/stats                ──► stats    ─┤
//!   /v2/members, /v2/machines ─► members  ─┴─► Services::cluster
//! ```
//!
//! # The path of a request
//!
//! 1. This crate parses the path and the form. The `api` crate authorizes the request against the
//!    users of both the v2 and the v3 API.
//! 2. A write is replicated like a v3 put, and the `v2store` crate applies it. A watch is a cursor
//!    into the replicated event history.
//! 3. On the leader, the `host` crate proposes the removal of expired keys.
//!
//! # Invariants
//!
//! - This crate makes no permission decisions. It passes each request's credentials to the store.
//! - A request is read completely before it is authenticated, so a slow client cannot keep
//!   permissions that have since been revoked. A malformed, oversized or truncated request changes
//!   nothing.
//! - Passwords are stored only as hashes, and no response contains a hash.
//!
//! # Out of scope
//!
//! This crate knows nothing about sockets, Raft, or how the store represents its nodes.
//!
//! # Where to start
//!
//! [`V2`], then `keys.rs`.

mod accounts;
mod call;
mod events;
mod form;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod keys;
mod members;
mod response;
mod routes;
mod stats;

pub use self::routes::V2;
