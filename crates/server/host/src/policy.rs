//! Policies for the two modes that change a member's behavior: using a journal instead of Raft, and
//! running in a mixed cluster.

use state::{Published, Version};

/// The behavior that depends on whether consensus uses a journal. It is fixed at startup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostConsensusPolicy {
    /// Whether a process adds itself to the member list, with a new ID, each time it starts. The
    /// number of IDs then grows without limit, so metrics must not be kept for removed members, and
    /// different IDs can have the same low bits.
    pub(crate) members_self_register: bool,
    /// Whether the leader needs other members to commit an entry.
    pub(crate) needs_quorum: bool,
    /// Whether the next start reuses the engine, even if this member was removed from the cluster.
    pub(crate) reuses_engine: bool,
    /// Whether the member has a local log, from which a restart replays the entries that the
    /// storage engine had not synced.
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
    /// Whether keys of the v2 API must be polled for expiry. Normally the expiry task is woken when
    /// the v2 store's summary changes. In a mixed cluster, a key can get a TTL without such a
    /// change.
    pub(crate) polls_v2_expiry: bool,
}

impl ClusterPolicy {
    pub(crate) fn of(state: &Published) -> Self {
        let admitted_etcd = state.mixed_version();
        let is_mixed_cluster = admitted_etcd.is_some();
        Self {
            admitted_etcd,
            checks_proposals: is_mixed_cluster,
            polls_v2_expiry: is_mixed_cluster,
        }
    }
}
