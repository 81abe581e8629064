//! Decides whether newly applied entries must be reported to upkeep. Reporting all of them would
//! wake its thread on every write.

use alloc::sync::Arc;

use state::{Alarms, Level, Members, Published, Version};

/// The fields of the replicated state whose changes upkeep acts on.
pub(crate) struct UpkeepTriggers {
    members: Arc<Members>,
    alarms: Arc<Alarms>,
    /// The cluster version, the downgrade target, and the command level.
    versions: (Option<Version>, Option<Version>, Level),
    /// The etcd version of a mixed cluster, or `None` in an etcdd-only cluster.
    mixed_version: Option<Version>,
    /// The version of the autopilot's replicated membership and certificate records.
    registry_version: u64,
    /// Whether the cluster has a timeline ID yet.
    has_timeline_id: bool,
    /// The auth revision, and whether authentication is enabled. Tracked only in a mixed cluster.
    auth_state: Option<(u64, bool)>,
    /// Whether the member has stopped serving its data, because the data may be wrong.
    is_out_of_service: bool,
}

impl UpkeepTriggers {
    pub(crate) fn capture(state: &Published) -> Self {
        let members = Arc::clone(&state.members);
        let alarms = Arc::clone(&state.alarms);
        let versions = (state.cluster_version, state.downgrade, state.level);
        let auth_state = auth_state(state);
        let is_out_of_service = state.out_of_service().is_some();
        let mixed_version = state.mixed_version();
        let registry_version = state.registry().version;
        Self {
            members,
            alarms,
            versions,
            mixed_version,
            registry_version,
            has_timeline_id: state.timeline().id.is_some(),
            auth_state,
            is_out_of_service,
        }
    }

    /// Returns whether any of the fields differs in `state`. Successive states share unchanged
    /// data, so comparing pointers is enough.
    pub(crate) fn has_changed_in(&self, state: &Published) -> bool {
        !Arc::ptr_eq(&self.members, &state.members)
            || !Arc::ptr_eq(&self.alarms, &state.alarms)
            || self.versions != (state.cluster_version, state.downgrade, state.level)
            || self.mixed_version != state.mixed_version()
            || self.registry_version != state.registry().version
            || self.has_timeline_id != state.timeline().id.is_some()
            || self.auth_state != auth_state(state)
            || self.is_out_of_service != state.out_of_service().is_some()
    }
}

/// Returns the auth revision and whether authentication is enabled, or `None` unless the cluster is
/// a mixed cluster.
fn auth_state(state: &Published) -> Option<(u64, bool)> {
    state.mixed_version().map(|_| (state.auth.revision(), state.auth.is_enabled()))
}
