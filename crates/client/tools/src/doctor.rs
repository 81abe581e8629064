//! Examines the health of a cluster of etcdd or etcd.
//!
//! ```text
//!   Access ─► survey ─► Survey ─┐ twice
//!     └─► hashes, sizes, traffic, certificates ─► Evidence ─► rules ─► Report
//! ```
//!
//! [`sample_cluster()`] is cheap enough to be repeated every few seconds. [`examine()`] gathers all
//! evidence, and then decides without further requests. Both use only the public API and the pages
//! of members, and propose nothing to the raft log, except for the client's own login.
//!
//! A check that lacks its evidence is listed as [`Unchecked`], and is no [`Finding`].

mod access;
mod cluster_sample;
mod evidence;
mod examine;
mod keyspace;
mod metrics;
mod options;
mod report;
mod rules;
mod schedule;
mod timelines;

pub use self::access::ClusterAccess;
pub use self::cluster_sample::{
    Alarm, ClusterSample, Implementation, MemberId, MemberState, MemberStatus, QuorumStatus,
    SampledMember, sample_cluster,
};
pub use self::examine::examine;
pub use self::metrics::{DurationHistogram, MemberCounters};
pub use self::options::{BackupTargetInfo, DoctorOptions, ThresholdError, Thresholds};
pub use self::report::{Check, DoctorReport, Finding, Severity, Unchecked};
pub use self::schedule::BackupSchedule;
pub use crate::query_error::describe_error;
