//! What runs a pipeline on a real machine, for any state machine.
//!
//! `host` builds etcd's member from these pieces, and `replica` a member with another state
//! machine. Other programs use one of these two crates.
//!
//! # Invariants
//!
//! - Work is done in the order in which it was queued, and no request is answered twice.
//! - A received snapshot is complete, checked and durable before the node learns of it.
//!
//! # What it does not know
//!
//! What commands and records mean, and which parts exist.
//!
//! # Where to start
//!
//! [`BlockingQueue::serve`] is the loop of a thread. [`Waiters`] has the callers that wait for it.
//! A snapshot leaves as an [`SnapshotEncoder`], and arrives in a [`Spool`]. A journal keeps one as a
//! [`checkpoint`].

mod blocking;
pub mod checkpoint;
mod clock;
mod glue;
mod ids;
mod snapshot_format;
mod spool;
mod waiters;

pub use blocking::{BlockingQueue, CLIENT_WORK_MAX, FRAME_WORK_MAX, STATE_WORK_MAX};
pub use clock::{Clock, Sleeper, unix_ms};
pub use glue::{catch_panic, panic_message, read_entries, transport_lane};
pub use ids::{RequestIdGenerator, entropy};
pub use snapshot_format::{SnapshotDecoder, SnapshotEncoder};
pub use spool::{ChunkReader, Spool, SpoolConversion};
pub use waiters::Waiters;
