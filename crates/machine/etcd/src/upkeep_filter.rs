//! Decides which groups of entries upkeep is told of. To tell it of all would wake its thread for
//! every write.

use alloc::sync::Arc;

use state::{Alarms, Level, Members, Published, Version};

/// The part of a state whose changes upkeep acts on.
pub(crate) struct UpkeepTriggers {
    members: Arc<Members>,
    alarms: Arc<Alarms>,
    versions: (Option<Version>, Option<Version>, Level),
    open_version: Option<Version>,
    registry_version: u64,
    has_timeline: bool,
    /// The revision of users and roles, and whether they are enabled. Only in an open cluster.
    auth_state: Option<(u64, bool)>,
    is_out_of_service: bool,
}

impl UpkeepTriggers {
    pub(crate) fn capture(state: &Published) -> Self {
        let (members, alarms) = (Arc::clone(&state.members), Arc::clone(&state.alarms));
        let versions = (state.cluster_version, state.downgrade, state.level);
        let (auth_state, is_out_of_service) = (auth_state(state), state.out_of_service().is_some());
        let (open_version, registry_version) = (state.open_version(), state.registry().version);
        Self {
            members,
            alarms,
            versions,
            open_version,
            registry_version,
            has_timeline: state.timeline().id.is_some(),
            auth_state,
            is_out_of_service,
        }
    }

    /// Whether a later state has other facts. States share what has not changed.
    pub(crate) fn has_changed_in(&self, state: &Published) -> bool {
        !Arc::ptr_eq(&self.members, &state.members)
            || !Arc::ptr_eq(&self.alarms, &state.alarms)
            || self.versions != (state.cluster_version, state.downgrade, state.level)
            || self.open_version != state.open_version()
            || self.registry_version != state.registry().version
            || self.has_timeline != state.timeline().id.is_some()
            || self.auth_state != auth_state(state)
            || self.is_out_of_service != state.out_of_service().is_some()
    }
}

fn auth_state(state: &Published) -> Option<(u64, bool)> {
    state.open_version().map(|_| (state.auth.revision(), state.auth.is_enabled()))
}
