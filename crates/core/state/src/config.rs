//! The options of a machine.

use core::time::Duration;

use proto::autopilotpb::Registry;
use units::NodeId;

use crate::level::Level;
use crate::records::quota::StorageQuota;
use crate::retention::Retention;

/// The options of a machine. `node`, `quota_bytes` and `retention` can differ between members. All
/// others must be the same on every member.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The id of this member. The machine proposes an alarm for it when the quota is reached.
    pub node: NodeId,
    /// The options for leases.
    pub lease: lease::Config,
    /// The [size](crate::Published::size) above which commands that take space are answered with a
    /// refusal; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// The maximum number of learners.
    pub learners_max: usize,
    /// Whether checkpoints of leases are stored even if the cluster has members older than 3.6.
    pub store_checkpoints: bool,
    /// How much history is kept if this member leads; `None` disables automatic compaction.
    pub retention: Option<Retention>,
    /// The highest [`Level`] that this program knows.
    pub level: Level,
}

impl Config {
    /// These options, overridden by the cluster's shared settings.
    #[must_use]
    pub fn or_shared(self, registry: &Registry) -> Self {
        let retention = match (registry.retention_ns, registry.retention_revisions) {
            (None, None) => self.retention,
            (Some(0), _) | (_, Some(..=0)) => None,
            (Some(period_ns), _) => Some(Retention::Period(Duration::from_nanos(period_ns))),
            (_, Some(kept)) => Some(Retention::revisions(kept)),
        };
        let quota = StorageQuota { bytes_max: self.quota_bytes }.or_shared(registry);
        Self { retention, quota_bytes: quota.bytes_max, ..self }
    }
}
