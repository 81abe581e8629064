//! Shares a member's time between its clients and its background work.
//!
//! ```text
//!   delays of proposals, reads and syncs ──┐
//!                                          ├─► Scheduler ─► Turn: a rest, and the next stretch
//!   "this work has run for so long" ───────┘
//! ```
//!
//! Snapshots, hashes, compactions, flushes, merges, repairs and the freeing of files work in
//! stretches, and ask for a [`Turn`] after each one. The [`Scheduler`] learns how long requests
//! take without such work. It gives the work nearly all time while requests stay within a factor of
//! that delay, and lengthens the rests when they do not. [`fair`] orders the requests of clients.
//!
//! # The path of background work
//!
//! 1. `host` reports request latencies to the member's `Scheduler`.
//! 2. Each job asks a `Pacer` for its next time slice, with a priority. It gets a pause and a time
//!    to work (`background.rs`).
//! 3. The engine gets a pacer for its flushes and merges through `Backend::set_pacer`. The
//!    simulator runs the same scheduler on its own clock.
//!
//! # Invariants
//!
//! - Work on a member without clients never rests.
//! - All work ends: no rest is longer than 6 ms.
//! - The jobs of a [`Priority`] share one part of the time, which is no smaller than that of a
//!   lower priority.
//!
//! # What it does not know
//!
//! Threads, clocks, and what the work does.
//!
//! # Where to start
//!
//! [`Scheduler`] has the rules. Work reaches it through a [`Pacer`], and threads use a [`TimeSlicer`].

#![no_std]

extern crate alloc;

mod background;
pub mod fair;
mod latency;
mod pacer;

pub use background::{DEFAULT_SLOWDOWN, LatencySignal, Priority, Scheduler, Turn};
pub use pacer::{Pacer, TimeSlicer};
