//! Reports the problems that block backups or their pruning until an operator acts. They appear in
//! the log, in the metrics and in `etcdctl doctor`.

use std::path::Path;

use host::Incident;
use metrics::Page;
use proto::autopilotpb::BackupProblem;
use recovery::BackupProblemKind;
use tracing::warn;

use crate::pilot::Pilot;

/// The kinds of problems that a listing of the backup target shows.
pub(super) const TIP_PROBLEM_KINDS: [BackupProblemKind; 2] =
    [BackupProblemKind::SecondTip, BackupProblemKind::RetiredTip];

/// Clears all recorded problems of the given `kinds`, and then records `problem`, if there is one.
/// Logs `problem` unless one of its kind was already recorded.
pub(super) fn set(pilot: &Pilot, kinds: &[BackupProblemKind], problem: Option<BackupProblem>) {
    let mut problems = pilot.keyspace.backup_problems.lock();
    let is_known = |new: &BackupProblem| problems.iter().any(|entry| entry.reason == new.reason);
    problem.iter().filter(|entry| !is_known(entry)).for_each(|problem| log(pilot, problem));
    problems.retain(|entry| kinds.iter().all(|reason| reason.name() != entry.reason));
    problems.extend(problem);
}

/// Logs a problem together with the command that fixes it, and records it as a cluster event.
pub(super) fn log(pilot: &Pilot, problem: &BackupProblem) {
    let kind = BackupProblemKind::named(&problem.reason);
    let Some(kind) = kind.filter(|kind| TIP_PROBLEM_KINDS.contains(kind)) else { return };
    let summary = kind.summary();
    let remedy = format!("{}: run `{}`", kind.advice(), etcdctl_command(&problem.arguments));
    let evidence = problem.evidence.join("; ");
    warn!("reason" = evidence, "remedy" = remedy, "{summary}");
    pilot
        .handle
        .cluster()
        .record_incident(&Incident::Backup(summary.to_owned()), &format!("{evidence}; {remedy}"));
}

pub(super) fn write_metrics(pilot: &Pilot, page: &mut Page) {
    let problems = pilot.keyspace.backup_problems.lock();
    for reason in BackupProblemKind::ALL.map(BackupProblemKind::name) {
        let is_present = problems.iter().any(|problem| problem.reason == reason);
        page.add("etcdd_backup_blocked", &[("reason", reason)], is_present);
    }
}

/// Formats an `etcdctl` command line, with the arguments quoted for a shell.
pub(super) fn etcdctl_command(arguments: &[String]) -> String {
    let quoted = arguments.iter().map(|word| datadir::shell_quote(Path::new(word)));
    format!("etcdctl {}", Vec::from_iter(quoted).join(" "))
}
