//! Rules of `etcdctl doctor` for limits that reject client requests in an otherwise healthy
//! cluster: prefix quotas, per-user rate limits and the memory limit.

use proto::limitspb::PrefixQuota;

use super::format::restart_command;
use crate::doctor::evidence::Evidence;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};

/// A prefix that uses at least this fraction of its quota is probably still rejecting writes.
const FULL_RATIO: f64 = 0.9;

pub(super) fn check(evidence: &Evidence, report: &mut DoctorReport) {
    let raise_memory_command = restart_command(&evidence.latest, "--memory-limit=SIZE");
    // Each entry has the kind of limit as it appears in the metric's name, the metric label that
    // identifies what was limited, the limit's name in the report, the advice, and the suggested
    // command.
    let limits = [
        (
            "quota",
            "prefix",
            "a quota",
            "delete keys, or raise the quota with `etcdctl quota set PREFIX --keys=KEYS`",
            "etcdctl quota list",
        ),
        (
            "user",
            "user",
            "a user's limit",
            "slow the user down, or run `etcdctl limit set USER --requests-per-second=RATE`",
            "etcdctl limit list",
        ),
        (
            "memory",
            "purpose",
            "the memory limit",
            "raise it, one member at a time",
            &raise_memory_command,
        ),
    ];
    for (kind, label_name, limit_name, advice, command) in limits {
        let metric_name = format!("etcdd_{kind}_refusals_total");
        let mut members = Vec::new();
        let mut lines = Vec::new();
        let mut is_ongoing = false;
        for (member, metrics) in evidence.latest.member_metrics() {
            let earlier = evidence
                .first_sample
                .member(member.id)
                .and_then(|candidate| candidate.metrics.as_ref());
            is_ongoing |= earlier
                .is_some_and(|earlier| earlier.value(&metric_name) < metrics.value(&metric_name));
            let nonzero_series: Vec<_> = metrics
                .series(&metric_name)
                .iter()
                .filter(|candidate| candidate.value > 0.0)
                .collect();
            members.extend(nonzero_series.first().map(|_| member));
            for series in nonzero_series {
                let member_label = member.label();
                let count = series.value;
                let value = series.label(label_name);
                is_ongoing |= label_name == "prefix" && has_full_quota(evidence, value);
                let suffix = match value {
                    "" => String::new(),
                    value => format!(", for the {label_name} {value}"),
                };
                lines.push(format!("{member_label} has refused {count} since its start{suffix}"));
            }
        }
        if !lines.is_empty() {
            let severity = if is_ongoing { Severity::Warning } else { Severity::Info };
            let summary = format!("{limit_name} has refused requests");
            let finding =
                Finding::new(Check::RequestsRefused, severity, summary).with_members(members);
            report.findings.push(finding.with_evidence(lines).with_advice(advice, command));
        }
    }
}

/// Returns whether the quota of `prefix` is nearly full. Metrics that hide the prefixes give an
/// empty one, which stands for any quota.
fn has_full_quota(evidence: &Evidence, prefix: &str) -> bool {
    let is_full = |quota: &PrefixQuota| {
        let usages = [(quota.bytes, quota.bytes_max), (quota.keys, quota.keys_max)];
        usages
            .iter()
            .any(|(used, max)| max.is_some_and(|max| *used as f64 >= max as f64 * FULL_RATIO))
    };
    let is_named = |quota: &&PrefixQuota| {
        prefix.is_empty() || quota.prefix.escape_ascii().to_string() == prefix
    };
    evidence.quotas.iter().flatten().filter(is_named).any(is_full)
}
