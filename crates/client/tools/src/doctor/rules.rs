//! The rules of `etcdctl doctor`, which evaluate the collected evidence and produce findings. They
//! are pure functions: they send no requests and read no clock.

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
    let mut report = DoctorReport::default();
    let thresholds = &options.thresholds;
    members::check(&evidence, thresholds, &mut report);
    timing::check(&evidence, thresholds, &mut report);
    agreement::check(&evidence, &mut report);
    space::check(&evidence, thresholds, &mut report);
    refusals::check(&evidence, &mut report);
    safety::check(&evidence, options, &mut report);
    report.findings.sort_by_key(|finding| (finding.severity, finding.id));
    // The timeline rule detects a split brain (members whose histories have forked). It runs after
    // the sort, because it puts that finding first and overrides the advice of the others.
    timelines::check(&evidence, &mut report);
    report.survey = Some(evidence.latest);
    report
}

/// Builds the report for a cluster whose members cannot be listed. `scrapes` has the endpoints
/// whose metrics show no leader, or a fault in the journal.
pub(super) fn report_without_members(
    scrapes: &[(String, ScrapedMetrics)],
    list_error: &str,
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
    report.skip("all else", format!("the members cannot be listed: {list_error}"));
    report
}

/// Builds the report for a cluster in which no member is serving yet. `wait_reasons` pairs each
/// endpoint with the reason why its member is still waiting.
pub(super) fn report_while_starting(
    wait_reasons: &[(String, String)],
    list_error: &str,
) -> DoctorReport {
    let mut report = DoctorReport::default();
    let evidence = wait_reasons.iter().map(|(endpoint, wait)| format!("{endpoint} is {wait}"));
    let endpoints = wait_reasons.iter().map(|(endpoint, _)| endpoint);
    report.findings.push(members::quorum_lost_finding(endpoints).with_evidence(evidence));
    report.skip("all else", format!("the members cannot be listed: {list_error}"));
    report
}
