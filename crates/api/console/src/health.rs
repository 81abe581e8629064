//! The console's health API calls: `survey` polls the status of every member, and `doctor` runs the
//! checks of `etcdctl doctor`.

use std::time::Duration;

use serde_json::{Value, json};
use tools::doctor::{
    self, BackupSchedule, ClusterAccess, DoctorOptions, DurationHistogram, Finding, MemberCounters,
    MemberState, SampledMember, examine,
};

use crate::cluster::require_cluster;
use crate::json::ConsoleError;
use crate::source::{RequestLogin, SourceKind};

/// How long to wait for each member's status. The UI polls every two seconds.
const POLL_TIMEOUT: Duration = Duration::from_millis(1_500);

const MS_PER_SECOND: f64 = 1e3;

/// Serves the `survey` call: returns the status of every member, and the age of the newest backup.
pub(crate) async fn cluster_report(login: &RequestLogin) -> Result<Value, ConsoleError> {
    let access = access(login)?.with_timeout(POLL_TIMEOUT);
    let report = doctor::sample_cluster(&access).await?;
    let backup = BackupSchedule::from_sample(&report);
    Ok(json!({
        "backup": backup.map(|it| json!({"age_s": it.age_s, "is_overdue": it.is_overdue})),
        "cluster_id": report.cluster_id,
        "answered_by": report.answered_by,
        "leader": report.leader,
        "has_journal": report.has_journal,
        "members": report.members.iter().map(member).collect::<Value>(),
    }))
}

pub(crate) async fn doctor(login: &RequestLogin) -> Result<Value, ConsoleError> {
    let access = access(login)?;
    let options = DoctorOptions::default();
    let report = examine(&access, &options).await?;
    Ok(json!({
        "findings": report.findings.iter().map(finding).collect::<Value>(),
        "facts": report.facts,
        "unchecked": report.unchecked.iter().map(ToString::to_string).collect::<Value>(),
    }))
}

/// Returns the means by which the `doctor` module connects to each member, using the request's
/// credentials.
fn access(login: &RequestLogin) -> Result<ClusterAccess, ConsoleError> {
    require_cluster(login)?;
    let tls = match &login.source.kind {
        SourceKind::Cluster(tls) => tls.as_deref().cloned(),
        SourceKind::File | SourceKind::Member(..) => None,
    };
    let mut access = ClusterAccess::new(login.client.clone(), tls);
    if let Some(render_metrics) = login.source.metrics.clone() {
        access = access.with_local_metrics(move || render_metrics());
    }
    let login = login.clone();
    Ok(access.with_connect(move |url| login.client_at(url).map_err(tools::QueryError::other)))
}

fn member(member: &SampledMember) -> Value {
    let status = member.status.as_ref().map(|status| {
        json!({
            "version": status.version,
            "release": member.release,
            "raft_term": status.term.to_string(),
            "raft_index": status.index.to_string(),
            "revision": status.revision.to_string(),
            "lag": member.lag.unwrap_or_default(),
            "db_bytes": status.size_bytes,
            "db_in_use_bytes": status.used_bytes,
            "quota_bytes": status.quota_bytes,
            "errors": status.errors,
            "answer_ms": member.response_ms.unwrap_or_default(),
        })
    });
    let is_unstarted = member.state == MemberState::Unstarted;
    json!({
        "id": member.id,
        "name": member.name,
        "peer_urls": member.peer_urls,
        "client_urls": member.client_urls,
        "is_learner": member.is_learner,
        "is_replica": member.is_replica,
        "status": status,
        "error": member.problem.as_deref().or(is_unstarted.then_some("it has not started")),
        "is_unknown": member.state == MemberState::Unknown,
        "is_connected": member.is_connected,
        "counters": member.counters.as_ref().map(counters),
    })
}

fn counters(counters: &MemberCounters) -> Value {
    json!({
        "requests": counters.requests,
        "watchers": counters.watchers,
        "leader_changes": counters.leader_changes,
        "latency": histogram(counters.latency.as_ref().or(counters.syncs.as_ref())),
        "latency_of": if counters.latency.is_some() { "requests" } else { "syncs" },
        "round_trips_ms": counters.round_trips_ms,
    })
}

/// Converts a histogram to JSON. A missing histogram becomes an empty one.
fn histogram(histogram: Option<&DurationHistogram>) -> Value {
    let buckets = histogram.into_iter().flat_map(|histogram| &histogram.buckets);
    let buckets =
        buckets.map(|(bound, count)| json!({"le_ms": bound * MS_PER_SECOND, "count": count}));
    json!({
        "buckets": buckets.collect::<Value>(),
        "count": histogram.map_or(0, |histogram| histogram.count),
        "sum_ms": histogram.map_or(0.0, |histogram| histogram.sum * MS_PER_SECOND),
    })
}

fn finding(finding: &Finding) -> Value {
    json!({
        "id": finding.id,
        "severity": finding.severity,
        "summary": finding.summary,
        "evidence": finding.evidence,
        "advice": finding.advice,
        "remedy": finding.command,
    })
}
