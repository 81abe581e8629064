//! Measures a cluster under a load of puts, as etcd's `check perf` and `check datascale` do.
//!
//! [`LoadTest::prepare`] accepts a prefix without keys. [`LoadTest::start`] begins a [`Load`] below it,
//! and [`RunningLoad::finish`] completes the [`LoadResults`]. [`LoadTest::delete`] removes the keys.

mod check;
mod error;
mod load;
mod memory;
mod results;

pub use self::check::LoadTest;
pub use self::error::{CheckError, MemoryError};
pub use self::load::{Load, LoadSize, PutCount, RunningLoad};
pub use self::memory::{MEMORY_METRIC, resident_bytes};
pub use self::results::{FailedPuts, LoadResults, PerfResult};
