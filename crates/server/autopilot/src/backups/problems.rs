//! Reports what stops backups or their retention: in the log, in metrics and in `doctor`.

use std::path::Path;

use host::Incident;
use metrics::Page;
use proto::autopilotpb::BackupProblem;
use recovery::succession::ProblemReason;
use tracing::warn;

use crate::pilot::Pilot;

/// The reasons that the content of a target shows.
pub(super) const OF_TARGET: [ProblemReason; 2] = [ProblemReason::SecondWriter, ProblemReason::Hold];

/// Replaces the problems that have these reasons. Logs a problem if it is new.
pub(super) fn set(pilot: &Pilot, reasons: &[ProblemReason], problem: Option<BackupProblem>) {
    let mut problems = pilot.run.backup_problems.lock();
    let is_known = |new: &BackupProblem| problems.iter().any(|it| it.reason == new.reason);
    problem.iter().filter(|it| !is_known(it)).for_each(|problem| log(pilot, problem));
    problems.retain(|it| reasons.iter().all(|reason| reason.name() != it.reason));
    problems.extend(problem);
}

pub(super) fn log(pilot: &Pilot, problem: &BackupProblem) {
    let is = |reason: ProblemReason| problem.reason == reason.name();
    let (what, condition) = if is(ProblemReason::Refused) {
        ("the backup target refuses this cluster", "if it replaces the saved one on purpose")
    } else if is(ProblemReason::SecondWriter) {
        ("two clusters save to the backup target", "stop the other one; then, against this one")
    } else if is(ProblemReason::Hold) {
        ("keeping expired backups, because they may be of another history", "to let them expire")
    } else {
        return;
    };
    let remedy = format!("{condition}, run `{}`", command(&problem.arguments));
    let evidence = problem.evidence.join("; ");
    warn!("reason" = evidence, "remedy" = remedy, "{what}");
    pilot
        .handle
        .record_incident(&Incident::Backup(what.to_owned()), &format!("{evidence}; {remedy}"));
}

pub(super) fn show(pilot: &Pilot, page: &mut Page) {
    let problems = pilot.run.backup_problems.lock();
    for reason in ProblemReason::ALL.map(ProblemReason::name) {
        let is_present = problems.iter().any(|problem| problem.reason == reason);
        page.add("etcdd_backup_blocked", &[("reason", reason)], is_present);
    }
}

/// An `etcdctl` command for a shell.
pub(super) fn command(arguments: &[String]) -> String {
    let words = arguments.iter().map(|word| datadir::shell_word(Path::new(word)));
    format!("etcdctl {}", Vec::from_iter(words).join(" "))
}
