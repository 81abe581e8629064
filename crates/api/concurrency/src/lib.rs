//! `v3lockpb.Lock` and `v3electionpb.Election`: locks and elections, for clients that do not
//! implement etcd's algorithms themselves.
//!
//! ```text
//!   Lock, Election ──► the algorithms of the crate `locks` ──► Kv, Watch, Lease
//! ```
//!
//! # Invariants
//!
//! - Each request is made with the credentials of the caller, so its permissions decide.
//!
//! # What it does not know
//!
//! Sockets, and where the keys are.
//!
//! # Where to start
//!
//! [`with_locks_and_elections`].

mod calls;

pub use self::calls::with_locks_and_elections;
