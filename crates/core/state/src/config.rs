//! The configuration of the state machine.

use core::time::Duration;

use proto::autopilotpb::Registry;
use units::NodeId;

use crate::level::Level;
use crate::records::quota::StorageQuota;
use crate::retention::Retention;

/// The configuration of the state machine. `node`, `quota_bytes` and `retention` can differ between
/// members. All other fields must be the same on every member.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// This member's ID. The NOSPACE alarm is raised for this ID when the quota is reached.
    pub node: NodeId,
    /// The lease configuration.
    pub lease: lease::Config,
    /// The storage quota: the [size](crate::Published::size) above which commands that consume
    /// space are refused. `None` means no limit.
    pub quota_bytes: Option<u64>,
    /// The maximum number of learners.
    pub learners_max: usize,
    /// Whether lease checkpoints are persisted even if the cluster has members older than 3.6.
    pub store_checkpoints: bool,
    /// How much history to retain while this member is the leader. `None` disables automatic
    /// compaction.
    pub retention: Option<Retention>,
    /// The highest command [`Level`] that this release supports.
    pub level: Level,
}

impl Config {
    /// Returns this configuration, overridden by any cluster-wide settings. They are stored in
    /// `registry`, the replicated state for automatic cluster management.
    #[must_use]
    pub fn or_shared(self, registry: &Registry) -> Self {
        let retention = match (registry.retention_ns, registry.retention_revisions) {
            (None, None) => self.retention,
            (Some(0), _) | (_, Some(..=0)) => None,
            (Some(period_ns), _) => Some(Retention::Period(Duration::from_nanos(period_ns))),
            (_, Some(revisions)) => Some(Retention::revisions(revisions)),
        };
        let quota = StorageQuota { bytes_max: self.quota_bytes }.or_shared(registry);
        Self { retention, quota_bytes: quota.bytes_max, ..self }
    }
}
