//! The leases of the cluster, and when they expire.
//!
//! ```text
//!   grant, revoke, checkpoint (applied commands) ─┐            ┌─► Expire      propose revokes
//!   promote, demote (leadership) ─────────────────┼─► Lessor ──┤
//!   renew (keep-alives, leader only) ─────────────┘            └─► Checkpoint  propose checkpoints
//! ```
//!
//! Every member stores every lease, but only the leader's deadlines count. The input is applied
//! commands, changes of leadership and the time. The output is leases to revoke and to checkpoint.
//! The leader proposes these like other commands, so that all members revoke a lease at the same
//! log index.
//!
//! # The path of a keep-alive
//!
//! 1. `api` takes up to 128 requests of a stream at once. On a follower, `host` forwards them to
//!    the leader.
//! 2. In `pipeline`, the request overtakes key writes that wait for the state machine.
//! 3. The leader moves the deadline in memory, and writes nothing. If the lease has a checkpoint,
//!    or one is on its way, the response waits until its removal is applied (`under_way.rs`).
//! 4. Only the leader's deadlines count. It revokes an expired lease, with its keys, through the
//!    log.
//! 5. A new leader restarts all deadlines. After a short term, it checkpoints the leases that get
//!    no keep-alives (`inherited.rs`).
//!
//! # Invariants
//!
//! - A lease does not expire early. It expires only after its time has passed on the leader's own
//!   clock. That time is the whole TTL after a grant or a renewal. After a promotion it is the
//!   checkpointed remaining time, or the whole TTL and two election timeouts without a checkpoint.
//! - The same leader does not renew a lease after its deadline. The only exception is a deadline
//!   that passed while this member could not renew leases ([`Lessor::record_pause`]).
//! - A change of leader never shortens a lease below its last checkpoint.
//! - A renewal is not answered while the lease has a checkpoint, or can still get one that was
//!   emitted before (`under_way.rs`).
//! - A lease without keep-alives ends even if leaders change again and again, as long as they last
//!   for more than a second, or two seconds with many leases (`inherited.rs`).
//!
//! # What it does not know
//!
//! The clock, and which keys are attached to a lease. The engine stores these, because there may be
//! many.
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
