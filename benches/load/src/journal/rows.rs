//! The measurements of the `journal` benchmark, which `--rows` selects, and their results.

use clap::ValueEnum;

use crate::metric::{Goal, Metric};
use crate::options::Choice;
use crate::outcome::LoadOutcome;
use crate::runner::Runner;

/// A measurement on PostgreSQL that can be chosen by name. The rows run in this order. Reads come
/// first, because writes leave history in kine's table.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum JournalRow {
    /// Pages of 500 among 100,000 keys.
    Pages,
    /// Linearizable gets of 1,000 clients.
    Gets,
    /// Puts and updates of a single client.
    Put,
    /// Kubernetes' update transaction, of 1,000 clients.
    Updates,
    /// The delay from a put to its event on another member.
    Events,
    /// The database's work for the same load on 1 to 9 members.
    Members,
    /// The database's work for 100 idle clusters.
    Idle,
    /// The database's size and the latency during a long run of updates with compactions.
    Long,
}

impl JournalRow {
    /// Returns whether this measurement also runs against kine.
    pub(super) fn includes_kine(self) -> bool {
        self.shares_store() || self == Self::Events
    }

    /// Returns whether this measurement uses the shared store, which has one server and 100,000
    /// keys.
    pub(super) fn shares_store(self) -> bool {
        matches!(self, Self::Pages | Self::Gets | Self::Put | Self::Updates)
    }
}

/// The result of one measurement for one server.
#[derive(Debug, Default)]
pub(super) struct RowResult {
    pub(super) metrics: Vec<Metric>,
    /// Markdown to append after the table.
    pub(super) details: String,
    pub(super) failed: u64,
    /// The error of the last failed request.
    pub(super) last_failure: Option<String>,
}

impl RowResult {
    /// Adds this result to the report for the current server. kine's failed requests are shown, but
    /// do not fail the run.
    pub(super) fn report(self, row: JournalRow, runner: &mut Runner) {
        let load = &row.name();
        runner.add(load, &self.metrics);
        runner.report.notes.extend(Some(self.details).filter(|text| !text.is_empty()));
        if let Some(reason) = self.last_failure {
            runner.add(load, &[Metric("failed requests", self.failed as f64, Goal::AtMost(0.0))]);
            let text = format!("the last failed request: {reason}");
            if runner.is_tested() {
                runner.add_failure(load, &text)
            } else {
                runner.add_note(load, &text)
            }
        }
    }

    /// Adds the failed requests of a workload.
    pub(super) fn count_failures(&mut self, outcome: &LoadOutcome) {
        self.failed += outcome.failed;
        self.last_failure = outcome.last_failure.clone().or(self.last_failure.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Report;

    #[test]
    fn failed_requests_of_both_servers_are_shown_and_only_those_of_etcdd_fail_the_run() {
        let mut runner = Runner::new(Report::new(vec!["kine".into(), "etcdd".into()], "here"));
        runner.run_rounds("", &[200, 100], 1, |runner, &failed| {
            let last_failure = Some("refused".to_owned());
            RowResult { failed, last_failure, ..RowResult::default() }
                .report(JournalRow::Gets, runner);
            Ok(())
        });
        assert_eq!(runner.report.notes, ["gets, kine: the last failed request: refused"]);
        assert_eq!(runner.report.failures, ["gets, etcdd: the last failed request: refused"]);
        assert!(runner.report.table().contains("| gets | failed requests | 200 | 100 "));
    }
}
