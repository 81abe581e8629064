//! etcd's state machine, as a part of the contract `machine`.
//!
//! ```text
//!   entries, snapshots ──► EtcdMachine ──┬─► state: keys, leases, members, users
//!   Request ─────────────►               ├─► watch hub
//!                                        └─► Effect ──► Context ──► readers, clients, upkeep
//! ```
//!
//! This crate decides in which order the state, the watchers, the steps of a compaction and a
//! repair take their turns. `host` implements the [`MachineContext`] with threads and sockets, and `sim`
//! with a seeded simulation.
//!
//! # Invariants
//!
//! - Watchers are sent a revision before it can be read.
//! - A command is answered after its result can be read.
//!
//! # What it does not know
//!
//! Threads, clocks, sockets, and which engine the member uses.
//!
//! # Where to start
//!
//! [`EtcdMachine`], then [`Effect`]. [`run_upkeep`] connects the checks and repairs.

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
