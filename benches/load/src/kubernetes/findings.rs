//! Collects the problems that the Kubernetes workload detects: failed requests, and violations of
//! etcd's guarantees.

use std::collections::BTreeMap;

use prost::Message;

/// Violations beyond this number are counted but not described. The first ones usually explain the
/// rest.
const DESCRIPTIONS_MAX: usize = 20;

/// The errors and violations of one cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// The number of failed requests, by error message. Failures are normal while a member
    /// restarts.
    pub(super) errors: BTreeMap<String, u64>,
    /// Descriptions of the first violations.
    pub(super) descriptions: Vec<String>,
    /// The total number of violations.
    pub(super) violations: u64,
}

impl Findings {
    /// Decodes a response. A malformed response is recorded as a violation, with `request` as its
    /// context.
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

    /// Returns the total number of failed requests.
    pub(super) fn total_errors(&self) -> u64 {
        self.errors.values().sum()
    }
}
