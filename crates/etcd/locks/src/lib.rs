//! etcd's algorithms for locks and elections.
//!
//! ```text
//!   lock, try_lock, unlock ─────────────┐
//!   campaign, proclaim, resign, leader ─┼─► transactions, reads, watches ─► Keyspace
//!   Observer ◄── leaders and values ────┘
//! ```
//!
//! A session creates a key below the name of the lock or the election and attaches it to its lease.
//! The session with the oldest key holds the lock, or leads. Each other session waits until the key
//! before its own is deleted. So the sessions get their turn in the order in which they came.
//!
//! The inputs are names, leases and a [`Keyspace`]. The outputs are the [`Ownership`] of locks and
//! elections, and the responses of etcd's services.
//!
//! # Invariants
//!
//! - Keys, comparisons and the order of the sessions are etcd's. Sessions of this crate and of
//!   etcd's own clients and servers therefore compete for the same locks.
//! - If a caller stops waiting, its key is deleted. The keyspace runs this in the background if the
//!   caller drops the future.
//! - The deletion of a key wakes one waiting session, and not all.
//! - Calls with the same name and the same lease share one key. If one of them stops waiting, all
//!   lose their place, as in etcd.
//!
//! A lease can expire while its session still works. A session that must not write after that adds
//! [`Ownership::compare`] to its transactions.
//!
//! # What it does not know
//!
//! Leases: callers grant them and keep them alive. It also needs no particular runtime and no
//! clock.
//!
//! # Where to start
//!
//! [`lock`] and [`campaign`]; then `claim.rs`, which creates keys and waits, and `unfinished.rs`,
//! which deletes keys after their callers have gone.

mod changes;
mod claim;
mod election;
mod error;
mod keyspace;
mod mutex;
mod ownership;
mod pending;
mod queue;

pub use self::election::{LeaderObserver, campaign, leader, observe, proclaim, resign};
pub use self::error::Error;
pub use self::keyspace::Keyspace;
pub use self::mutex::{lock, try_lock, unlock};
pub use self::ownership::Ownership;
pub use self::pending::PendingLockRequests;
