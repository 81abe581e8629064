//! Selects the consensus implementation that the simulated members use.

use consensus::{Config, Consensus, Start};
use consensus_journal::JournalConsensus;
use consensus_raftrs::Raftrs;
use raft::Raft;
use units::{ClusterId, Time};

/// The cluster that every member belongs to.
pub(crate) const CLUSTER: ClusterId = ClusterId(0xe7cd);

/// The implementation of the `Consensus` trait that the members of a run use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsensusKind {
    /// etcdd's own Raft implementation.
    #[default]
    Raft,
    /// The adapter for the third-party `raft` crate (raft-rs).
    Raftrs,
    /// Each member uses one of the two Raft implementations, and may switch at a restart.
    Either,
    /// No Raft: a journal, which models an external database, orders the entries.
    Journal,
}

impl ConsensusKind {
    /// All choices.
    pub const ALL: [Self; 4] = [Self::Raft, Self::Raftrs, Self::Either, Self::Journal];

    /// The choices that use Raft.
    pub const RAFTS: [Self; 3] = [Self::Raft, Self::Raftrs, Self::Either];

    /// The name of the choice on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Raftrs => "raftrs",
            Self::Either => "either",
            Self::Journal => "journal",
        }
    }

    /// Creates the consensus state machine for a starting member.
    pub(crate) fn create(self, now: Time, config: Config, start: Start) -> Box<dyn Consensus> {
        let use_raftrs = match self {
            Self::Raft => false,
            Self::Raftrs => true,
            Self::Either => config.seed.is_multiple_of(2),
            Self::Journal => return Box::new(JournalConsensus::new(now, config, start, CLUSTER)),
        };
        if use_raftrs {
            Box::new(Raftrs::new(now, config, start))
        } else {
            Box::new(Raft::new(now, config, start))
        }
    }
}
