//! Runtime support for running the `pipeline` crate with real threads, clocks and files, for any
//! state machine.
//!
//! `host` builds an etcd member from these building blocks, and `replica` builds a member with a
//! custom state machine. Applications use one of those two crates rather than this one.
//!
//! # Invariants
//!
//! - Work is done in the order in which it was queued, and no request completes twice.
//! - A received snapshot is complete, verified and durable before the Raft node is notified of it.
//!
//! # Out of scope
//!
//! The meaning of commands and records, and the choice of log, storage engine and transport.
//!
//! # Where to start
//!
//! [`BlockingQueue::serve`] is the main loop of a worker thread. [`Waiters`] holds the requests
//! that are waiting for responses. A [`SnapshotEncoder`] encodes an outgoing snapshot, and a
//! [`Spool`] stores an incoming one on disk. A journal stores a snapshot as a [`checkpoint`].

mod blocking;
pub mod checkpoint;
mod clock;
mod ids;
mod pipeline_support;
mod snapshot_format;
mod spool;
mod waiters;

pub use blocking::{BlockingQueue, CLIENT_WORK_MAX, FRAME_WORK_MAX, STATE_WORK_MAX};
pub use clock::{Clock, Sleeper, unix_ms};
pub use ids::{RequestIdGenerator, entropy};
pub use pipeline_support::{catch_panic, panic_message, read_entries, transport_lane};
pub use snapshot_format::{SnapshotDecoder, SnapshotEncoder};
pub use spool::{ChunkReader, Spool, SpoolConversion};
pub use waiters::Waiters;
