//! Doctor rules for what must be equal on all members: versions, settings and keyspace hashes.
//!
//! Each rule adds findings to the report of `etcdctl doctor`. A member's `program` field says
//! whether it runs etcd or etcdd, and is `None` if its metrics could not be read.

use std::collections::BTreeMap;

use go::{format_duration, parse_bool, parse_duration};

use super::format::{reconfigure_command, shell_quote};
use crate::doctor::cluster_sample::{Implementation, SampledMember};
use crate::doctor::evidence::Evidence;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};
use crate::inspect::escape;

/// The flags that should be equal on all members.
const SHARED_FLAGS: [&str; 15] = [
    "audit-log-outputs",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "backup-encrypt-to",
    "backup-interval",
    "backup-keep-for",
    "backup-target",
    "election-timeout",
    "heartbeat-interval",
    "max-learners",
    "max-request-bytes",
    "max-txn-ops",
    "pre-vote",
    "quota-backend-bytes",
    "tls-san",
];

/// The text that is displayed for an empty value.
const UNSET: &str = "no value";

/// Members grouped by a value, such as their version or hash.
#[derive(Default)]
struct MembersByValue<'a>(BTreeMap<String, Vec<&'a SampledMember>>);

pub(super) fn check(evidence: &Evidence, report: &mut DoctorReport) {
    report.facts.extend(release_facts(evidence));
    report.findings.extend(check_versions(evidence));
    report
        .findings
        .extend(SHARED_FLAGS.into_iter().filter_map(|name| check_setting(evidence, name)));
    let runs_etcd = |member: &SampledMember| member.program == Some(Implementation::Etcd);
    if evidence.latest.members.len() > 1 && evidence.latest.members.iter().any(runs_etcd) {
        let reason = "etcd shows only its quota and its command line";
        report.skip("settings from files and variables", reason);
    }
    check_hashes(evidence, report);
}

/// Returns one line per etcdd release, listing the members that run it.
fn release_facts(evidence: &Evidence) -> impl Iterator<Item = String> {
    let mut groups = MembersByValue::default();
    for member in &evidence.latest.members {
        if let Some(release) = &member.release {
            groups.add(release.clone(), member);
        }
    }
    groups.0.into_iter().map(|(release, members)| {
        let labels: Vec<String> = members.into_iter().map(SampledMember::label).collect();
        format!("etcdd {release} runs on {}", labels.join(", "))
    })
}

fn check_versions(evidence: &Evidence) -> Option<Finding> {
    // Several etcdd releases can report the same etcd version. Releases are compared only if every
    // member's metrics are available, because a member without metrics would seem to differ.
    let has_releases =
        evidence.latest.running_members().all(|(member, _)| member.program.is_some());
    let mut groups = MembersByValue::default();
    for (member, status) in evidence.latest.running_members() {
        let version = match member.release.as_ref().filter(|_| has_releases) {
            Some(release) => format!("{} (etcdd {release})", status.version),
            None => status.version.clone(),
        };
        groups.add(version, member);
    }
    let (advice, command) = match evidence.joinable_etcd_version {
        Ok(Some(_)) => ("continue the move, one member at a time", "etcdctl migrate status"),
        _ => (
            "finish the upgrade or the downgrade, one member at a time",
            "etcdctl endpoint status --cluster -w table",
        ),
    };
    let finding = groups.finding(Check::VersionsDiffer, "the members run different versions")?;
    Some(finding.with_advice(advice, command))
}

fn check_setting(evidence: &Evidence, name: &str) -> Option<Finding> {
    let mut groups = MembersByValue::default();
    for member in &evidence.latest.members {
        // For these flags, use only the values that members publish in their metrics. The
        // command line has them in a different format.
        let published = |name: &str| member.metrics.as_ref()?.setting(name);
        let value = match name {
            "audit-log-outputs" | "backup-target" | "tls-san" => published(name).map(str::to_owned),
            _ if name.starts_with("backup-") => published(name)
                .filter(|_| published("backup-target") != Some(""))
                .map(str::to_owned),
            _ => evidence.setting(member, name),
        };
        if let Some(value) = value {
            groups.add(normalize_value(evidence, member, name, value), member);
        }
    }
    let finding = groups.finding(Check::SettingsDiffer, &format!("--{name} differs"))?;
    let majority =
        groups.majority().filter(|value| *value != UNSET && !value.starts_with("sha256:"));
    // Members report only whether they have an audit log, because its path can differ per member.
    let majority = majority.filter(|_| name != "audit-log-outputs");
    let value = shell_quote(&escape(majority.unwrap_or("VALUE").as_bytes()));
    let command = reconfigure_command(&evidence.latest, &format!("--{name}={value}"));
    let advice = match command.starts_with("etcdctl") {
        true => "set one value for all members; `etcdctl config get` shows theirs",
        false => "restart the members with the same value, one at a time",
    };
    Some(finding.with_advice(advice, command))
}

