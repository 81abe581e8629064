//! Reads the state of the members' scheduled backups from their metrics, for `etcdctl doctor`.

use futures_util::future::join_all;
use proto::autopilotpb::BackupProblem;
use recovery::BackupProblemKind;

use super::cluster_sample::{ClusterSample, MemberId, SampledMember};
use super::metrics::ScrapedMetrics;
use crate::QueryError;

/// How many seconds late a backup may be before it counts as overdue, if no attempt has failed.
/// This is enough for a full backup of several gigabytes.
const BACKUP_GRACE_S: f64 = 600.0;

/// The state of the scheduled backups of the members that run with `--backup-target`.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The age of the newest backup; `None` if no member has seen one.
    pub age_s: Option<f64>,
    /// The longest `--backup-interval`.
    pub interval_s: f64,
    /// The number of failed attempts since the members started.
    pub failures: u64,
    /// Whether a newer backup should exist.
    pub is_overdue: bool,
}

impl BackupSchedule {
    /// Derives the state from the members' metrics. Returns `None` if no member has a schedule.
    pub fn from_sample(sample: &ClusterSample) -> Option<Self> {
        let all_scrapes = || sample.member_metrics().map(|(_, metrics)| metrics);
        let values = |name| all_scrapes().filter_map(move |scrape| scrape.value(name));
        let age = |scrape: &ScrapedMetrics| scrape.value("etcdd_backup_age_seconds");
        let interval_s = values("etcdd_backup_interval_seconds").reduce(f64::max)?;
        let failures = values("etcdd_backup_failures_total").sum::<f64>() as u64;
        // A member that has seen no backup reports its uptime as the age.
        let with_backup =
            all_scrapes().filter(|scrape| scrape.value("etcdd_backup_exists") > Some(0.0));
        let age_s = with_backup.filter_map(age).reduce(f64::min);
        let overdue_s = match age_s {
            Some(age_s) => age_s - 2.0 * interval_s,
            None => all_scrapes().filter_map(age).fold(0.0, f64::max),
        };
        let is_overdue = overdue_s > if failures > 0 { 0.0 } else { BACKUP_GRACE_S };
        Some(Self { age_s, interval_s, failures, is_overdue })
    }
}

/// Requests the details from each member whose metrics show a backup problem. The metrics omit the
/// details, because the metrics endpoint needs no login.
pub(super) async fn fetch_problems(
    sample: &ClusterSample,
) -> Vec<(MemberId, Result<Vec<BackupProblem>, QueryError>)> {
    let requests = Vec::from_iter(sample.members.iter().map(member_problems));
    join_all(requests).await.into_iter().flatten().collect()
}

/// Returns whether a member's metrics show a backup problem with this `reason`.
pub(super) fn has_backup_problem(metrics: &ScrapedMetrics, reason: BackupProblemKind) -> bool {
    metrics.value_with_label("etcdd_backup_blocked", "reason", reason.name()) > Some(0.0)
}

async fn member_problems(
    member: &SampledMember,
) -> Option<(MemberId, Result<Vec<BackupProblem>, QueryError>)> {
    let metrics = member.metrics.as_ref()?;
    BackupProblemKind::ALL.into_iter().find(|reason| has_backup_problem(metrics, *reason))?;
    let response = member.member_client.as_ref()?.client.backup_facts(Default::default()).await;
    Some((member.id, response.map(|response| response.problems).map_err(QueryError::Client)))
}
