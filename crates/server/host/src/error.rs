//! Why a request failed, and why a member has stopped.

pub use lifecycle::StopReason;
pub use upkeep::{RequestError as Error, TimeoutCause};

/// The reason to stop after an operation on a file has failed.
pub(crate) fn io_failure(doing: &str, error: &std::io::Error) -> StopReason {
    StopReason::Engine(backend::Fault::Io { doing: doing.into(), error: error.to_string() })
}
