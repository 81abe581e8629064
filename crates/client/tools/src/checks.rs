//! Measures a cluster under a load of puts, as etcd's `check perf` and `check datascale` do.
//!
//! [`Check::prepare`] accepts a prefix without keys. [`Check::start`] begins a [`Load`] below it,
//! and [`RunningLoad::finish`] completes the [`Results`]. [`Check::delete`] removes the keys.

mod check;
mod error;
mod load;
mod memory;
mod results;

pub use self::check::Check;
pub use self::error::{CheckError, MemoryError};
pub use self::load::{Amount, Load, LoadSize, RunningLoad};
pub use self::memory::{MEMORY_METRIC, resident_bytes};
pub use self::results::{FailedPuts, PerfResult, Results};
