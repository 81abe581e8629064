//! Load tests that measure a cluster with puts, like etcd's `check perf` and `check datascale`.
//!
//! [`LoadTest::prepare`] verifies that a prefix has no keys. [`LoadTest::start`] starts a [`Load`]
//! under that prefix, and [`RunningLoad::finish`] runs it to the end and collects the
//! [`LoadResults`]. [`LoadTest::delete`] removes the keys.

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
