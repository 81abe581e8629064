//! How a running member behaves with a journal, and in an open cluster.

use state::{Published, Version};

/// The choices that follow from the consensus. They are made once, at the start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostConsensusPolicy {
    /// Whether each start adds a member with a new ID. Some IDs then have the same low bits, and
    /// metrics of former members would grow for ever.
    pub(crate) members_self_register: bool,
    /// Whether the leader needs other members to commit an entry.
    pub(crate) needs_quorum: bool,
    /// Whether the next start uses the engine of a member that was removed.
    pub(crate) reuses_engine: bool,
    /// Whether the next start finds the entries that the engine lacks in its own log.
    pub(crate) restarts_from_log: bool,
    /// Whether the cluster can be opened for etcd.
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

/// The choices that follow from the applied state. An operator can open or close the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterPolicy {
    /// The version of etcd that can be a member. The transport must speak its protocol.
    pub(crate) admitted_etcd: Option<Version>,
    /// Whether proposals must be checked, because members may apply them differently.
    pub(crate) checks_proposals: bool,
    /// Whether a key of the v2 API can get a TTL without a change of its store's summary.
    pub(crate) polls_v2_expiry: bool,
}

impl ClusterPolicy {
    pub(crate) fn of(state: &Published) -> Self {
        let admitted_etcd = state.open_version();
        let is_open = admitted_etcd.is_some();
        Self { admitted_etcd, checks_proposals: is_open, polls_v2_expiry: is_open }
    }
}
