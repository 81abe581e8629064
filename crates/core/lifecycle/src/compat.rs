//! Released types, and their conversions from and to their successors.

use alloc::string::{String, ToString};

use crate::stop::{LOST, OUTDATED, StopReason};

/// The released form of [`StopReason`]. Prefer that type: it has a variant for each reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", StopReason::from(self.clone()))]
pub enum Ending {
    /// [`StopReason::LogAndEngineMismatch`].
    Apart(String),
    /// [`StopReason::Requested`].
    Asked,
    /// [`StopReason::Bug`].
    Bug(String),
    /// [`StopReason::Engine`].
    Engine(backend::Fault),
    /// [`StopReason::Log`].
    Log(raftlog::Fault),
    /// [`StopReason::Removed`].
    Removed,
    /// The text of any other [`StopReason`].
    Unfit(String),
}

impl Ending {
    /// Whether this stands for [`StopReason::LostAcknowledgedEntries`] or [`StopReason::Emptied`].
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        matches!(self, Self::Unfit(why) if why.ends_with(OUTDATED))
    }

    /// Whether this stands for [`StopReason::JournalLoss`].
    #[must_use]
    pub fn is_journal_loss(&self) -> bool {
        matches!(self, Self::Unfit(why) if why.starts_with(LOST))
    }
}

impl From<StopReason> for Ending {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::Bug(what) => Self::Bug(what),
            StopReason::Engine(fault) => Self::Engine(fault),
            StopReason::Log(fault) => Self::Log(fault),
            StopReason::LogAndEngineMismatch(what) => Self::Apart(what),
            StopReason::Removed => Self::Removed,
            StopReason::Requested => Self::Asked,
            other => Self::Unfit(other.to_string()),
        }
    }
}

impl From<Ending> for StopReason {
    fn from(ending: Ending) -> Self {
        match ending {
            Ending::Apart(what) => Self::LogAndEngineMismatch(what),
            Ending::Asked => Self::Requested,
            Ending::Bug(what) => Self::Bug(what),
            Ending::Engine(fault) => Self::Engine(fault),
            Ending::Log(fault) => Self::Log(fault),
            Ending::Removed => Self::Removed,
            Ending::Unfit(why) => Self::Unfit(why),
        }
    }
}

/// Lets `?` convert the faults that stop a member.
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
