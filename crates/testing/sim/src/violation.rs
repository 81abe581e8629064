//! The result of a check that fails.

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub(crate) String);

/// The beginning of all violations that the search for an order finds.
const NO_ORDER: &str = "no order explains";

impl Violation {
    /// No order of the clients' calls explains this.
    pub(crate) fn no_order(this: &str) -> Self {
        Self(format!("{NO_ORDER} {this}"))
    }

    /// Whether the search for an order has found this violation.
    #[must_use]
    pub fn is_of_order(&self) -> bool {
        self.0.starts_with(NO_ORDER)
    }

    /// A violation with this description.
    #[must_use]
    pub fn new(words: &str) -> Self {
        Self(words.into())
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
