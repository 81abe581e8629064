//! Doctor rules for limits that reject client requests in an otherwise healthy cluster: prefix
//! quotas, per-user rate limits and the memory limit.

use super::format::restart_command;
use crate::doctor::evidence::Evidence;
use crate::doctor::metrics::ScrapedMetrics;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};

/// A prefix that uses at least this fraction of its quota is probably still rejecting writes.
const FULL_RATIO: f64 = 0.9;

pub(super) fn check(evidence: &Evidence, report: &mut DoctorReport) {
    let memory = restart_command(&evidence.latest, "--memory-limit=SIZE");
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
        ("memory", "purpose", "the memory limit", "raise it, one member at a time", &memory),
    ];
    for (kind, label, limit, advice, command) in limits {
        let name = format!("etcdd_{kind}_refusals_total");
        let (mut members, mut lines, mut is_ongoing) = (Vec::new(), Vec::new(), false);
        for (member, metrics) in evidence.latest.member_metrics() {
            let earlier = evidence.before.member(member.id).and_then(|one| one.metrics.as_ref());
            is_ongoing |=
                earlier.is_some_and(|earlier| earlier.value(&name) < metrics.value(&name));
            let refused: Vec<_> =
                metrics.series(&name).iter().filter(|one| one.value > 0.0).collect();
            members.extend(refused.first().map(|_| member));
            for series in refused {
                let (member_label, count, value) =
                    (member.label(), series.value, series.label(label));
                is_ongoing |= label == "prefix" && is_quota_full(metrics, value);
                let suffix = match value {
                    "" => String::new(),
                    value => format!(", for the {label} {value}"),
                };
                lines.push(format!("{member_label} has refused {count} since its start{suffix}"));
            }
        }
        if !lines.is_empty() {
            let severity = if is_ongoing { Severity::Warning } else { Severity::Info };
            let summary = format!("{limit} has refused requests");
            let finding =
                Finding::new(Check::RequestsRefused, severity, summary).with_members(members);
            report.findings.push(finding.with_evidence(lines).with_advice(advice, command));
        }
    }
}

fn is_quota_full(metrics: &ScrapedMetrics, prefix: &str) -> bool {
    ["bytes", "keys"].into_iter().any(|unit| {
        let quota_metric = |kind: &str| {
            metrics.value_with_label(&format!("etcdd_quota_{kind}_{unit}"), "prefix", prefix)
        };
        quota_metric("used")
            .zip(quota_metric("limit"))
            .is_some_and(|(used, limit)| used >= limit * FULL_RATIO)
    })
}
