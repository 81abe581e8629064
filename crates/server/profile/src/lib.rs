//! CPU, heap and thread profiles of the running process, in the format of `go tool pprof`.
//!
//! ```text
//!   SIGPROF, after each 10 ms of CPU time ──► Stack ──► CpuRecording ──┐
//!   SIGURG, sent to each thread ───────────► Stack ──► thread_stacks ─┤
//!   ProfiledAllocator, after about 512 KiB ─► Stack ──► heap_profile ──┴─► Profile ──► bytes
//! ```
//!
//! Profiles are symbolized in the process, so reading one does not require the binary.
//!
//! # Invariants
//!
//! - No timer runs unless a [`CpuRecording`] exists. Until [`enable_heap_sampling`] is called, the
//!   allocator only updates the allocation totals.
//! - Signal handlers neither allocate nor wait for any of this crate's locks.
//! - Sampling is not reentrant: a thread never takes a sample while it is taking another.
//!
//! # Out of scope
//!
//! This crate does not depend on the application that it measures, and does not serve the profiles
//! over HTTP.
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
pub use heap::{
    HeapProfileView, ProfiledAllocator, enable_heap_sampling, heap_profile, heap_profile_bytes,
};
pub use stack::resolve_function_names;
pub use threads::{WaitFilter, WaitRecording, thread_names, thread_stacks};
pub use totals::{HeapTotals, heap_totals};
