//! Why a member does not start or has ended, and what follows from that.

use backend::Fault;
use config::{BadConfig, Error};
use lifecycle::{Cause, Next, StopReason};

/// Why an effect of the life cycle has failed. [`Error`] is the released form.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The running member has stopped.
    Stopped(StopReason),
    Other(Error),
}

/// A failure whose consequences are noted, and what the process does next.
#[derive(Clone, Debug)]
pub(crate) struct End {
    pub(crate) error: Error,
    pub(crate) next: Next,
}

impl Failure {
    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::Stopped(reason) => Cause::Stopped(reason.clone()),
            Self::Other(Error::Inconsistent(_) | Error::Engine(Fault::Corrupt { .. })) => {
                Cause::Damage
            }
            Self::Other(_) => Cause::Other,
        }
    }

    /// The failure without a remedy, for a note in the data directory.
    pub(crate) fn text(&self) -> String {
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
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::Other(error.into())
            }
        }

        impl From<$error> for End {
            fn from(error: $error) -> Self {
                Self { error: error.into(), next: Next::Fail }
            }
        }
    )*};
}

from_errors!(Error, BadConfig, datadir::Error, listen::BindError);
