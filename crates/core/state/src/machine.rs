//! The state machine, which owns all writes to the storage engine, and the lease deadlines.

mod applying;
mod leases;

pub use self::applying::{AppliedBatch, CompactionProgress, ReplicatedState};
pub use self::leases::TimeToLive;
