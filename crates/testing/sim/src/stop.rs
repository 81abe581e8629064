//! The reasons why a member stops.

use crate::checks::Violation;

/// Why a member stops.
#[derive(Debug)]
pub(crate) enum MemberStop {
    /// Its disk has failed or is damaged, so the member must stop.
    Fault(String),
    /// It has found that the journal has lost entries.
    JournalLoss(consensus::Loss),
    /// Its log lacks entries that it has acknowledged.
    Outdated(lifecycle::StopReason),
    /// The cluster uses a command that the member's program does not support.
    TooOld,
    /// An invariant is violated.
    Violation(Violation),
}

impl From<Violation> for MemberStop {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

impl From<state::Halt> for MemberStop {
    fn from(halt: state::Halt) -> Self {
        match halt {
            state::Halt::Fault(fault) => Self::Fault(fault.to_string()),
            state::Halt::TooOld { .. } => Self::TooOld,
            // No simulated member proposes what only etcd applies.
            halt @ state::Halt::Incompatible { .. } => Violation(halt.to_string()).into(),
        }
    }
}

impl From<backend::Fault> for MemberStop {
    fn from(fault: backend::Fault) -> Self {
        Self::Fault(fault.to_string())
    }
}

impl From<raftlog::Fault> for MemberStop {
    fn from(fault: raftlog::Fault) -> Self {
        Self::Fault(fault.to_string())
    }
}

/// Converts a fault of a log or an engine. Such a fault stops the member.
pub(crate) fn or_stop<T, F: std::fmt::Display>(result: Result<T, F>) -> Result<T, MemberStop> {
    result.map_err(|fault| MemberStop::Fault(fault.to_string()))
}
