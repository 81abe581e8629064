//! The result of a check that fails.

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub(crate) String);

/// The beginning of all violations that the search for an order finds.
const NOT_LINEARIZABLE: &str = "no order explains";

impl Violation {
    /// No order of the clients' calls explains this.
    pub(crate) fn not_linearizable(call: &str) -> Self {
        Self(format!("{NOT_LINEARIZABLE} {call}"))
    }

    /// Whether the search for an order has found this violation.
    #[must_use]
    pub fn is_linearizability(&self) -> bool {
        self.0.starts_with(NOT_LINEARIZABLE)
    }

    /// A violation with this description.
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
