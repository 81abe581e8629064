//! `v3lockpb.Lock` and `v3electionpb.Election`: server-side locks and elections, for clients that
//! do not implement etcd's algorithms themselves.
//!
//! ```text
//!   Lock, Election ──► the algorithms in the `locks` crate ──► Kv, Watch, Lease
//! ```
//!
//! # Invariants
//!
//! - Every underlying request uses the caller's credentials, so the caller's permissions apply.
//!
//! # Out of scope
//!
//! Sockets, and where the keys are stored.
//!
//! # Where to start
//!
//! [`over`].

mod calls;

pub use self::calls::over;
