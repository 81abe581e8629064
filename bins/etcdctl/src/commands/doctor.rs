//! The `doctor` command, which diagnoses a cluster and suggests fixes. etcd's `etcdctl` does not
//! have it.

use client::{Error, Reason};
use tools::doctor::{
    self, BackupTargetInfo, Check, ClusterAccess, DoctorOptions, DoctorReport, Severity,
};

use crate::call::CommandCall;
use crate::commands::backup::{explicit_s3_flags, store, tip_problem};
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::features::{BACKUP, DOCTOR};
use crate::flags::{Flag, FlagType};
use crate::print::OutputFormat;

type Run = crate::command::CommandFn<CommandCall>;

pub(crate) static FLAGS: [Flag; 4] = [
    Flag::new("backup", FlagType::String, "directory or bucket whose newest backup is checked"),
    Flag::new("ignore", FlagType::Strings, "IDs of findings to leave out"),
    Flag::new("interval", FlagType::Duration, "time between the two samples for rates")
        .default("2s"),
    Flag::new("threshold", FlagType::Strings, "thresholds to change, such as backup-age=2h"),
];

/// The command's entry point, or a stub that fails if the feature is not compiled in.
pub(crate) const RUN: Run =
    if DOCTOR.is_enabled { run } else { |_: &CommandCall| Err(DOCTOR.missing_error()) };

fn run(call: &CommandCall) -> Result<(), CliFailure> {
    call.exact_arguments::<0>("doctor accepts no arguments")?;
    let mut options = options(call)?;
    let ignored = ignored_checks(call)?;
    let settings = call.settings()?;
    if !matches!(settings.format, OutputFormat::Json | OutputFormat::Simple) {
        return Err(CliFailure::bad_feature("doctor supports the output formats simple and json"));
    }
    if call.flags.is_set("backup") {
        options.backups = Some(inspect_backups(call)?);
    }
    options.etcdctl_flags = settings.connection_flags();
    // Do not log in yet: a login fails without a quorum, and `doctor` must report that as a
    // finding.
    let mut access = ClusterAccess::new(call.lazy_client()?, settings.tls.clone());
    if settings.is_command_timeout_set {
        access = access.with_timeout(settings.command_timeout);
    }
    let report = call.block_on(doctor::examine(&access, &options))?;
    let mut report = report.map_err(|error| member_list_failure(&error))?;
    report.findings.retain(|finding| !ignored.contains(&finding.id));
    let text =
        if settings.format == OutputFormat::Json { as_json(&report) } else { as_text(&report) };
    write_stdout((text + "\n").as_bytes())?;
    if report.needs_action() {
        return Err(CliFailure::silent(ExitKind::Error));
    }
    // A report without findings proves health only if at least one member returned its status.
    // `sample` has the state of each member.
    let mut members = report.survey.iter().flat_map(|sample| &sample.members);
    match members.any(|member| member.status.is_some()) {
        true => Ok(()),
        false => Err(CliFailure::new(ExitKind::BadConnection, "no member could be examined")),
    }
}

fn member_list_failure(error: &Error) -> CliFailure {
    let reason = match error.reason() {
        Reason::NotSupportedForLearner => {
            "a learner does not list them; add a voter to --endpoints".to_owned()
        }
        _ => doctor::describe_error(error),
    };
    CliFailure::new(ExitKind::BadConnection, format!("the members cannot be listed: {reason}"))
}

fn options(call: &CommandCall) -> Result<DoctorOptions, CliFailure> {
    let mut options = DoctorOptions::default();
    options.interval = call.flags.duration("interval");
    if options.interval.is_zero() {
        return Err(CliFailure::bad_arguments("--interval must be positive"));
    }
    for threshold in call.flags.strings("threshold") {
        let Some((name, value)) = threshold.split_once('=') else {
            return Err(CliFailure::bad_arguments(format!(
                "--threshold {threshold:?} is not NAME=VALUE"
            )));
        };
        options
            .thresholds
            .set(name, value)
            .map_err(|error| CliFailure::bad_arguments(error.to_string()))?;
    }
    Ok(options)
}

fn ignored_checks(call: &CommandCall) -> Result<Vec<Check>, CliFailure> {
    let check = |id: &String| {
        let known = Check::ALL.iter().copied().find(|check| check.id() == id.as_str());
        known.ok_or_else(|| {
            CliFailure::bad_arguments(format!("--ignore: no finding has the ID {id:?}"))
        })
    };
    call.flags.strings("ignore").iter().map(check).collect()
}

/// Reads the facts that `doctor` checks about the backups in the directory or bucket of `--backup`.
fn inspect_backups(call: &CommandCall) -> Result<BackupTargetInfo, CliFailure> {
    if !BACKUP.is_enabled {
        return Err(BACKUP.missing_error());
    }
    let target = call.flags.string("backup");
    let store = store(call, target.as_bytes())?;
    let summary = call.block_on(async {
        let catalog = backup::Catalog::read(&store).await?;
        let newest = catalog.last_complete().await?;
        let time = newest.time.try_into().map_err(tools::QueryError::other);
        let mut backups = BackupTargetInfo::new(target.to_owned(), time)
            .with_cluster_id(newest.cluster_id())
            .with_timeline(newest.timeline());
        backups.revision = newest.revision;
        backups.save_flags = backup::encryption_flags(newest.recipients()).collect();
        backups.problem = tip_problem(call, target, &catalog).await;
        Ok::<_, backup::Error>(backups)
    });
    let mut backups = summary?.unwrap_or_else(|error| {
        BackupTargetInfo::new(target.to_owned(), Err(tools::QueryError::other(error)))
    });
    backups.save_flags.extend(explicit_s3_flags(call));
    Ok(backups)
}

fn as_json(report: &DoctorReport) -> String {
    let mut json = serde_json::json!(report);
    json["actionNeeded"] = report.needs_action().into();
    json.to_string()
}

fn as_text(report: &DoctorReport) -> String {
    let mut lines = Vec::new();
    for finding in &report.findings {
        lines.push(format!("{}: {} [{}]", finding.severity, finding.summary, finding.id));
        lines.extend(finding.evidence.iter().map(|line| format!("  - {line}")));
        lines.push(format!("  to mend: {}", finding.advice));
        lines.extend([format!("    {}", finding.command), String::new()]);
    }
    lines.extend(report.facts.iter().cloned());
    lines.extend(report.unchecked.iter().map(|unchecked| format!("not checked: {unchecked}")));
    let count =
        |severity| report.findings.iter().filter(|entry| entry.severity == severity).count();
    let [critical, warning, info] =
        [Severity::Critical, Severity::Warning, Severity::Info].map(count);
    let conclusion = if report.needs_action() { "action needed" } else { "no action needed" };
    let plural = if warning == 1 { "" } else { "s" };
    lines
        .push(format!("{conclusion}: {critical} critical, {warning} warning{plural}, {info} info"));
    // Names and errors come from the members, so replace control characters before printing them.
    let lines: Vec<String> =
        lines.iter().map(|line| line.replace(char::is_control, "\u{fffd}")).collect();
    lines.join("\n")
}
