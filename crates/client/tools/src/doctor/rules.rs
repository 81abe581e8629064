//! Turns evidence into findings. These functions send no request, and read no clock.

mod agreement;
mod backups;
mod journal;
mod members;
mod refusals;
mod safety;
mod space;
mod timelines;
mod timing;
mod words;

#[cfg(test)]
mod tests;

use super::evidence::Evidence;
use super::metrics::Metrics;
use super::options::DoctorOptions;
use super::report::Report;

pub(super) fn report(evidence: Evidence, options: &DoctorOptions) -> Report {
    let (mut report, thresholds) = (Report::default(), &options.thresholds);
    members::check(&evidence, thresholds, &mut report);
    timing::check(&evidence, thresholds, &mut report);
    agreement::check(&evidence, &mut report);
    space::check(&evidence, thresholds, &mut report);
    refusals::check(&evidence, &mut report);
    safety::check(&evidence, options, &mut report);
    report.findings.sort_by_key(|finding| (finding.severity, finding.id));
    timelines::check(&evidence, &mut report);
    report.survey = Some(evidence.now);
    report
}

/// The report if the members cannot be listed. The pages of these endpoints show that they have no
/// leader, or a fault of the journal.
pub(super) fn without_members(pages: &[(String, Metrics)], why: &str) -> Report {
    let mut report = Report::default();
    let endpoints = || pages.iter().map(|(endpoint, _)| endpoint);
    let evidence = endpoints().map(|endpoint| format!("{endpoint} has no leader"));
    report.findings = journal::faults_at(pages);
    if !pages.iter().any(|(_, metrics)| metrics.has_journal()) {
        report.findings.push(members::quorum_lost(endpoints()).because(evidence));
    } else if report.findings.is_empty() {
        report.findings.push(journal::no_leader(endpoints()).because(evidence));
    }
    report.skip("all else", format!("the members cannot be listed: {why}"));
    report
}

/// The report if no member serves yet. Each of these endpoints says what it waits for.
pub(super) fn while_starting(waits: &[(String, String)], why: &str) -> Report {
    let mut report = Report::default();
    let evidence = waits.iter().map(|(endpoint, wait)| format!("{endpoint} is {wait}"));
    let endpoints = waits.iter().map(|(endpoint, _)| endpoint);
    report.findings.push(members::quorum_lost(endpoints).because(evidence));
    report.skip("all else", format!("the members cannot be listed: {why}"));
    report
}
