//! Scheduled backups, and the target that `--backup` names.

use proto::autopilotpb::BackupProblem;
use recovery::succession::BackupProblemKind;

use super::words::{counted, shell_word, span};
use crate::doctor::access::unix_ms;
use crate::doctor::evidence::Evidence;
use crate::doctor::member_states::Survey;
use crate::doctor::options::{Backups, DoctorOptions, Thresholds};
use crate::doctor::report::{Check, Finding, Report, Severity};
use crate::doctor::schedule::{BackupSchedule, is_blocked};
use crate::inspect::escape;

/// After so many seconds, each member that shares the target has seen its first backup.
const LOOKED_AFTER_S: f64 = 15.0;

pub(super) fn check(evidence: &Evidence, options: &DoctorOptions, report: &mut Report) {
    let now = &evidence.now;
    if let Some(schedule) = BackupSchedule::of(now) {
        scheduled_backup(schedule, report);
        report.findings.extend(unread_backups(now, schedule));
        report.findings.extend(broken_backups(now));
    }
    if let Some(backups) = &options.backups {
        backup(evidence, backups, &options.thresholds, report);
    }
    for (member, problems) in &evidence.backup_problems {
        if let Err(why) = problems {
            report.skip(format!("the backup problems of {member}"), why);
        }
    }
    let of_target = options.backups.iter().flat_map(|backups| backups.problem.iter().flatten());
    let of_members = evidence.backup_problems.iter().flat_map(|(_, it)| it.iter().flatten());
    for reason in BackupProblemKind::ALL {
        let mut known = of_members.clone().chain(of_target.clone());
        let details = known.find(|it| it.reason == reason.name());
        if details.is_some() || now.measured().any(|(_, page)| is_blocked(page, reason)) {
            report.findings.push(blocked(reason, details));
        }
    }
}

fn blocked(reason: BackupProblemKind, details: Option<&BackupProblem>) -> Finding {
    let (id, summary, advice) = match reason {
        BackupProblemKind::Refused => (
            Check::BackupRefused,
            "the backup target refuses this cluster",
            "give a drill or a copy a target of its own; run the command only if this cluster \
             replaces the saved one, whose backups then expire",
        ),
        BackupProblemKind::SecondWriter => (
            Check::BackupSecondWriter,
            "two writers save to the backup target",
            "stop the other cluster, or give it a target of its own; then run the command against \
             the cluster that you keep",
        ),
        BackupProblemKind::Hold => (
            Check::BackupRetention,
            "retention holds the backups of an earlier history",
            "if no copy of this cluster saves there, and you need none of the lost writes, let \
             these backups expire",
        ),
        BackupProblemKind::PruneFailed => (
            Check::BackupRetention,
            "expired backups cannot be deleted",
            "let the members delete in the target; they retry at least once a day",
        ),
    };
    let shown = |line: &String| escape(line.as_bytes()).replace("\\\"", "\"");
    let evidence = details.map(|it| it.evidence.iter().map(shown).collect());
    let evidence: Vec<String> =
        evidence.unwrap_or_else(|| vec!["a member's metrics show it; details need root".into()]);
    let arguments = details.map(|it| &it.arguments[..]).filter(|it| !it.is_empty());
    let command = arguments.map_or_else(|| "etcdctl autopilot events".to_owned(), command);
    let severity = if id == Check::BackupRefused { Severity::Critical } else { Severity::Warning };
    Finding::new(id, severity, summary).because(evidence).mend(advice, command)
}

fn command(arguments: &[String]) -> String {
    let words = arguments.iter().map(|word| match word.split_once('=') {
        Some((flag @ ("--encrypt-to" | "--s3-endpoint"), value)) => {
            format!("{flag}={}", shell_word(&escape(value.as_bytes())))
        }
        _ => shell_word(&escape(word.as_bytes())),
    });
    format!("etcdctl {}", Vec::from_iter(words).join(" "))
}

fn scheduled_backup(schedule: BackupSchedule, report: &mut Report) {
    let state = match schedule.age_s {
        Some(age_s) => format!("the newest scheduled backup is {} old", span(age_s)),
        None => "no member has seen a scheduled backup yet".to_owned(),
    };
    let state = format!("{state}; the interval is {}", span(schedule.interval_s));
    let finding = match schedule.age_s {
        _ if !schedule.is_overdue => return report.facts.push(state),
        Some(_) => Finding::new(Check::BackupOld, Severity::Warning, "the scheduled backup is old"),
        None => {
            Finding::new(Check::BackupMissing, Severity::Critical, "there is no scheduled backup")
        }
    };
    let failures = format!("the members report {}", counted(schedule.failures, "failed attempt"));
    let advice = "check that each voter has --backup-target, and can write there; the events have \
                  the errors";
    report
        .findings
        .push(finding.because([state, failures]).mend(advice, "etcdctl autopilot events"));
}

