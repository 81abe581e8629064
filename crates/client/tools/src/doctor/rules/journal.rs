//! Doctor rules for a cluster that uses a journal: a shared log in PostgreSQL that replaces Raft.
//! These rules take the place of the quorum checks.

use std::collections::BTreeMap;

use super::format::{pluralize, status_command};
use crate::doctor::cluster_sample::{ClusterSample, SampledMember};
use crate::doctor::evidence::Evidence;
use crate::doctor::metrics::ScrapedMetrics;
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};

/// The evidence to show for a fault whose error message is unavailable.
const GENERIC_FAULT_EVIDENCE: &str = "its metric etcdd_journal_healthy is 0";

/// The age, in transactions, at which PostgreSQL's oldest open MVCC snapshot is reported. An old
/// snapshot keeps dead rows from being vacuumed. At this age, finding the journal's last entry
/// reads about 70 database pages instead of 3.
const SNAPSHOT_AGE_MAX: f64 = 5_000.0;

/// The mean append latency that counts as slow, in seconds. This is half of the default election
/// timeout, and an idle leader writes once in that time.
const SLOW_APPEND_S: f64 = 0.5;

pub(super) fn check(evidence: &Evidence, report: &mut DoctorReport) {
    let latest = &evidence.latest;
    let faults = fault_findings(latest);
    let available = pluralize(latest.quorum.available as u64, "available member");
    match (latest.quorum.exists, &evidence.linearizable_read) {
        (false, Err(error)) if faults.is_empty() => {
            let urls = latest.members.iter().flat_map(|member| &member.client_urls);
            let line =
                format!("the cluster has {available}, and a linearizable read fails: {error}");
            report.findings.push(no_leader_finding(urls).with_evidence([line]));
        }
        (_, Err(error)) => report.skip("a linearizable read", error),
        (_, Ok(())) => {
            let leader = latest.members.iter().find(|member| member.is_leader);
            let leader_text = leader
                .map(|leader_member| format!("{} leads; ", leader_member.label()))
                .unwrap_or_default();
            report.facts.push(format!("{leader_text}a journal orders the entries of {available}"));
        }
    }
    report.findings.extend(faults);
    report.findings.extend(check_latency(evidence));
}

fn check_latency(evidence: &Evidence) -> Option<Finding> {
    let (leader, metrics) =
        evidence.latest.member_metrics().find(|(member, _)| member.is_leader)?;
    let finding = |summary| {
        Finding::new(Check::JournalSlow, Severity::Warning, summary).with_members([leader])
    };
    let snapshot_age = metrics.value("etcdd_journal_held_transactions").unwrap_or_default();
    if snapshot_age >= SNAPSHOT_AGE_MAX {
        let line =
            format!("its snapshot is {snapshot_age} transactions old, so the tables cannot shrink");
        let advice = "let it end, and run pg_dump on a standby";
        let command = "psql JOURNAL_URL -c 'SELECT pid, usename, application_name, \
                       age(backend_xmin) FROM pg_stat_activity'";
        let finding = finding("a long transaction is open in the journal's database");
        return Some(finding.with_evidence([line]).with_advice(advice, command));
    }
    let earlier = evidence.first_sample.member(leader.id)?.metrics.as_ref()?.journal_appends()?;
    let appends = metrics.journal_appends()?;
    let count = appends.count.checked_sub(earlier.count).filter(|count| *count > 0)?;
    let mean_s = (appends.sum - earlier.sum) / count as f64;
    (mean_s > SLOW_APPEND_S).then(|| {
        let line = format!("{} took {mean_s:.1}s on average", pluralize(count, "write"));
        let advice = "check the database's disk, its standbys and the network to it";
        finding("the journal's database is slow")
            .with_evidence([line])
            .with_advice(advice, "psql JOURNAL_URL")
    })
}

