//! The choice of the consensus implementation.

use consensus::{Config, Consensus, Start};
use consensus_journal::JournalConsensus;
use consensus_raftrs::Raftrs;
use raft::Raft;
use units::{ClusterId, Time};

/// The cluster that every member belongs to.
pub(crate) const CLUSTER: ClusterId = ClusterId(0xe7cd);

/// The part for the contract `consensus` that the members of a world use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsensusKind {
    /// This project's own implementation.
    #[default]
    Raft,
    /// The one that uses the `raft` crate from the registry.
    Raftrs,
    /// Each member uses one of the two, and may use the other one after a restart.
    Either,
    /// The one that takes the order of entries from a journal.
    Journal,
}

impl ConsensusKind {
    /// All choices.
    pub const ALL: [Self; 4] = [Self::Raft, Self::Raftrs, Self::Either, Self::Journal];

    /// The choices with which the members form a quorum.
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

    /// Creates the consensus machine of a member that starts.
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
