//! How background maintenance differs between a mixed and an etcdd-only cluster.

use state::{CommonVersion, Level, Published};

/// The maintenance rules for the current kind of cluster. They change when an operator finishes the
/// migration from etcd, or admits etcd members again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpkeepPolicy {
    /// In a mixed cluster, the fixed cluster version and command level; `None` in an etcdd-only
    /// cluster. The etcd members determine both, so an etcdd leader must not raise them on its own.
    pub(crate) pinned: Option<CommonVersion>,
    /// Whether members compare their keys and users in a way that is compatible with etcd's RPCs.
    pub(crate) compares_with_etcd: bool,
    /// Whether all members run etcdd.
    pub(crate) has_only_etcdd: bool,
    /// Whether a diverged learner raises the CORRUPT alarm. In a mixed cluster it does not, so that
    /// a learner cannot stop the etcd members' writes.
    pub(crate) alarms_for_learners: bool,
    /// Whether members can repair each other by sending copies of their state.
    pub(crate) allows_repairs: bool,
}

impl UpkeepPolicy {
    pub(crate) fn of(state: &Published) -> Self {
        // `mixed_version` is the etcd version of a mixed cluster, and `None` in an etcdd-only
        // cluster.
        let mixed_version = state.mixed_version();
        Self {
            pinned: mixed_version.map(|version| CommonVersion { version, level: Level::FIRST }),
            compares_with_etcd: mixed_version.is_some(),
            has_only_etcdd: mixed_version.is_none(),
            alarms_for_learners: mixed_version.is_none(),
            allows_repairs: mixed_version.is_none(),
        }
    }
}