/// Returns a finding for each kind of fault in these endpoints' metrics. Used when the members
/// cannot be listed.
pub(super) fn faults_from_metrics(scrapes: &[(String, ScrapedMetrics)]) -> Vec<Finding> {
    let mut endpoints_by_kind = BTreeMap::<&str, Vec<&String>>::new();
    for (endpoint, metrics) in scrapes {
        if let Some(kind) = metrics.journal_fault() {
            endpoints_by_kind.entry(kind).or_default().push(endpoint);
        }
    }
    let findings = endpoints_by_kind.into_iter().map(|(kind, endpoints)| {
        let lines =
            endpoints.iter().map(|endpoint| format!("{endpoint}: {GENERIC_FAULT_EVIDENCE}"));
        finding_for_fault(kind, Severity::Critical).with_evidence(lines)
    });
    findings.collect()
}

pub(super) fn no_leader_finding<'a>(urls: impl IntoIterator<Item = &'a String>) -> Finding {
    let advice = "start a member if none runs; otherwise read the logs, because a member leads \
                  only after it has caught up with the journal";
    Finding::new(Check::NoLeader, Severity::Critical, "the cluster has no leader")
        .with_advice(advice, status_command(urls))
}

/// Reports a member that is down. This is only a warning, because no other member depends on it.
pub(super) fn member_down_finding(member: &SampledMember, error: &str) -> Finding {
    let summary = format!("{} does not answer", member.label());
    let advice = "if it runs, add its address to --endpoints; otherwise start another member, and \
                  the leader removes this one by itself";
    Finding::new(Check::MemberDown, Severity::Warning, summary)
        .with_members([member])
        .with_evidence([format!("{}: {error}", member.client_urls.join(","))])
        .with_advice(advice, status_command(&member.client_urls))
}

/// Returns a finding for each kind of journal fault that the members report.
fn fault_findings(latest: &ClusterSample) -> Vec<Finding> {
    let mut members_by_kind = BTreeMap::<&str, Vec<&SampledMember>>::new();
    for (member, metrics) in latest.member_metrics() {
        if let Some(kind) = metrics.journal_fault() {
            members_by_kind.entry(kind).or_default().push(member);
        }
    }
    let findings = members_by_kind.into_iter().map(|(kind, members)| {
        // A follower gets its entries from the leader, so a fault on a follower does not block
        // writes.
        let writes_fail = !latest.quorum.exists || members.iter().any(|member| member.is_leader);
        let severity = if writes_fail { Severity::Critical } else { Severity::Warning };
        let lines = members.iter().copied().map(reported_error);
        finding_for_fault(kind, severity).with_evidence(lines).with_members(members)
    });
    findings.collect()
}

/// Returns the database's error message from the member's status, prefixed with the member's label.
fn reported_error(member: &SampledMember) -> String {
    let mut errors = member.status.iter().flat_map(|status| &status.errors);
    let message = errors.find(|error| error.contains("journal"));
    format!("{}: {}", member.label(), message.map_or(GENERIC_FAULT_EVIDENCE, String::as_str))
}

/// Builds the finding for a fault. `kind` is the `kind` label of the `etcdd_journal_fault` metric.
fn finding_for_fault(kind: &str, severity: Severity) -> Finding {
    let (summary, advice, command) = match kind {
        "unreachable" => (
            "the journal's database cannot be reached",
            "check the database, the network, and locks on its tables; writes resume by themselves",
            "pg_isready --dbname=JOURNAL_URL",
        ),
        "full" => (
            "the journal's database is full",
            "give the database more space; writes resume by themselves",
            "df -h DATABASE_DIRECTORY",
        ),
        "read_only" => (
            "the journal's database is read-only",
            "promote the standby, or name the primary in --journal; writes resume by themselves",
            "psql JOURNAL_URL -c 'SELECT pg_is_in_recovery()' -c 'SHOW transaction_read_only'",
        ),
        "refused" => (
            "the journal's database refuses members",
            "check the user, its password and its rights, and whether a later release of etcdd has \
             migrated the tables",
            "psql JOURNAL_URL",
        ),
        "damaged" => (
            "the journal is damaged",
            "save a snapshot of the member with the highest revision, and restore it into a new \
             journal",
            "etcdctl --endpoints=URL snapshot save FILE",
        ),
        _ => ("the journal has a fault", "read the logs of these members", "psql JOURNAL_URL"),
    };
    Finding::new(Check::JournalFault, severity, summary).with_advice(advice, command)
}