/// Backups would end when such a member leads.
fn unread_backups(now: &Survey, schedule: BackupSchedule) -> Option<Finding> {
    let limit_s = schedule.age_s.filter(|_| !schedule.is_overdue)? + 2.0 * schedule.interval_s;
    let failing = now.measured().filter(|(_, page)| {
        let age_s = page.value("etcdd_backup_age_seconds");
        // A member without a backup shows its uptime, and looks for one every few seconds.
        let has_looked = age_s.is_some_and(|uptime_s| uptime_s > LOOKED_AFTER_S)
            && schedule.age_s > Some(LOOKED_AFTER_S)
            || page.value("etcdd_backup_failures_total") > Some(0.0);
        age_s > Some(limit_s) || page.value("etcdd_backup_exists") == Some(0.0) && has_looked
    });
    let members = Vec::from_iter(failing.map(|(member, _)| member));
    members.first()?;
    let evidence = members.iter().map(|it| format!("{} fails to read the newest one", it.label()));
    let advice = "all members must share one target: check its mount on each machine, also on the \
        one that saves, and give the members' user one ID on all machines";
    let finding = Finding::new(Check::BackupMissing, Severity::Warning, "members lack the backups");
    Some(finding.because(evidence).of(members).mend(advice, "etcdctl autopilot events"))
}

fn broken_backups(now: &Survey) -> Option<Finding> {
    let (member, _) =
        now.measured().find(|(_, page)| page.value("etcdd_backup_chain_broken") > Some(0.0))?;
    let line = format!("{} has found a missing or damaged file within a day", member.label());
    let advice = "a full backup replaces the chain, but its times may not be restorable; check \
        the target's storage";
    let finding = Finding::new(Check::BackupBroken, Severity::Warning, "a backup chain was broken");
    Some(finding.because([line]).mend(advice, "etcdctl autopilot events"))
}

fn backup(evidence: &Evidence, backups: &Backups, thresholds: &Thresholds, report: &mut Report) {
    let (now, target) = (&evidence.now, escape(backups.target.as_bytes()));
    if let Err(why) = &evidence.timeline {
        report.skip("the timeline of the backups", why);
    }
    // A target without any readable backup is a finding.
    if let (Ok(_), Err(why)) = (&backups.newest, &backups.problem) {
        report.skip("the holds of the backups", why);
    }
    let is_foreign = backups.cluster_id.as_ref().is_some_and(|id| *id != now.cluster_id);
    // The backups were read before the members, and only a leader has every revision.
    let has_lost_writes =
        now.up().any(|(member, it)| it.leader == Some(member.id) && it.revision < backups.revision);
    let is_forked = evidence.timeline.iter().any(|own| own.compare(&backups.timeline).differs());
    let save = |flags: &[String]| {
        let words = ["backup", "save", &backups.target].map(String::from);
        command(&[&words, flags, &backups.save_flags].concat())
    };
    let finding = match &backups.newest {
        Err(why) => Finding::new(Check::BackupMissing, Severity::Critical, "there is no backup")
            .because([format!("{target}: {why}")]),
        Ok(_) if is_foreign || is_forked || has_lost_writes => {
            let how = match (is_foreign, is_forked) {
                (true, _) => "not of",
                (_, true) => "of another timeline of",
                _ => "ahead of",
            };
            let line = format!("the newest one in {target} is {how} cluster {}", now.cluster_id);
            let summary = "there is no backup of this cluster";
            let finding = Finding::new(Check::BackupMissing, Severity::Critical, summary);
            let advice = "give this cluster a target of its own; run the command only if it \
                          replaces the saved one, whose backups then expire";
            let finding = finding.because([line]).mend(advice, save(&["--new-cluster".into()]));
            return report.findings.push(finding);
        }
        Ok(time) => {
            let age_s = (now.time_ms - unix_ms(*time)).max(0) as f64 / 1e3;
            let age = format!("the newest backup in {target} is {} old", span(age_s));
            if age_s <= thresholds.backup_age.as_secs_f64() {
                return report.facts.push(age);
            }
            Finding::new(Check::BackupOld, Severity::Warning, "the backup is old").because([age])
        }
    };
    if BackupSchedule::of(now).is_some() {
        // A backup by hand could put plain data into a target for encrypted backups.
        let advice =
            "compare this target with --backup-target of the members, and read their events";
        return report.findings.push(finding.mend(advice, "etcdctl autopilot events"));
    }
    report.findings.push(finding.mend("save a backup, and repeat that with a timer", save(&[])));
}
