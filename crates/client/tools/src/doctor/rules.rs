//! Turns evidence into findings. These functions send no request, and read no clock.

mod agreement;
mod backups;
mod format;
mod journal;
mod members;
mod refusals;
mod safety;
mod space;
mod timelines;
mod timing;

#[cfg(test)]
mod tests;

use super::evidence::Evidence;
use super::metrics::ScrapedMetrics;
use super::options::DoctorOptions;
use super::report::DoctorReport;

pub(super) fn build_report(evidence: Evidence, options: &DoctorOptions) -> DoctorReport {
    let (mut report, thresholds) = (DoctorReport::default(), &options.thresholds);
    members::check(&evidence, thresholds, &mut report);
    timing::check(&evidence, thresholds, &mut report);
    agreement::check(&evidence, &mut report);
    space::check(&evidence, thresholds, &mut report);
    refusals::check(&evidence, &mut report);
    safety::check(&evidence, options, &mut report);
    report.findings.sort_by_key(|finding| (finding.severity, finding.id));
    timelines::check(&evidence, &mut report);
    report.survey = Some(evidence.latest);
    report
}

/// The report if the members cannot be listed. The pages of these endpoints show that they have no
/// leader, or a fault of the journal.
pub(super) fn report_without_members(
    scrapes: &[(String, ScrapedMetrics)],
    why: &str,
) -> DoctorReport {
    let mut report = DoctorReport::default();
    let endpoints = || scrapes.iter().map(|(endpoint, _)| endpoint);
    let evidence = endpoints().map(|endpoint| format!("{endpoint} has no leader"));
    report.findings = journal::faults_from_metrics(scrapes);
    if !scrapes.iter().any(|(_, metrics)| metrics.has_journal()) {
        report.findings.push(members::quorum_lost_finding(endpoints()).with_evidence(evidence));
    } else if report.findings.is_empty() {
        report.findings.push(journal::no_leader_finding(endpoints()).with_evidence(evidence));
    }
    report.skip("all else", format!("the members cannot be listed: {why}"));
    report
}

/// The report if no member serves yet. Each of these endpoints says what it waits for.
pub(super) fn report_while_starting(wait_reasons: &[(String, String)], why: &str) -> DoctorReport {
    let mut report = DoctorReport::default();
    let evidence = wait_reasons.iter().map(|(endpoint, wait)| format!("{endpoint} is {wait}"));
    let endpoints = wait_reasons.iter().map(|(endpoint, _)| endpoint);
    report.findings.push(members::quorum_lost_finding(endpoints).with_evidence(evidence));
    report.skip("all else", format!("the members cannot be listed: {why}"));
    report
}
