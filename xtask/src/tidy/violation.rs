//! The type with which tidy checks report a broken rule.

use std::fmt;

use super::source::Source;

/// A violation of a rule, and its location.
#[derive(Debug, PartialEq)]
pub(super) struct Violation {
    /// A path relative to the workspace root, followed by `:` and a line number if the violation is
    /// on one line.
    pub(super) location: String,
    pub(super) message: String,
}

impl Violation {
    pub(super) fn new(location: impl Into<String>, message: impl Into<String>) -> Self {
        Self { location: location.into(), message: message.into() }
    }

    pub(super) fn at(source: &Source, line: usize, message: impl Into<String>) -> Self {
        Self::new(format!("{}:{line}", source.path), message)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location, self.message)
    }
}
