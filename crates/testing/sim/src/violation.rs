//! The error that a failed check returns, and the `ensure!` macro that creates it.

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub(crate) String);

/// The prefix of all violations that the linearizability search reports.
const NOT_LINEARIZABLE: &str = "no order explains";

impl Violation {
    /// Creates the violation for a call that no linearization explains.
    pub(crate) fn not_linearizable(call: &str) -> Self {
        Self(format!("{NOT_LINEARIZABLE} {call}"))
    }

    /// Returns whether the linearizability search reported this violation.
    #[must_use]
    pub fn is_linearizability(&self) -> bool {
        self.0.starts_with(NOT_LINEARIZABLE)
    }

    /// Creates a violation with this message.
    #[must_use]
    pub fn new(message: &str) -> Self {
        Self(message.into())
    }
}

macro_rules! ensure {
    ($holds:expr, $($words:tt)*) => {
        if !$holds {
            return Err($crate::violation::Violation(format!($($words)*)).into());
        }
    };
}
pub(crate) use ensure;
