//! The backups that members save by themselves, as their metrics show them.

use futures_util::future::join_all;
use proto::autopilotpb::BackupProblem;
use recovery::succession::BackupProblemKind;

use super::member_states::{Member, MemberId, Survey};
use super::metrics::Metrics;
use crate::QueryError;

/// The time that one backup may take if no attempt has failed. It covers a full one of gigabytes.
const SAVING_S: f64 = 600.0;

/// The state of the backups of members with `--backup-target`.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The age of the newest backup; `None` if no member has seen one.
    pub age_s: Option<f64>,
    /// The longest `--backup-interval`.
    pub interval_s: f64,
    /// The attempts that have failed since the members have started.
    pub failures: u64,
    /// Whether a newer backup should exist.
    pub is_overdue: bool,
}

impl BackupSchedule {
    /// `None` if no member shows a schedule.
    pub fn of(survey: &Survey) -> Option<Self> {
        let pages = || survey.measured().map(|(_, metrics)| metrics);
        let all = |name| pages().filter_map(move |page| page.value(name));
        let age = |page: &Metrics| page.value("etcdd_backup_age_seconds");
        let interval_s = all("etcdd_backup_interval_seconds").reduce(f64::max)?;
        let failures = all("etcdd_backup_failures_total").sum::<f64>() as u64;
        // A member that has seen no backup shows the time since its start instead of an age.
        let informed = pages().filter(|page| page.value("etcdd_backup_exists") > Some(0.0));
        let age_s = informed.filter_map(age).reduce(f64::min);
        let late_s = match age_s {
            Some(age_s) => age_s - 2.0 * interval_s,
            None => pages().filter_map(age).fold(0.0, f64::max),
        };
        let is_overdue = late_s > if failures > 0 { 0.0 } else { SAVING_S };
        Some(Self { age_s, interval_s, failures, is_overdue })
    }
}

/// Asks the members whose metrics show a problem. Metrics need no login, so they have no details.
pub(super) async fn problems(
    survey: &Survey,
) -> Vec<(MemberId, Result<Vec<BackupProblem>, QueryError>)> {
    let asking = Vec::from_iter(survey.members.iter().map(problems_of));
    join_all(asking).await.into_iter().flatten().collect()
}

/// Whether a member's metrics show a problem with this reason.
pub(super) fn is_blocked(page: &Metrics, reason: BackupProblemKind) -> bool {
    page.labeled("etcdd_backup_blocked", "reason", reason.name()) > Some(0.0)
}

async fn problems_of(
    member: &Member,
) -> Option<(MemberId, Result<Vec<BackupProblem>, QueryError>)> {
    let page = member.metrics.as_ref()?;
    BackupProblemKind::ALL.into_iter().find(|reason| is_blocked(page, *reason))?;
    let facts = member.contact.as_ref()?.client.backup_facts(Default::default()).await;
    Some((member.id, facts.map(|facts| facts.problems).map_err(QueryError::Client)))
}
