//! Tests of the WAL: the Raft log test suite on real and simulated disks, and this crate's own
//! guarantees.

mod crash_points;
mod failing_disks;
mod fixtures;
mod leftovers;
mod salvage;
mod segment_sizes;
mod suite;
mod test_env;
mod torn;
