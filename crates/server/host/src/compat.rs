//! Legacy error types that remain for compatibility with the released API, and conversions into
//! them. [`Ending`] is the legacy form of the reason why a member stopped.

pub use lifecycle::Ending;
use upkeep::{RepairError, RequestError};

/// The error of a failed repair, reduced to its message. A repair replaces a member's damaged data
/// with a copy from a peer. Functions of the released API return this type instead of a
/// [`RepairError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unrepaired(pub String);

macro_rules! impl_from {
    ($($cause:ty),*) => {$(
        impl From<$cause> for Unrepaired {
            fn from(cause: $cause) -> Self {
                Self(cause.to_string())
            }
        }
    )*};
}

impl_from!(RequestError, RepairError, backend::Fault, raftlog::Fault, state::Halt);
impl_from!(tokio::task::JoinError);
