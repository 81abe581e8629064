//! Types that are kept for API compatibility, and their conversions to and from the types that
//! replace them.

use alloc::string::{String, ToString};

use crate::stop::{JOURNAL_LOSS_PREFIX, OUTDATED_LOG_SUFFIX, StopReason};

/// Why a member has stopped. This is the legacy form of [`StopReason`], which earlier releases
/// exposed, so its names cannot change. Prefer [`StopReason`], which has a variant for each reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", StopReason::from(self.clone()))]
pub enum Ending {
    /// The Raft log does not match the storage engine. See [`StopReason::LogAndEngineMismatch`].
    Apart(String),
    /// The member was asked to stop. See [`StopReason::Requested`].
    Asked,
    /// An invariant is broken. See [`StopReason::Bug`].
    Bug(String),
    /// The storage engine has failed. See [`StopReason::Engine`].
    Engine(backend::Fault),
    /// The Raft log has failed. See [`StopReason::Log`].
    Log(raftlog::Fault),
    /// The member was removed from the cluster. See [`StopReason::Removed`].
    Removed,
    /// Any other [`StopReason`], as its error message.
    Unfit(String),
}

impl Ending {
    /// Returns whether the member has lost data that it once had: the reason is
    /// [`StopReason::LostAcknowledgedEntries`] or [`StopReason::Emptied`].
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        matches!(self, Self::Unfit(message) if message.ends_with(OUTDATED_LOG_SUFFIX))
    }

    /// Returns whether the external database of `--consensus=journal` has lost entries: the reason
    /// is [`StopReason::JournalLoss`].
    #[must_use]
    pub fn is_journal_loss(&self) -> bool {
        matches!(self, Self::Unfit(message) if message.starts_with(JOURNAL_LOSS_PREFIX))
    }
}

impl From<StopReason> for Ending {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::Bug(detail) => Self::Bug(detail),
            StopReason::Engine(fault) => Self::Engine(fault),
            StopReason::Log(fault) => Self::Log(fault),
            StopReason::LogAndEngineMismatch(detail) => Self::Apart(detail),
            StopReason::Removed => Self::Removed,
            StopReason::Requested => Self::Asked,
            other => Self::Unfit(other.to_string()),
        }
    }
}

impl From<Ending> for StopReason {
    fn from(ending: Ending) -> Self {
        match ending {
            Ending::Apart(detail) => Self::LogAndEngineMismatch(detail),
            Ending::Asked => Self::Requested,
            Ending::Bug(detail) => Self::Bug(detail),
            Ending::Engine(fault) => Self::Engine(fault),
            Ending::Log(fault) => Self::Log(fault),
            Ending::Removed => Self::Removed,
            Ending::Unfit(message) => Self::Unfit(message),
        }
    }
}

/// Implements `From` for the storage and state machine errors that stop a member, so that `?`
/// converts them.
macro_rules! from_faults {
    ($($fault:ty),*) => {$(
        impl From<$fault> for Ending {
            fn from(fault: $fault) -> Self {
                StopReason::from(fault).into()
            }
        }
    )*};
}

from_faults!(backend::Fault, raftlog::Fault, state::Halt);
