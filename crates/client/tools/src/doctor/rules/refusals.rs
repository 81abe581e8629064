//! Limits that refuse the requests of clients in a cluster that is otherwise healthy.

use super::words::restart;
use crate::doctor::evidence::Evidence;
use crate::doctor::metrics::Metrics;
use crate::doctor::report::{Check, Finding, Report, Severity};

/// A prefix that uses this part of its quota probably still refuses writes.
const FULL_SHARE: f64 = 0.9;

pub(super) fn check(evidence: &Evidence, report: &mut Report) {
    let memory = restart(&evidence.now, "--memory-limit=SIZE");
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
        let (mut members, mut lines, mut lasts) = (Vec::new(), Vec::new(), false);
        for (member, metrics) in evidence.now.measured() {
            let earlier = evidence.before.member(member.id).and_then(|one| one.metrics.as_ref());
            lasts |= earlier.is_some_and(|earlier| earlier.value(&name) < metrics.value(&name));
            let refused: Vec<_> =
                metrics.series(&name).iter().filter(|one| one.value > 0.0).collect();
            members.extend(refused.first().map(|_| member));
            for series in refused {
                let (who, count, value) = (member.label(), series.value, series.label(label));
                lasts |= label == "prefix" && is_full(metrics, value);
                let whose = match value {
                    "" => String::new(),
                    value => format!(", for the {label} {value}"),
                };
                lines.push(format!("{who} has refused {count} since its start{whose}"));
            }
        }
        if !lines.is_empty() {
            let severity = if lasts { Severity::Warning } else { Severity::Info };
            let summary = format!("{limit} has refused requests");
            let finding = Finding::new(Check::RequestsRefused, severity, summary).of(members);
            report.findings.push(finding.because(lines).mend(advice, command));
        }
    }
}

fn is_full(metrics: &Metrics, prefix: &str) -> bool {
    ["bytes", "keys"].into_iter().any(|unit| {
        let of =
            |what: &str| metrics.labeled(&format!("etcdd_quota_{what}_{unit}"), "prefix", prefix);
        of("used").zip(of("limit")).is_some_and(|(used, limit)| used >= limit * FULL_SHARE)
    })
}
