//! What a check reports.

use std::fmt;

use super::source::Source;

/// A place that breaks a rule.
#[derive(Debug, PartialEq)]
pub(super) struct Complaint {
    /// A path relative to the workspace's root. `:` and a line number follow if the complaint is
    /// about one line.
    pub(super) place: String,
    pub(super) what: String,
}

impl Complaint {
    pub(super) fn new(place: impl Into<String>, what: impl Into<String>) -> Self {
        Self { place: place.into(), what: what.into() }
    }

    pub(super) fn at(source: &Source, line: usize, what: impl Into<String>) -> Self {
        Self::new(format!("{}:{line}", source.path), what)
    }
}

impl fmt::Display for Complaint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.what)
    }
}
