//! Health checks for an etcdd or etcd cluster: the logic of `etcdctl doctor`.
//!
//! ```text
//!   ClusterAccess ─► sample_cluster ─► ClusterSample ─┐ twice
//!     └─► hashes, sizes, traffic, certificates ────► Evidence ─► rules ─► DoctorReport
//! ```
//!
//! [`sample_cluster()`] polls the status and metrics of every member, and is cheap enough to call
//! every few seconds. [`examine()`] first collects the evidence (two such samples, and the other
//! data shown above), and then evaluates the rules without sending more requests. Both use only the
//! members' public API and HTTP endpoints. They propose nothing to the Raft log, apart from the
//! client's own login.
//!
//! A check whose evidence is unavailable is reported as [`Unchecked`], not as a [`Finding`].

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
