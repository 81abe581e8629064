//! Reports problems that block backups or their pruning, in the log, in metrics and in `etcdctl
//! doctor`.

use std::path::Path;

use host::Incident;
use metrics::Page;
use proto::autopilotpb::BackupProblem;
use recovery::succession::BackupProblemKind;
use tracing::warn;

use crate::pilot::Pilot;

/// The problems that are detected by inspecting the backups in the target.
pub(super) const TARGET_REASONS: [BackupProblemKind; 2] =
    [BackupProblemKind::SecondWriter, BackupProblemKind::Hold];

/// Clears the problems that have one of these `reasons`, and records `problem` instead. Logs it if
/// it is new.
pub(super) fn set(pilot: &Pilot, reasons: &[BackupProblemKind], problem: Option<BackupProblem>) {
    let mut problems = pilot.runtime.backup_problems.lock();
    let is_known = |new: &BackupProblem| problems.iter().any(|it| it.reason == new.reason);
    problem.iter().filter(|it| !is_known(it)).for_each(|problem| log(pilot, problem));
    problems.retain(|it| reasons.iter().all(|reason| reason.name() != it.reason));
    problems.extend(problem);
}

pub(super) fn log(pilot: &Pilot, problem: &BackupProblem) {
    let has_reason = |reason: BackupProblemKind| problem.reason == reason.name();
    let (summary, condition) = if has_reason(BackupProblemKind::Refused) {
        ("the backup target refuses this cluster", "if it replaces the saved one on purpose")
    } else if has_reason(BackupProblemKind::SecondWriter) {
        ("two clusters save to the backup target", "stop the other one; then, against this one")
    } else if has_reason(BackupProblemKind::Hold) {
        ("keeping expired backups, because they may be of another history", "to let them expire")
    } else {
        return;
    };
    let remedy = format!("{condition}, run `{}`", etcdctl_command(&problem.arguments));
    let evidence = problem.evidence.join("; ");
    warn!("reason" = evidence, "remedy" = remedy, "{summary}");
    pilot
        .handle
        .record_incident(&Incident::Backup(summary.to_owned()), &format!("{evidence}; {remedy}"));
}

pub(super) fn write_metrics(pilot: &Pilot, page: &mut Page) {
    let problems = pilot.runtime.backup_problems.lock();
    for reason in BackupProblemKind::ALL.map(BackupProblemKind::name) {
        let is_present = problems.iter().any(|problem| problem.reason == reason);
        page.add("etcdd_backup_blocked", &[("reason", reason)], is_present);
    }
}

/// Formats an `etcdctl` command line, with the arguments quoted for a shell.
pub(super) fn etcdctl_command(arguments: &[String]) -> String {
    let words = arguments.iter().map(|word| datadir::shell_word(Path::new(word)));
    format!("etcdctl {}", Vec::from_iter(words).join(" "))
}
