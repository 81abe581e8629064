//! Throttles a member's background work so that it does not slow down client requests, and shares
//! the member fairly among clients.
//!
//! ```text
//!   latencies of proposals, reads and fsyncs ──┐
//!                                              ├─► Scheduler ─► Turn: a pause, then a time slice
//!   how long a background job has run ─────────┘
//! ```
//!
//! Snapshots, hash checks, compactions, flushes, merges, repairs and file deletions run in short
//! time slices. After each slice, a job requests a [`Turn`]: a pause, and the length of its next
//! slice. The [`Scheduler`] learns the baseline latency of requests without background work. As
//! long as requests stay within a configured factor of that baseline, background work gets nearly
//! all the time. Otherwise the pauses grow. Separately, [`fair`] provides a fair queue for client
//! requests.
//!
//! # The path of background work
//!
//! 1. `host` reports request latencies to the member's `Scheduler`.
//! 2. Each job calls a `Pacer`, a shared handle to the scheduler, with its priority. It gets a
//!    pause and the length of its next time slice (`background.rs`).
//! 3. The storage engine gets a pacer for its flushes and merges through `Backend::set_pacer`. The
//!    simulator runs the same scheduler on its own clock.
//!
//! # Invariants
//!
//! - Background work never pauses on a member without clients.
//! - No job starves: no pause is longer than 6 ms.
//! - All jobs of one [`Priority`] share one time budget, which is at least as large as that of any
//!   lower priority.
//!
//! # Out of scope
//!
//! This crate does not know about threads or clocks, or what the background work does.
//!
//! # Where to start
//!
//! [`Scheduler`] implements the policy. Jobs reach it through a [`Pacer`], and a job with its own
//! thread uses a [`TimeSlicer`].

#![no_std]

extern crate alloc;

mod background;
pub mod fair;
mod latency;
mod pacer;

pub use background::{DEFAULT_SLOWDOWN, LatencySignal, Priority, Scheduler, Turn};
pub use pacer::{Pacer, TimeSlicer};
