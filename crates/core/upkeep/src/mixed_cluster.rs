//! Background jobs that every member of a mixed cluster runs, leader or not.
//!
//! - `comparison` looks for diverged data, because etcdd cannot match etcd's behavior in every
//!   case.
//! - `mismatch` decides which members stop serving if the data has diverged.
//! - `etcd_version` keeps the cluster version equal to that of the etcd members.
//! - `step_down` transfers leadership away from a member that is out of service, that is, one that
//!   still votes but does not serve its data.

mod comparison;
mod etcd_version;
mod mismatch;
mod step_down;

pub(crate) use comparison::PeerComparisons;
pub(crate) use etcd_version::VersionTracker;
pub(crate) use step_down::LeaderStepDown;
