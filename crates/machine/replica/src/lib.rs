//! Replicates a custom state machine: runs it on a cluster member, with a Raft log, a consensus
//! implementation and a transport.
//!
//! ```text
//!   propose, linearize ──────────┐            ┌─► order  owns Node ─────────► transport
//!   frames, snapshots (peers) ───┴─► queues ──┼─► keep   writes the log
//!                                             ├─► read   reads old entries
//!                                             └─► apply  owns StateMachine ─► responses
//! ```
//!
//! A member has four threads, which run the same `pipeline` as in an etcd member. The `order`
//! thread runs the Raft node, `write-log` writes the log, `read` reads old entries from the log,
//! and `apply` runs the state machine. The state machine decides what a command means, and how its
//! state is stored and read.
//!
//! # Invariants
//!
//! - A command completes only after a majority has synced it and this member has made its result
//!   visible to reads.
//! - A read after [`Replica::linearize`] sees every command that completed before that call.
//! - The log is trimmed only up to the index that the state machine has reported as durable.
//!
//! # Known limits
//!
//! The membership is fixed at bootstrap. A failed or full disk stops the member.
//!
//! # Out of scope
//!
//! The meaning of commands, the choice of log, storage engine and transport, and the client API.
//!
//! # Where to start
//!
//! [`Replica`], then `environment.rs`.

mod config;
mod environment;
mod error;
mod inbox;
mod member;

pub use config::Config;
pub use environment::BasicMachine;
pub use error::{RequestError, StopReason};
pub use member::Replica;
