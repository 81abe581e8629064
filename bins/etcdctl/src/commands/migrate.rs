//! The `migrate` commands, which guide a live migration from etcd to etcdd. etcd's `etcdctl` does
//! not have them.

use cmdline::table;
use home::{SpaceDemand, SpaceLimits};
use serde_json::{Value, json};
use tools::migrate::{
    self, MigrateError, MigrateOptions, MigrationFinding, MigrationProgress, MigrationSeverity,
    MigrationState,
};

use crate::call::{CommandCall, request_failure};
use crate::commands::snapshot::with_explicit_timeout;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::features::MIGRATE;
use crate::flags::{Flag, FlagType};
use crate::print::OutputFormat;
use crate::signals::until_signal;
use backup::PendingFile;

type Command = crate::command::CliCommand<CommandCall>;
type Run = crate::command::CommandFn<CommandCall>;

pub(crate) static COMMANDS: [Command; 4] = [
    Command::new(
        "check",
        "",
        "Checks whether an etcd cluster is ready to migrate, and says what to fix.\n\n\
         It changes nothing, and loads a snapshot in $TMPDIR. A problem gives the exit code 1.",
        if_migrate(check),
    )
    .examples(&["etcdctl migrate check --data-dir /var/lib/etcd"])
    .flags(&CHECK_FLAGS),
    Command::new(
        "finish",
        "",
        "Finishes the migration: enables all etcdd features, and keeps etcd from joining.\n\n\
         All members must run etcdd and have the same keys, leases, users and roles.",
        if_migrate(finish),
    )
    .examples(&["etcdctl migrate finish"]),
    Command::new(
        "reopen",
        "",
        "Lets etcd join again for a rollback, or lists what prevents that.",
        if_migrate(reopen),
    )
    .examples(&["etcdctl migrate reopen --etcd-version 3.6"])
    .flags(&REOPEN_FLAGS),
    Command::new(
        "status",
        "",
        "Shows which members run etcd or etcdd, their hashes, and the next step.\n\n\
         The exit code is 0 only if all members serve and have the same state.",
        if_migrate(status),
    )
    .examples(&["etcdctl migrate status"]),
];

static CHECK_FLAGS: [Flag; 1] = [Flag::new(
    "data-dir",
    FlagType::String,
    "a member's directory on this machine, to check the free space",
)];

static REOPEN_FLAGS: [Flag; 1] = [Flag::new(
    "etcd-version",
    FlagType::String,
    "version of etcd that will join, if not the one from which the cluster came",
)
.default("3.7")];

/// The one requirement that no request can check, so `migrate check` always states it.
const DATABASE_COPIES: &str = "replace any job that copies member/snap/db with `etcdctl snapshot \
    save`: etcdd keeps no data in that file, so the copy succeeds, but is no backup";

fn check(call: &CommandCall) -> Result<(), CliFailure> {
    let is_set = call.flags.is_set("data-dir");
    let space = is_set.then(|| disk_space(call.flags.string("data-dir"))).transpose()?;
    let (mut options, format) = prepare(call)?;
    if let Some((free, limits)) = space {
        options.free_bytes = Some(free);
        options.reserved_bytes = limits.required_to_start();
    }
    let mut findings = run_to_completion(call, migrate::check(&call.client()?, &options))?;
    if findings.iter().all(|finding| finding.severity != MigrationSeverity::Problem) {
        findings.extend(try_load_snapshot(call)?.map(MigrationFinding::problem));
    }
    findings.push(MigrationFinding::warning(DATABASE_COPIES.to_owned()));
    let problems =
        findings.iter().filter(|finding| finding.severity == MigrationSeverity::Problem).count();
    if format == OutputFormat::Json {
        let findings: Vec<Value> = findings
            .iter()
            .map(
                |finding| json!({ "severity": finding.severity.to_string(), "text": finding.text }),
            )
            .collect();
        print_line(&json!({ "ready": problems == 0, "findings": findings }).to_string())?;
    } else {
        findings.iter().try_for_each(|finding| {
            print_line(&format!("{}: {}", finding.severity, finding.text))
        })?;
        match problems {
            0 => print_line("ready to migrate")?,
            1 => print_line("not ready: 1 problem")?,
            count => print_line(&format!("not ready: {count} problems"))?,
        }
    }
    if problems == 0 { Ok(()) } else { Err(CliFailure::silent(ExitKind::Error)) }
}

/// Downloads a snapshot, and loads it with the same code that a member uses. Returns the error
/// message if it cannot be loaded.
fn try_load_snapshot(call: &CommandCall) -> Result<Option<String>, CliFailure> {
    let client = call.client()?;
    // The closure saves the snapshot at a temporary path, from which it is then loaded as a member
    // of a mixed cluster would load it.
    let loaded = files::check_beside_etcd(|path| {
        let file = PendingFile::for_target(path)?;
        let download = async {
            client.snapshot().await?.download(file.buffered(), |_| {}).await?;
            Ok::<(), CliFailure>(())
        };
        call.block_on(until_signal(with_explicit_timeout(call.settings()?, download)))??;
        Ok::<(), CliFailure>(file.replace(path)?)
    })?;
    Ok(loaded.err().map(|error| format!("a snapshot of the cluster cannot be loaded: {error}")))
}

