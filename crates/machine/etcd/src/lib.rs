//! etcd's implementation of the `StateMachine` trait from the `machine` crate.
//!
//! ```text
//!   entries, snapshots ──► EtcdMachine ──┬─► state: keys, leases, members, users
//!   Request ─────────────►               ├─► watch hub
//!                                        └─► Effect ──► Context ──► readers, clients, upkeep
//! ```
//!
//! This crate sequences the work on etcd's replicated state: applying entries, notifying watchers,
//! compaction steps, and requests from upkeep.
//!
//! The state machine does no I/O of its own outside the storage engine. It calls a
//! [`MachineContext`] instead, which the `host` crate implements in `threads/effects.rs`, and the
//! `sim` crate with a seeded simulation.
//!
//! # Invariants
//!
//! - A revision is sent to watchers before it becomes visible to reads.
//! - A command completes only after its result is visible to reads.
//!
//! # Out of scope
//!
//! Threads, clocks, sockets and the choice of storage engine.
//!
//! # Where to start
//!
//! [`EtcdMachine`], then [`Effect`]. [`run_upkeep`] connects upkeep to the state machine and the
//! Raft node.

#![no_std]

extern crate alloc;

mod apply;
mod context;
mod request;
mod step_size;
mod upkeep_driver;
mod upkeep_filter;

pub use apply::{EtcdMachine, UnpublishedChanges, marker};
pub use context::{Effect, MachineContext};
pub use request::{MachineRequest, MachineResponse};
pub use upkeep_driver::{replay, run_upkeep, upkeep_event};
