//! Why a member does not start or has ended, and what follows from that.

use backend::Fault;
use config::{BadConfig, Error};
use lifecycle::{ExitAction, FailureCause, StopReason};

/// Why an effect of the life cycle has failed. [`Error`] is the released form.
#[derive(Clone, Debug)]
pub(crate) enum MemberFailure {
    /// The running member has stopped.
    Stopped(StopReason),
    Other(Error),
}

/// A failure whose consequences are noted, and what the process does next.
#[derive(Clone, Debug)]
pub(crate) struct MemberExit {
    pub(crate) error: Error,
    pub(crate) next: ExitAction,
}

impl MemberFailure {
    pub(crate) fn cause(&self) -> FailureCause {
        match self {
            Self::Stopped(reason) => FailureCause::Stopped(reason.clone()),
            Self::Other(Error::Inconsistent(_) | Error::Engine(Fault::Corrupt { .. })) => {
                FailureCause::Damage
            }
            Self::Other(_) => FailureCause::Other,
        }
    }

    /// The failure without a remedy, for a note in the data directory.
    pub(crate) fn message(&self) -> String {
        match self {
            Self::Stopped(reason) => reason.to_string(),
            Self::Other(error) => error.to_string(),
        }
    }

    pub(crate) fn into_error(self) -> Error {
        match self {
            Self::Stopped(reason) => Error::Ended(reason.into()),
            Self::Other(error) => error,
        }
    }
}

macro_rules! from_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for MemberFailure {
            fn from(error: $error) -> Self {
                Self::Other(error.into())
            }
        }

        impl From<$error> for MemberExit {
            fn from(error: $error) -> Self {
                Self { error: error.into(), next: ExitAction::Fail }
            }
        }
    )*};
}

from_errors!(Error, BadConfig, datadir::Error, listen::BindError);