fn status(call: &CommandCall) -> Result<(), CliFailure> {
    let (options, format) = prepare(call)?;
    let progress = run_to_completion(call, migrate::status(&call.client()?, &options))?;
    if progress.members.iter().all(|member| member.hash.is_err()) {
        let reason = progress.members.iter().find_map(|member| member.hash.clone().err());
        let reason = reason.map(|reason| reason.to_string()).unwrap_or_default();
        return Err(CliFailure::new(
            ExitKind::Error,
            format!("no member has given a hash: {reason}; instead of a proxy, use a member"),
        ));
    }
    let text = if format == OutputFormat::Json { as_json(&progress) } else { as_text(&progress) };
    print_line(&text)?;
    if progress.is_safe() { Ok(()) } else { Err(CliFailure::silent(ExitKind::Error)) }
}

fn finish(call: &CommandCall) -> Result<(), CliFailure> {
    let (options, format) = prepare(call)?;
    run_to_completion(call, migrate::finish(&call.client()?, &options))?;
    match format {
        OutputFormat::Json => print_line(&json!({ "open": null }).to_string()),
        _ => print_line("the cluster is closed"),
    }
}

fn reopen(call: &CommandCall) -> Result<(), CliFailure> {
    let (options, format) = prepare(call)?;
    let is_set = call.flags.is_set("etcd-version");
    let requested = if is_set { call.flags.string("etcd-version") } else { "" };
    let version = run_to_completion(call, migrate::reopen(&call.client()?, requested, &options))?;
    match format {
        OutputFormat::Json => print_line(&json!({ "open": version }).to_string()),
        _ => print_line(&format!("the cluster is open for etcd {version}")),
    }
}

/// Checks the arguments and the output format before any request is sent. Returns the options that
/// all `migrate` commands share, and the format.
fn prepare(call: &CommandCall) -> Result<(MigrateOptions, OutputFormat), CliFailure> {
    call.exact_arguments::<0>("the commands of migrate accept no arguments")?;
    let settings = call.settings()?;
    if !matches!(settings.format, OutputFormat::Json | OutputFormat::Simple | OutputFormat::Table) {
        return Err(CliFailure::bad_feature(
            "the commands of migrate print only simple, table or json",
        ));
    }
    let mut options = MigrateOptions::default();
    options.tls = settings.tls.clone();
    options.http_timeout = settings.command_timeout;
    options.etcdctl_flags = settings.connection_flags();
    if settings.is_command_timeout_set {
        options.work_timeout = settings.command_timeout;
    }
    Ok((options, settings.format))
}

fn run_to_completion<T>(
    call: &CommandCall,
    work: impl Future<Output = Result<T, MigrateError>>,
) -> Result<T, CliFailure> {
    call.block_on(work)?.map_err(|error| match error {
        MigrateError::Client(error) => request_failure(error),
        error => error.into(),
    })
}

/// Returns the free bytes on the disk that holds `directory`, and the free-space limits that a
/// member would apply there.
fn disk_space(directory: &str) -> Result<(u64, SpaceLimits), CliFailure> {
    let disk = rustix::fs::statvfs(directory)
        .map_err(|error| CliFailure::bad_arguments(format!("--data-dir {directory:?}: {error}")))?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    // Estimate the size of the data after its conversion to etcdd's format, which is no larger than
    // etcd's database file. If that file is missing, assume the largest size.
    let database = std::path::Path::new(directory).join("member/snap/db").metadata();
    let usage = SpaceDemand::idle(database.map_or(u64::MAX, |file| file.len()));
    Ok((bytes(disk.f_bavail), SpaceLimits::new(bytes(disk.f_blocks), usage)))
}

fn as_text(progress: &MigrationProgress) -> String {
    let rows = progress.members.iter().map(|member| {
        [
            format!("{:x}", member.id),
            go::escape(&member.name),
            go::escape(&member.software.to_string()),
            member.hash.as_ref().map_or("-".to_owned(), u32::to_string),
        ]
    });
    let state = match &progress.state {
        MigrationState::Mixed(version) => format!("open for etcd {version}"),
        MigrationState::EtcddOnly => "closed".to_owned(),
        _ => "only etcd".to_owned(),
    };
    let hashes = match progress.has_equal_states() {
        false => "DIFFER",
        true if progress.members.iter().any(|member| member.hash.is_err()) => "INCOMPLETE",
        true => "equal",
    };
    let problems = progress.differences.iter().chain(&progress.problems);
    let problems: String = problems.map(|text| format!("problem: {text}\n")).collect();
    format!(
        "{}cluster: {state}\nhashes: {hashes} at revision {}\n{problems}next: {}",
        table::draw(["ID", "NAME", "PROGRAM", "HASH"], rows),
        progress.revision,
        progress.next_step()
    )
}

fn as_json(progress: &MigrationProgress) -> String {
    let members = progress.members.iter().map(|member| {
        let software = member.software.to_string();
        let hash = member.hash.as_ref().ok();
        json!({ "id": member.id, "name": member.name, "program": software, "hash": hash })
    });
    let members: Vec<Value> = members.collect();
    let open = match &progress.state {
        MigrationState::Mixed(version) => Some(version),
        _ => None,
    };
    let report = json!({
        "open": open,
        "revision": progress.revision,
        "hashesEqual": progress.has_equal_states(),
        "problems": ([&progress.differences[..], &progress.problems].concat()),
        "next": progress.next_step(),
        "members": members,
    });
    report.to_string()
}

fn print_line(text: &str) -> Result<(), CliFailure> {
    write_stdout(format!("{text}\n").as_bytes())
}

/// Returns `run`, or a stub that reports the missing feature if `migrate` is not compiled in.
const fn if_migrate(run: Run) -> Run {
    if MIGRATE.is_enabled { run } else { |_: &CommandCall| Err(MIGRATE.missing_error()) }
}
