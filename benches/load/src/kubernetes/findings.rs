//! Problems that clients find: failed requests, and violations of guarantees.

use std::collections::BTreeMap;

use prost::Message;

/// The texts of further violations are dropped. The first ones usually explain the others.
const DESCRIPTIONS_MAX: usize = 20;

/// Errors and violations of one system.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// The number of failed requests for each reason. Failures are normal while a member restarts.
    pub(super) errors: BTreeMap<String, u64>,
    /// Descriptions of the first violations.
    pub(super) descriptions: Vec<String>,
    /// How many violations there are.
    pub(super) violations: u64,
}

impl Findings {
    /// Decodes the response to a request. A malformed one is a violation.
    pub(super) fn decode<M: Message + Default>(
        &mut self,
        request: &str,
        bytes: &[u8],
    ) -> Option<M> {
        let text = |error| format!("cannot decode the response to {request}: {error}");
        M::decode(bytes).map_err(|error| self.add_violation(|| text(error))).ok()
    }

    pub(super) fn add_error(&mut self, reason: impl Into<String>) {
        *self.errors.entry(reason.into()).or_default() += 1;
    }

    pub(super) fn add_violation(&mut self, text: impl FnOnce() -> String) {
        self.violations += 1;
        if self.descriptions.len() < DESCRIPTIONS_MAX {
            self.descriptions.push(text());
        }
    }

    /// How many requests failed, for any reason.
    pub(super) fn total_errors(&self) -> u64 {
        self.errors.values().sum()
    }
}
