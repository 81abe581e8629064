//! A member's write pipeline: it orders requests, writes the Raft log, and applies committed
//! entries.
//!
//! ```text
//!   events ──► Orderer (owns Node) ──┬─► LogWriter (owns RaftLog) ──┐
//!                  ▲                 └─► Applier (owns StateMachine)┤
//!                  └───────────────── reports ──────────────────────┘
//! ```
//!
//! Each of the three stages is an [`Owner`]: it has exclusive access to its component, and takes
//! its work from a [queue](WorkQueue). Any thread may run an owner, but only one at a time. The
//! owners decide in which order work is done. For anything outside this crate, such as sending a
//! message, they pass an [`Effect`] to the [`Environment`]. The `host` crate implements the
//! environment as `EffectExecutor` (`threads/effects.rs`). The `sim` crate implements it with a
//! seeded simulation, so the simulator runs the code that ships.
//!
//! The other deterministic crates return effects from `poll`. This crate calls its environment
//! instead, because the owners run on different threads. Otherwise `host` and `sim` would each need
//! their own copy of the loop that connects the owners.
//!
//! # Invariants
//!
//! - The node receives `Persisted` only after the log has synced the entries.
//! - The node receives `Applied` only after the state machine has published the entries.
//! - A snapshot is durable in the engine before the log discards the entries that it replaces.
//! - The node receives completion reports in the order in which the work was done, even if
//!   different threads did it.
//! - Only an urgent request overtakes other work for the state machine. It never overtakes a
//!   leadership change, a snapshot installation, or an entry that can change its result.
//!
//! # Out of scope
//!
//! This crate does not know about threads, clocks or sockets, or which state machine, log and
//! consensus implementations the member uses.
//!
//! # Where to start
//!
//! [`run_orderer`], then [`Effect`].

#![no_std]

extern crate alloc;

mod apply;
mod apply_batching;
mod effect;
mod environment;
mod log;
mod order;
mod queue;
mod run;
mod start;

pub use apply::{Applier, StateWork};
pub use effect::{Effect, NodeResponse};
pub use environment::{Environment, Inline};
pub use log::{LogWork, LogWriter};
pub use order::{OrderWork, Orderer};
pub use queue::{NextAction, Owner, OwnerQueue, RejectedWork, WorkQueue};
pub use run::{report_journal, report_written, run_applier, run_log_writer, run_orderer, submit};
pub use start::{
    bootstrap, find_history_conflict, load_retained_entries, reconcile, reset_log_to_copy,
};
