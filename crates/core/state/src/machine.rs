//! The state machine, which owns the engine's writes and the deadlines of leases.

mod applying;
mod leases;

pub use self::applying::{AppliedGroup, CompactionProgress, Machine};
pub use self::leases::TimeToLive;
