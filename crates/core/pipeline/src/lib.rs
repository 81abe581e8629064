//! How a member works: it orders requests, writes the log, and applies committed entries.
//!
//! ```text
//!   events ──► Orderer (owns Node) ──┬─► LogWriter (owns RaftLog) ──┐
//!                  ▲                 └─► Applier (owns StateMachine)┤
//!                  └───────────────── reports ──────────────────────┘
//! ```
//!
//! Each of the three machines has one owner and a [queue](WorkQueue) of work. The owners decide in
//! which order the work is done. They request everything outside the crate from the
//! [`Environment`], as an [`Effect`]. `host` implements the environment with threads, clocks and
//! sockets, and `sim` with a seeded simulation, so the simulator runs the code that ships.
//!
//! The other deterministic crates return effects from `poll`. This crate calls its environment
//! instead, because the owners run on different threads. Otherwise `host` and `sim` would
//! each need their own copy of the loop that connects the owners.
//!
//! # Invariants
//!
//! - The node receives `Persisted` only after the log has synced the entries.
//! - The node receives `Applied` only after the state machine has published the entries.
//! - The engine holds a snapshot durably before the log discards the entries that the snapshot
//!   replaces.
//! - The node receives reports in the order in which the work was done, even if different threads
//!   did it.
//! - Only an urgent request overtakes other work for the state machine. It never overtakes a change
//!   of leadership, the installation of a snapshot, or an entry that can change its answer.
//!
//! # What it does not know
//!
//! Threads, clocks, sockets, and which state machine, log and consensus the member uses.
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
pub use start::{bootstrap, find_history_conflict, reconcile, reset_log_to_copy};
