//! The front end for etcd's v2 API, with the answers of etcd 3.4.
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
//! 1. This crate parses the path and the form. `api` checks the request against the users of both
//!    APIs.
//! 2. A write takes the path of a v3 put, and `v2store` applies it. A watch is a position in the
//!    replicated history.
//! 3. On the leader, `host` proposes the removal of expired keys.
//!
//! # Invariants
//!
//! - This crate decides no permission. It passes the credentials of each request to the store.
//! - A request is read completely before its caller logs in, so a slow client cannot keep rights
//!   that it has lost. A request that is malformed, too long or cut off changes nothing.
//! - Passwords are stored only as hashes, and no answer contains a hash.
//!
//! # What it does not know
//!
//! Sockets, raft, and how the store keeps its nodes.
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
