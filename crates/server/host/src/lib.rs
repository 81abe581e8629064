//! Runs a member with threads, clocks, disks and sockets.
//!
//! ```text
//!   requests, watches (Tokio) ───┐            ┌─► order  owns Node ────┐
//!   frames, snapshots (peers) ───┼─► queues ──┼─► keep   owns RaftLog ─┼─► answers, views,
//!   time ────────────────────────┘            └─► apply  owns Machine ─┘   streams, transport
//! ```
//!
//! Requests of clients and messages of peers go in. Answers come out, and views of the keyspace
//! that any thread may read. `pipeline` decides what happens in which order, and `sim` runs the
//! same code. This crate gives it threads with work queues (`desk`), and carries out its effects
//! (`environment`).
//!
//! # Invariants
//!
//! - Each request is answered exactly once: with its outcome, with a refusal, or with an error that
//!   says that the outcome is unknown.
//! - A read after [`Handle::linearize`] sees every write that was completed before that call.
//! - Watchers are sent a revision before it can be read.
//! - A write is acknowledged only after it is durable. A disk that fails stops the member. A full
//!   disk does not: the member refuses requests that take space before it writes anything for them.
//! - The engine holds a snapshot durably before the log drops the entries that the snapshot
//!   replaces.
//!
//! # What it does not know
//!
//! gRPC, etcd's error texts, and which parts exist.
//!
//! # Where to start
//!
//! [`start()`], then `environment`. [`Handle`] is the interface of a running member.

mod accounts;
mod ask;
mod checks;
mod clock;
mod compacting;
mod config;
mod content;
mod corruption;
mod defragment;
mod desk;
mod durable;
mod environment;
mod error;
mod figures;
mod handle;
mod hashes;
mod ids;
mod inbox;
mod leading;
mod leases;
mod log_lines;
mod members;
mod metered;
mod pace;
mod peers;
mod probing;
mod promotion;
mod questions;
mod reading;
mod recovery;
mod repair;
mod requests;
mod running;
mod samples;
mod shared;
mod sizes;
mod space;
mod spool;
mod start;
mod stores;
mod streams;
#[cfg(feature = "testing")]
pub mod testing;
mod tokens;
mod versions;
mod waiters;

pub use config::{Checks, Config, MakeConsensus, Parts};
pub use defragment::Defragmented;
pub use error::{Cause, Ending, Error};
pub use figures::{ByKind, Figures};
pub use handle::{Handle, Hashed};
pub use inbox::Inbox;
pub use leading::Leading;
pub use leases::Keys;
pub use pace::Pace;
pub use pipeline::Inline;
pub use reading::together;
pub use repair::{OpenEngine, Rescue, Scratch, Unrepaired, fit_log};
pub use space::{Disk, Look, Room, Space};
pub use start::{found, start};
pub use streams::WatchStream;
