//! What a node does differently for different kinds of consensus. Only this module asks for the
//! kind.

use consensus::Consensus;

/// The properties of a consensus machine on which the node's work depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsensusProperties {
    /// Whether entries are durable in the logs of the members. Otherwise a log is only a cache: it
    /// can be trimmed up to the applied index, a stalled disk delays no commit, and a leader
    /// without peers can still lose a batch.
    pub(crate) logs_are_durable: bool,
    /// Whether a quorum of peers elects the leader. Otherwise consensus sees for itself whether the
    /// leader is alive, and whether it has the committed entries.
    pub(crate) peers_elect: bool,
    /// Whether a member fetches snapshots by itself. Such a snapshot can contain its removal.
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
