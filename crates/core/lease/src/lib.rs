//! The cluster's leases: grants, keep-alives, checkpoints and expiry.
//!
//! ```text
//!   grant, revoke, checkpoint (applied commands) ─┐            ┌─► Expire      propose revokes
//!   promote, demote (leadership) ─────────────────┼─► Lessor ──┤
//!   renew (keep-alives, leader only) ─────────────┘            └─► Checkpoint  propose checkpoints
//! ```
//!
//! Every member stores every lease, but only the leader tracks expiry. The inputs are applied
//! commands, leader changes and the time. The outputs are the leases to revoke and to checkpoint.
//! The leader proposes these like any other command, so that all members revoke a lease at the same
//! log index.
//!
//! Checkpoints keep a new leader from restarting a lease's full TTL.
//!
//! # The path of a keep-alive
//!
//! 1. The `api` crate takes up to 128 requests from a stream at once. On a follower, the `host`
//!    crate forwards them to the leader.
//! 2. In the `pipeline` crate, the request overtakes key writes that are waiting for the state
//!    machine.
//! 3. The leader extends the deadline in memory, and normally writes nothing. But if the lease has
//!    a checkpoint, or one is in flight, the leader proposes to remove it. The response then waits
//!    until that removal is applied (`in_flight.rs`).
//! 4. When a lease expires, the leader revokes it and its keys through the log.
//! 5. A new leader restarts all deadlines. If the previous term was short, it checkpoints the
//!    leases that get no keep-alives (`inherited.rs`).
//!
//! # Invariants
//!
//! - A lease never expires early, by the leader's own clock. After a grant or a renewal, it lasts
//!   the full TTL. After a leader change, it lasts the checkpointed remaining time or, without a
//!   checkpoint, the full TTL plus two election timeouts.
//! - A leader never renews a lease after its deadline, unless the deadline passed while the member
//!   was unable to process renewals ([`Lessor::record_pause`]).
//! - A leader change never shortens a lease below its last checkpoint.
//! - A renewal is not acknowledged while the lease has a checkpoint, or while one is in flight
//!   (`in_flight.rs`).
//! - A lease without keep-alives expires even under repeated leader changes, as long as each leader
//!   lasts more than one second, or two seconds with many leases (`inherited.rs`).
//!
//! # Out of scope
//!
//! This crate has no clock, and does not track which keys are attached to a lease. The storage
//! engine stores those, because there may be many.
//!
//! # Where to start
//!
//! [`Lessor`].

#![no_std]

extern crate alloc;

mod in_flight;
mod inherited;
mod lessor;
mod record;
mod schedule;

#[cfg(test)]
mod tests;

pub use lessor::{Config, Effect, Lessor, RemainingTtl, RenewalOutcome};
pub use record::{LeaseRecord, LeaseRefusal, TTL_MAX_S};
