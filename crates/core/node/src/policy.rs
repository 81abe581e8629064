//! The ways in which a node behaves differently under Raft and under a journal (a log in an
//! external database). No other module checks which kind of consensus is in use.

use consensus::Consensus;

/// The properties of a consensus implementation that affect the node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsensusProperties {
    /// Whether the members' own logs make entries durable. Otherwise the local log is only a cache:
    /// it can be trimmed up to the applied index, a stalled disk delays no commit, and even a
    /// leader without peers can lose a batch.
    pub(crate) logs_are_durable: bool,
    /// Whether a quorum of peers elects the leader. Otherwise consensus checks by itself that the
    /// leader is alive and has all committed entries.
    pub(crate) peers_elect: bool,
    /// Whether a member fetches snapshots itself, instead of receiving them from the leader. Such a
    /// snapshot can contain the member's own removal.
    pub(crate) fetches_snapshots: bool,
}

impl ConsensusProperties {
    pub(crate) fn of(consensus: &dyn Consensus) -> Self {
        let has_quorum = !consensus.has_journal();
        Self {
            logs_are_durable: has_quorum,
            peers_elect: has_quorum,
            fetches_snapshots: !has_quorum,
        }
    }
}
