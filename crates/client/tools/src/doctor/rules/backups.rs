//! Rules of `etcdctl doctor` for backups: the members' scheduled backups, and the target passed to
//! `--backup`.
//!
//! The `backup` crate defines targets, chains and tips.

use proto::autopilotpb::BackupProblem;
use recovery::BackupProblemKind;

use super::format::{format_seconds, pluralize, reconfigure_command, shell_quote};
use crate::doctor::access::unix_ms;
use crate::doctor::cluster_sample::ClusterSample;
use crate::doctor::evidence::Evidence;
use crate::doctor::options::{BackupTargetInfo, DoctorOptions, Thresholds};
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};
use crate::doctor::schedule::{BackupSchedule, has_backup_problem};
use crate::inspect::escape;

/// The time, in seconds, within which every member that shares a target notices the first backup in
/// it.
const DISCOVERY_TIME_S: f64 = 15.0;

pub(super) fn check(evidence: &Evidence, options: &DoctorOptions, report: &mut DoctorReport) {
    let latest = &evidence.latest;
    if let Some(schedule) = BackupSchedule::from_sample(latest) {
        check_schedule(schedule, report);
        report.findings.extend(check_backups_readable(latest, schedule));
        report.findings.extend(check_backup_chain(latest));
    } else if latest.has_autopilot() && options.backups.is_none() {
        // Other clusters usually come from etcd, with a backup job that the members cannot see.
        report.findings.push(unscheduled_finding(latest));
    }
    if let Some(backups) = &options.backups {
        check_target(evidence, backups, &options.thresholds, report);
    }
    for (member, problems) in &evidence.backup_problems {
        if let Err(error) = problems {
            report.skip(format!("the backup problems of {member}"), error);
        }
    }
    let target_problems = options.backups.iter().flat_map(|backups| &backups.problem);
    let member_problems = evidence
        .backup_problems
        .iter()
        .flat_map(|(_, member_problem_list)| member_problem_list.iter().flatten());
    for reason in BackupProblemKind::ALL {
        let mut all_problems = member_problems.clone().chain(target_problems.clone());
        let details =
            all_problems.find(|member_problem_list| member_problem_list.reason == reason.name());
        if details.is_some()
            || latest.member_metrics().any(|(_, metrics)| has_backup_problem(metrics, reason))
        {
            report.findings.push(problem_finding(reason, details));
        }
    }
}

fn problem_finding(reason: BackupProblemKind, details: Option<&BackupProblem>) -> Finding {
    let id = match reason {
        BackupProblemKind::Refused => Check::BackupRefused,
        BackupProblemKind::SecondTip => Check::BackupSecondWriter,
        BackupProblemKind::RetiredTip | BackupProblemKind::PruneFailed => Check::BackupRetention,
    };
    let summary = reason.summary();
    let advice = reason.advice();
    let escape_line = |line: &String| escape(line.as_bytes()).replace("\\\"", "\"");
    let evidence = details.map(|problem| problem.evidence.iter().map(escape_line).collect());
    let evidence: Vec<String> = evidence.unwrap_or_else(|| {
        vec![
            "a member's metrics report this problem; run doctor as the \
                 root user to see the details"
                .into(),
        ]
    });
    let arguments =
        details.map(|problem| &problem.arguments[..]).filter(|problem| !problem.is_empty());
    let command = arguments.map_or_else(|| "etcdctl autopilot events".to_owned(), etcdctl_command);
    let severity = if id == Check::BackupRefused { Severity::Critical } else { Severity::Warning };
    Finding::new(id, severity, summary).with_evidence(evidence).with_advice(advice, command)
}

fn etcdctl_command(arguments: &[String]) -> String {
    let quoted = arguments.iter().map(|argument| match argument.split_once('=') {
        Some((flag @ ("--encrypt-to" | "--s3-endpoint"), value)) => {
            format!("{flag}={}", shell_quote(&escape(value.as_bytes())))
        }
        _ => shell_quote(&escape(argument.as_bytes())),
    });
    format!("etcdctl {}", Vec::from_iter(quoted).join(" "))
}

fn unscheduled_finding(latest: &ClusterSample) -> Finding {
    let advice = "schedule backups to a bucket, or to a directory that all members mount; if your \
        own job saves them, pass its target to doctor as --backup";
    Finding::new(Check::BackupUnscheduled, Severity::Warning, "no backups are scheduled")
        .with_evidence(["no member that responds has a backup target".to_owned()])
        .with_advice(advice, reconfigure_command(latest, "--backup-target=TARGET"))
}

fn check_schedule(schedule: BackupSchedule, report: &mut DoctorReport) {
    let state = match schedule.age_s {
        Some(age_s) => format!("the newest scheduled backup is {} old", format_seconds(age_s)),
        None => "no member has seen a scheduled backup yet".to_owned(),
    };
    let state = format!("{state}; the interval is {}", format_seconds(schedule.interval_s));
    let finding = match schedule.age_s {
        _ if !schedule.is_overdue => return report.facts.push(state),
        Some(_) => Finding::new(Check::BackupOld, Severity::Warning, "the scheduled backup is old"),
        None => {
            Finding::new(Check::BackupMissing, Severity::Critical, "there is no scheduled backup")
        }
    };
    let failures = format!("the members report {}", pluralize(schedule.failures, "failed attempt"));
    let advice = "check that each voter has --backup-target, and can write there; the events have \
                  the errors";
    report.findings.push(
        finding.with_evidence([state, failures]).with_advice(advice, "etcdctl autopilot events"),
    );
}

