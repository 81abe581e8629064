//! The ways in which a node behaves differently under Raft and under a journal. No other module
//! checks which kind of consensus is in use.

use consensus::Consensus;

/// The properties of a consensus implementation that affect the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsensusProperties {
    /// Whether an entry is durable once it is in the members' own logs. If not, the local log is
    /// only a cache of the journal. It can then be trimmed up to the applied index, a stalled disk
    /// does not delay commits, and even a leader without peers can lose a batch of proposals.
    pub(crate) logs_are_durable: bool,
    /// Whether a quorum of peers elects the leader. If not, the consensus implementation itself
    /// ensures that the leader is alive and has all committed entries.
    pub(crate) has_peer_elections: bool,
    /// Whether a member fetches snapshots itself, instead of receiving them from the leader. Such a
    /// snapshot can contain the member's own removal.
    pub(crate) fetches_snapshots: bool,
}

impl ConsensusProperties {
    pub(crate) fn of(consensus: &dyn Consensus) -> Self {
        let is_raft = !consensus.has_journal();
        Self { logs_are_durable: is_raft, has_peer_elections: is_raft, fetches_snapshots: !is_raft }
    }
}
