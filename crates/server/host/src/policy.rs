//! Policies that capture how a member's behavior differs with a journal (a log in an external
//! database, instead of Raft), and in a mixed cluster with etcd.

use state::{Published, Version};

/// The behavior that depends on whether consensus uses a journal. It is fixed at startup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostConsensusPolicy {
    /// Whether each start registers a member with a new ID. Some IDs then share their low bits, and
    /// the metrics of former members would accumulate without limit.
    pub(crate) members_self_register: bool,
    /// Whether the leader needs other members to commit an entry.
    pub(crate) needs_quorum: bool,
    /// Whether the next start reuses the engine, even if this member was removed from the cluster.
    pub(crate) reuses_engine: bool,
    /// Whether a restart can replay the entries that the engine has not synced from a local log.
    pub(crate) restarts_from_log: bool,
    /// Whether the cluster can become a mixed cluster.
    pub(crate) can_admit_etcd: bool,
}

impl HostConsensusPolicy {
    pub(crate) fn of<J>(journal: Option<&J>) -> Self {
        let has_journal = journal.is_some();
        Self {
            members_self_register: has_journal,
            needs_quorum: !has_journal,
            reuses_engine: has_journal,
            restarts_from_log: !has_journal,
            can_admit_etcd: !has_journal,
        }
    }
}

/// The behavior that depends on whether this is a mixed cluster. An operator can change that at any
/// time, so it is derived from the applied state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterPolicy {
    /// The etcd version that may join the cluster; `None` in an etcdd-only cluster. The transport
    /// must support etcd's peer protocol.
    pub(crate) admitted_etcd: Option<Version>,
    /// Whether commands must be checked before they are proposed, because etcd may apply them
    /// differently.
    pub(crate) checks_proposals: bool,
    /// Whether v2 keys must be polled for expiry. In a mixed cluster, a key can get a TTL without a
    /// change to the v2 store's summary, and only such a change wakes the expiry task.
    pub(crate) polls_v2_expiry: bool,
}

impl ClusterPolicy {
    pub(crate) fn of(state: &Published) -> Self {
        let admitted_etcd = state.open_version();
        let is_open = admitted_etcd.is_some();
        Self { admitted_etcd, checks_proposals: is_open, polls_v2_expiry: is_open }
    }
}
