//! Types that remain for compatibility with the released API, and conversions into them.

pub use lifecycle::Ending;
use upkeep::{RepairError, RequestError};

/// The error of a failed repair, as a message. Released functions return this instead of a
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
