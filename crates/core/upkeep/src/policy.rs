//! How background maintenance differs between a mixed cluster, which etcd members may belong to,
//! and an etcdd-only cluster.

use state::{CommonVersion, Level, Published};

/// The maintenance rules for the current state. They change when an operator finishes a migration
/// or reopens the cluster for etcd.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpkeepPolicy {
    /// In a mixed cluster, the cluster version and command level. etcd determines them, so an etcdd
    /// leader must not raise them on its own.
    pub(crate) pinned: Option<CommonVersion>,
    /// Whether members compare their keys and users in a way that is compatible with etcd's RPCs.
    pub(crate) compares_with_etcd: bool,
    /// Whether a peer that does not implement a request must be an older etcdd, rather than etcd.
    pub(crate) has_only_etcdd: bool,
    /// Whether a diverged learner raises the CORRUPT alarm. In a mixed cluster it does not, so that
    /// a learner cannot stop the etcd members' writes.
    pub(crate) alarms_for_learners: bool,
    /// Whether members can repair each other by sending copies of their state.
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
