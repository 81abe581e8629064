//! The reasons why a simulated member stops, and conversions from the errors that cause them.

use crate::checks::Violation;

/// Why a member stops.
#[derive(Debug)]
pub(crate) enum MemberStop {
    /// Its disk has failed or is damaged, so the member must stop.
    Fault(String),
    /// It has detected that the journal, the external database that stores the log, has lost
    /// entries.
    JournalLoss(consensus::Loss),
    /// Its log lacks entries that it has acknowledged.
    Outdated(lifecycle::StopReason),
    /// The cluster uses a command that the member's release does not support.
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
            // No simulated member proposes a command that only etcd can apply.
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

/// Converts a log or engine error into [`MemberStop::Fault`].
pub(crate) fn or_stop<T, F: std::fmt::Display>(result: Result<T, F>) -> Result<T, MemberStop> {
    result.map_err(|fault| MemberStop::Fault(fault.to_string()))
}
