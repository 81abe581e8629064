//! The consensus implementations that `--consensus` can choose.

use ::consensus::{Config, Consensus, Start};
use datadir::{Choices, PartKind};
use units::Time;

const KIND: PartKind = PartKind {
    flag: "consensus",
    noun: "consensus",
    features: &[("raft", "raft"), ("raftrs", "consensus-raftrs"), ("solo", "solo")],
};

/// A factory for one consensus implementation.
pub trait ConsensusPart: Send + Sync {
    /// Creates a consensus state machine that resumes from the recovered Raft log and engine state.
    fn make(&self, now: Time, config: Config, start: Start) -> Box<dyn Consensus>;

    /// Returns the largest supported cluster size, or `None` for no limit. A member rejects
    /// additions beyond this size, and does not start in a larger cluster.
    fn members_max(&self) -> Option<usize> {
        None
    }
}

pub(super) fn compiled_in() -> Choices<dyn ConsensusPart> {
    Choices::of(
        KIND,
        [
            #[cfg(feature = "raft")]
            ("raft", raft::factory()),
            #[cfg(feature = "consensus-raftrs")]
            ("raftrs", raftrs::factory()),
            #[cfg(feature = "solo")]
            ("solo", solo::factory()),
        ],
    )
}

#[cfg(feature = "raft")]
mod raft {
    use std::sync::Arc;

    use ::raft::Raft;

    use super::{Config, Consensus, ConsensusPart, Start, Time};

    struct RaftPart;

    pub(super) fn factory() -> Arc<dyn ConsensusPart> {
        Arc::new(RaftPart)
    }

    impl ConsensusPart for RaftPart {
        fn make(&self, now: Time, config: Config, start: Start) -> Box<dyn Consensus> {
            Box::new(Raft::new(now, config, start))
        }
    }
}

#[cfg(feature = "consensus-raftrs")]
mod raftrs {
    use std::sync::Arc;

    use ::consensus_raftrs::Raftrs;

    use super::{Config, Consensus, ConsensusPart, Start, Time};

    struct RaftrsPart;

    pub(super) fn factory() -> Arc<dyn ConsensusPart> {
        Arc::new(RaftrsPart)
    }

    impl ConsensusPart for RaftrsPart {
        fn make(&self, now: Time, config: Config, start: Start) -> Box<dyn Consensus> {
            Box::new(Raftrs::new(now, config, start))
        }
    }
}

#[cfg(feature = "solo")]
mod solo {
    use std::sync::Arc;

    use ::consensus::Solo;

    use super::{Config, Consensus, ConsensusPart, Start, Time};

    struct SoloPart;

    pub(super) fn factory() -> Arc<dyn ConsensusPart> {
        Arc::new(SoloPart)
    }

    impl ConsensusPart for SoloPart {
        fn make(&self, _now: Time, config: Config, start: Start) -> Box<dyn Consensus> {
            Box::new(Solo::new(&config, &start))
        }

        fn members_max(&self) -> Option<usize> {
            Some(1)
        }
    }
}
