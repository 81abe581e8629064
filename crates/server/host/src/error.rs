//! The error types of a member: why a request failed, and why the member stopped.

pub use lifecycle::StopReason;
use state::Refusal;
use state::admission::WriteRejection;
pub use upkeep::{RequestError as Error, TimeoutCause};

/// Why a write failed. [`Error`] cannot gain variants without breaking the API, so it merges
/// several reasons for rejecting a write. This type keeps them apart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The member rejected the write before proposing it, so the write has no effect.
    #[error(transparent)]
    Rejected(#[from] WriteRejection),
    /// The write failed for another reason, or its outcome is unknown.
    #[error(transparent)]
    Failed(#[from] Error),
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Rejected(WriteRejection::MixedCluster(_)) => Self::NotCapable,
            WriteError::Rejected(WriteRejection::BackendQuota | WriteRejection::DiskLow) => {
                Self::Refused(Refusal::NoSpace)
            }
            WriteError::Failed(error) => error,
        }
    }
}

/// Returns the stop reason for a failed file operation.
pub(crate) fn io_failure(operation: &str, error: &std::io::Error) -> StopReason {
    StopReason::Engine(backend::Fault::Io { doing: operation.into(), error: error.to_string() })
}