/// Reports members that cannot read the newest backup. Backups would stop if such a member became
/// leader.
fn check_backups_readable(latest: &ClusterSample, schedule: BackupSchedule) -> Option<Finding> {
    let limit_s = schedule.age_s.filter(|_| !schedule.is_overdue)? + 2.0 * schedule.interval_s;
    let failing = latest.member_metrics().filter(|(_, metrics)| {
        let age_s = metrics.value("etcdd_backup_age_seconds");
        // A member that has seen no backup reports its uptime as the age, and polls the target
        // every few seconds.
        let has_polled = age_s.is_some_and(|uptime_s| uptime_s > DISCOVERY_TIME_S)
            && schedule.age_s > Some(DISCOVERY_TIME_S)
            || metrics.value("etcdd_backup_failures_total") > Some(0.0);
        age_s > Some(limit_s) || metrics.value("etcdd_backup_exists") == Some(0.0) && has_polled
    });
    let members = Vec::from_iter(failing.map(|(member, _)| member));
    members.first()?;
    let evidence = members
        .iter()
        .map(|failing_member| format!("{} fails to read the newest one", failing_member.label()));
    let advice = "all members must share one target: check that it is mounted on each machine, \
        including the one that saves backups, and that the members run with the same user ID on \
        all machines";
    let finding = Finding::new(Check::BackupMissing, Severity::Warning, "members lack the backups");
    Some(
        finding
            .with_evidence(evidence)
            .with_members(members)
            .with_advice(advice, "etcdctl autopilot events"),
    )
}

fn check_backup_chain(latest: &ClusterSample) -> Option<Finding> {
    let (member, _) = latest
        .member_metrics()
        .find(|(_, metrics)| metrics.value("etcdd_backup_chain_broken") > Some(0.0))?;
    let line = format!("{} has found a missing or damaged file within a day", member.label());
    let advice = "a full backup replaces the chain, but its times may not be restorable; check \
        the target's storage";
    let finding = Finding::new(Check::BackupBroken, Severity::Warning, "a backup chain was broken");
    Some(finding.with_evidence([line]).with_advice(advice, "etcdctl autopilot events"))
}

fn check_target(
    evidence: &Evidence,
    backups: &BackupTargetInfo,
    thresholds: &Thresholds,
    report: &mut DoctorReport,
) {
    let latest = &evidence.latest;
    let target = escape(backups.target.as_bytes());
    if let Err(error) = &evidence.timeline {
        report.skip("the timeline of the backups", error);
    }
    let is_from_other_cluster =
        backups.cluster_id.as_ref().is_some_and(|id| *id != latest.cluster_id);
    // The target was read before the members were sampled. So if the leader's revision is below
    // that of the newest backup, writes were lost. A follower may just be lagging.
    let has_lost_writes = latest
        .running_members()
        .any(|(member, it)| it.leader == Some(member.id) && it.revision < backups.revision);
    let is_forked = evidence
        .timeline
        .iter()
        .any(|cluster_timeline| cluster_timeline.compare(&backups.timeline).differs());
    let save_command = |flags: &[String]| {
        let base_arguments = ["backup", "save", &backups.target].map(String::from);
        etcdctl_command(&[&base_arguments, flags, &backups.save_flags].concat())
    };
    let finding = match &backups.newest {
        Err(error) => Finding::new(Check::BackupMissing, Severity::Critical, "there is no backup")
            .with_evidence([format!("{target}: {error}")]),
        Ok(_) if is_from_other_cluster || is_forked || has_lost_writes => {
            // The message below says that the newest backup belongs to another cluster, belongs to
            // another timeline of this cluster, or has a higher revision than this cluster.
            let relation = match (is_from_other_cluster, is_forked) {
                (true, _) => "not of",
                (_, true) => "of another timeline of",
                _ => "ahead of",
            };
            let line =
                format!("the newest one in {target} is {relation} cluster {}", latest.cluster_id);
            let summary = "there is no backup of this cluster";
            let finding = Finding::new(Check::BackupMissing, Severity::Critical, summary);
            let advice = "configure a separate target for this cluster; run the command below only \
                          if this cluster replaces the backed-up cluster, whose tip it retires";
            let finding = finding
                .with_evidence([line])
                .with_advice(advice, save_command(&["--new-cluster".into()]));
            return report.findings.push(finding);
        }
        Ok(time) => {
            let age_s = (latest.time_ms - unix_ms(*time)).max(0) as f64 / 1e3;
            let age = format!("the newest backup in {target} is {} old", format_seconds(age_s));
            if age_s <= thresholds.backup_age.as_secs_f64() {
                return report.facts.push(age);
            }
            Finding::new(Check::BackupOld, Severity::Warning, "the backup is old")
                .with_evidence([age])
        }
    };
    if BackupSchedule::from_sample(latest).is_some() {
        // Do not suggest a manual backup: it could put plaintext into a target for encrypted
        // backups.
        let advice =
            "compare this target with --backup-target of the members, and read their events";
        return report.findings.push(finding.with_advice(advice, "etcdctl autopilot events"));
    }
    report.findings.push(
        finding.with_advice("save a backup, and repeat that with a timer", save_command(&[])),
    );
}
