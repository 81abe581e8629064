//! Periodic timers that expire together, so that one wake-up of a thread serves all of them.
//!
//! Waking a thread costs an idle member more than the work that follows. So its periodic tasks do
//! not sleep for their period, but until the next *tick*: the next multiple of the period since a
//! common origin. That origin is a whole second of the wall clock, so the pings and probes of
//! members with synchronized clocks also arrive together.
//!
//! # Invariants
//!
//! - The next tick is always in the future, and at most one period away. A task's first wait is
//!   usually shorter than its period.
//! - The wall clock is read only once. Setting it neither delays nor skips a tick.
//!
//! # Where to start
//!
//! [`wait`].

mod timer;

pub use timer::{next_after, wait};
