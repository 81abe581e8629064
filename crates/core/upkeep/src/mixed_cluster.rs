//! The duties of each member of an open cluster, whether it leads or not.
//!
//! No imitation of etcd is complete, so `comparison` looks for differences, and `mismatch` decides
//! who gives way. `following` keeps the cluster's version at that of etcd. `resignation` passes on
//! the leadership of a member that is out of service.

mod comparison;
mod etcd_version;
mod mismatch;
mod step_down;

pub(crate) use comparison::PeerComparisons;
pub(crate) use etcd_version::VersionTracker;
pub(crate) use step_down::LeaderStepDown;
