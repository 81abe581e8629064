//! etcd's algorithms for distributed locks and leader elections, shared by the client and the
//! server.
//!
//! ```text
//!   lock, try_lock, unlock ─────────────┐
//!   campaign, proclaim, resign, leader ─┼─► transactions, reads, watches ─► Keyspace
//!   LeaderObserver ◄── leaders, values ─┘
//! ```
//!
//! A session, identified by its lease, creates a key under the name of the lock or election, and
//! attaches the key to that lease. The session with the oldest key holds the lock, or is the
//! leader. Every other session waits until the key before its own is deleted, so sessions are
//! served in arrival order.
//!
//! The functions take a name, a lease and a [`Keyspace`]. They return the [`Ownership`] of a lock
//! or election, or the response of the corresponding etcd RPC.
//!
//! # Invariants
//!
//! - Key names, comparisons and the order of sessions are the same as in etcd. Sessions of this
//!   crate and of etcd's own clients and servers therefore compete for the same locks.
//! - If a caller stops waiting, its key is deleted. If the caller drops the future, the deletion
//!   runs in the background.
//! - Deleting a key wakes one waiting session, not all of them.
//! - Calls with the same name and lease share one key. If one of them stops waiting, all lose their
//!   place in the queue, as in etcd.
//!
//! A lease can expire while its session is still working. To prevent writes after that, a session
//! adds [`Ownership::compare`] to its transactions.
//!
//! # Scope
//!
//! Callers grant the leases and keep them alive. The crate needs no particular async runtime, and
//! no clock.
//!
//! # Where to start
//!
//! [`lock`] and [`campaign`]; then `claim.rs`, which creates a session's key and waits for the
//! older ones, and `pending.rs`, which finishes requests whose futures were dropped.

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
