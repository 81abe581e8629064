//! CPU, heap and thread profiles of the running process, in the format of `go tool pprof`.
//!
//! ```text
//!   SIGPROF, after each 10 ms of CPU time ──► Stack ──► CpuRecording ──┐
//!   SIGURG, sent to each thread ───────────► Stack ──► thread_stacks ─┤
//!   ProfiledAllocator, after about 512 KiB ─► Stack ──► heap_profile ──┴─► Profile ──► bytes
//! ```
//!
//! A profile contains the names of its functions, so its reader does not need the program.
//!
//! # Invariants
//!
//! - No timer runs without a [`CpuRecording`]. Before [`sample_heap`], the allocator only counts.
//! - A signal handler neither allocates nor waits for a lock of this crate.
//! - A thread does not take a sample while it takes another one.
//!
//! # What it does not know
//!
//! The program that it measures, and HTTP.
//!
//! # Where to start
//!
//! `stack.rs`, then [`CpuRecording`] and [`ProfiledAllocator`].

#![expect(
    clippy::disallowed_types,
    reason = "the allocator and signal handlers take locks, and those of parking_lot can allocate"
)]

mod cpu;
mod format;
mod heap;
mod signal;
mod stack;
mod threads;
mod totals;

pub use cpu::CpuRecording;
pub use format::Profile;
pub use heap::{Allocations, ProfiledAllocator, heap_profile, heap_profile_bytes, sample_heap};
pub use stack::functions;
pub use threads::{WaitRecording, Waits, thread_names, thread_stacks};
pub use totals::{HeapTotals, heap_totals};
