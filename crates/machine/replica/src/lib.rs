//! Runs any state machine on a member of a cluster, with a log, a consensus and a transport.
//!
//! ```text
//!   propose, linearize ──────────┐            ┌─► order  owns Node ─────────► transport
//!   frames, snapshots (peers) ───┴─► queues ──┼─► keep   writes the log
//!                                             ├─► read   reads old entries
//!                                             └─► apply  owns StateMachine ─► answers
//! ```
//!
//! The threads run the same `pipeline` as etcd's member. The state machine decides what a command
//! means, and how its state is stored and read.
//!
//! # Invariants
//!
//! - A command is answered only after a majority has synced it and this member has published it.
//! - A read after [`Replica::linearize`] sees every command that was answered before that call.
//! - The log is trimmed only up to the index that the state machine has reported as durable.
//!
//! # Known limits
//!
//! The members of a cluster are those with which it was founded. A disk that fails or is full stops
//! the member.
//!
//! # What it does not know
//!
//! What commands mean, which parts exist, and how clients reach the member.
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
