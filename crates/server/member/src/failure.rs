//! The errors that prevent a member from starting or that stop it, and what the process does next.

use backend::Fault;
use config::{BadConfig, Error};
use lifecycle::{ExitAction, FailureCause, StopReason};

/// Why a startup step or a running member has failed. The public API reports it as an [`Error`].
#[derive(Clone, Debug)]
pub(crate) enum MemberFailure {
    /// The member was running, and has stopped.
    Stopped(StopReason),
    Other(Error),
}

/// The final result of a failed member: its error, and what the process does next. Any state that
/// the next start needs has already been written to the data directory.
#[derive(Clone, Debug)]
pub(crate) struct MemberExit {
    pub(crate) error: Error,
    pub(crate) next: ExitAction,
}

impl MemberFailure {
    /// Classifies the failure for the [`Lifecycle`](lifecycle::Lifecycle) state machine.
    pub(crate) fn cause(&self) -> FailureCause {
        match self {
            Self::Stopped(reason) => FailureCause::Stopped(reason.clone()),
            Self::Other(Error::Inconsistent(_) | Error::Engine(Fault::Corrupt { .. })) => {
                FailureCause::Damage
            }
            Self::Other(_) => FailureCause::Other,
        }
    }

    /// Returns the error message without advice for the operator, to be stored in a repair marker.
    /// That is a file in the data directory from which the next start reads why the member has
    /// failed.
    pub(crate) fn message(&self) -> String {
        match self {
            Self::Stopped(reason) => reason.to_string(),
            Self::Other(error) => error.to_string(),
        }
    }

    pub(crate) fn into_error(self) -> Error {
        match self {
            Self::Stopped(reason) => Error::Ended(reason),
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