/// Converts a flag value to a canonical form, so that equivalent values compare equal.
fn normalize_value(
    evidence: &Evidence,
    member: &SampledMember,
    name: &str,
    value: String,
) -> String {
    let is_periodic =
        || evidence.setting(member, "auto-compaction-mode").is_none_or(|mode| mode != "revision");
    match name {
        "auto-compaction-retention" if value != "0" && is_periodic() => {
            // A number without a unit means hours.
            let period = parse_duration(&value).or_else(|_| parse_duration(&format!("{value}h")));
            period.map_or(value, format_duration)
        }
        _ if value.is_empty() => UNSET.to_owned(),
        "pre-vote" => parse_bool(&value).map_or(value, |is_on| is_on.to_string()),
        _ => value,
    }
}

fn check_hashes(evidence: &Evidence, report: &mut DoctorReport) {
    // Hashes are comparable only if they cover the same revision range.
    let mut by_range = BTreeMap::<(i64, i64), MembersByValue<'_>>::new();
    for (id, hash) in &evidence.hashes {
        let Some(member) = evidence.latest.member(*id) else { continue };
        match hash {
            Ok(hash) => {
                let groups = by_range.entry((hash.compacted, hash.revision)).or_default();
                groups.add(format!("hash {}", hash.hash), member);
            }
            Err(reason) => report.skip(format!("the hash of {}", member.label()), reason),
        }
    }
    if by_range.len() > 1 {
        report.skip("some hashes", "the members have compacted different revisions");
    }
    for ((_, revision), groups) in by_range {
        let summary = format!("the keys of the members differ at revision {revision}");
        let Some(finding) = groups.finding(Check::HashesDiffer, &summary) else { continue };
        let finding = Finding { severity: Severity::Critical, ..finding };
        // In a cluster that mixes etcd and etcdd, all members of one implementation can be wrong in
        // the same way. So the majority is trusted only in an etcdd-only cluster.
        let is_etcdd_only = matches!(evidence.joinable_etcd_version, Ok(None))
            && groups
                .0
                .values()
                .flatten()
                .all(|grouped_member| grouped_member.program != Some(Implementation::Etcd));
        let outlier = groups.majority().and_then(|_| groups.outliers().first().copied());
        report.findings.push(match outlier.filter(|_| is_etcdd_only) {
            // This cluster keeps its log in PostgreSQL (a "journal") instead of using Raft.
            _ if evidence.latest.has_journal => finding.with_advice(
                "save a snapshot of each member; then stop the members with wrong data, and start \
                 them again with empty directories",
                "etcdctl --endpoints=URL snapshot save FILE",
            ),
            Some(outlier) => finding.with_advice(
                "replace the data of each member that differs from the majority",
                format!("etcdctl member repair {}", outlier.id),
            ),
            None => finding.with_advice(
                "save a snapshot of each member; then remove the members with wrong data, and add \
                 them again with empty directories",
                "etcdctl --endpoints=URL snapshot save FILE",
            ),
        });
    }
}

impl<'a> MembersByValue<'a> {
    fn add(&mut self, value: String, member: &'a SampledMember) {
        self.0.entry(value).or_default().push(member);
    }

    /// Returns the value that more than half of the members have. Read replicas are not counted,
    /// because many of them may have copied their data from the same leader.
    fn majority(&self) -> Option<&str> {
        let count_non_replicas =
            |members: &[&SampledMember]| members.iter().filter(|member| !member.is_replica).count();
        let total: usize = self.0.values().map(Vec::as_slice).map(count_non_replicas).sum();
        let group =
            self.0.iter().find(|(_, members)| count_non_replicas(members.as_slice()) * 2 > total);
        group.map(|(value, _)| value.as_str())
    }

    /// Returns the members outside the majority, or all members if there is no majority.
    fn outliers(&self) -> Vec<&'a SampledMember> {
        let majority = self.majority();
        let others = self.0.iter().filter(|(value, _)| Some(value.as_str()) != majority);
        others.flat_map(|(_, members)| members).copied().collect()
    }

    /// Returns a warning that lists the groups, or `None` if all members agree.
    fn finding(&self, id: Check, summary: &str) -> Option<Finding> {
        let lines = self.0.iter().map(|(value, members)| {
            let labels: Vec<String> = members.iter().map(|member| member.label()).collect();
            format!("{}: {value}", labels.join(", "))
        });
        let finding = Finding::new(id, Severity::Warning, summary);
        (self.0.len() > 1).then(|| finding.with_members(self.outliers()).with_evidence(lines))
    }
}
