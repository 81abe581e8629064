//! What the upkeep does in an open cluster, and in a closed one.

use state::{CommonVersion, Level, Published};

/// The choices for one state. An operator can open or close the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpkeepPolicy {
    /// The version and the level that no leader may raise, because etcd decides them.
    pub(crate) pinned: Option<CommonVersion>,
    /// Whether members compare their keys and users by etcd's calls.
    pub(crate) compares_with_etcd: bool,
    /// Whether a peer that does not know a question runs an earlier release, and not etcd.
    pub(crate) has_only_etcdd: bool,
    /// Whether a learner that differs raises an alarm. That must not stop a cluster of etcd.
    pub(crate) alarms_for_learners: bool,
    /// Whether members can give each other copies of their state.
    pub(crate) allows_repairs: bool,
}

impl UpkeepPolicy {
    pub(crate) fn of(state: &Published) -> Self {
        let open = state.open_version();
        Self {
            pinned: open.map(|version| CommonVersion { version, level: Level::FIRST }),
            compares_with_etcd: open.is_some(),
            has_only_etcdd: open.is_none(),
            alarms_for_learners: open.is_none(),
            allows_repairs: open.is_none(),
        }
    }
}
