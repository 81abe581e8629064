//! The commands of `migrate`. etcd's `etcdctl` does not have them.

use cmdline::table;
use home::{SpaceDemand, SpaceLimits};
use serde_json::{Value, json};
use tools::migrate::{
    self, ClusterState, Finding, MigrateError, MigrateOptions, Progress, Severity,
};

use crate::call::{Call, no_answer};
use crate::failure::{Exit, Failure, write_out};
use crate::features::MIGRATE;
use crate::flags::{Flag, FlagType};
use crate::print::Format;
use crate::signals::until_signal;
use backup::PendingFile;

type Command = crate::command::Command<Call>;
type Run = crate::command::Run<Call>;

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

fn check(call: &Call) -> Result<(), Failure> {
    let given = call.flags.given("data-dir");
    let space = given.then(|| space(call.flags.string("data-dir"))).transpose()?;
    let (mut options, format) = prepare(call)?;
    if let Some((free, limits)) = space {
        (options.free_bytes, options.kept_free_bytes) = (Some(free), limits.required_to_start());
    }
    let mut findings = outcome(call, migrate::check(&call.client()?, &options))?;
    if findings.iter().all(|one| one.severity != Severity::Problem) {
        findings.extend(try_data(call)?.map(Finding::problem));
    }
    let problems = findings.iter().filter(|one| one.severity == Severity::Problem).count();
    if format == Format::Json {
        let findings: Vec<Value> = findings
            .iter()
            .map(|one| json!({ "severity": one.severity.to_string(), "text": one.text }))
            .collect();
        line(&json!({ "ready": problems == 0, "findings": findings }).to_string())?;
    } else {
        findings.iter().try_for_each(|one| line(&format!("{}: {}", one.severity, one.text)))?;
        match problems {
            0 => line("ready to migrate")?,
            1 => line("not ready: 1 problem")?,
            count => line(&format!("not ready: {count} problems"))?,
        }
    }
    if problems == 0 { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
}

/// Loads a snapshot with the code of a member. Returns why that fails.
fn try_data(call: &Call) -> Result<Option<String>, Failure> {
    let client = call.client()?;
    let loaded = files::check_beside_etcd(|path| {
        let file = PendingFile::for_target(path)?;
        let download = async {
            client.snapshot().await?.download(file.buffered(), |_| {}).await?;
            Ok::<(), Failure>(())
        };
        call.wait(until_signal(download))??;
        Ok::<(), Failure>(file.replace(path)?)
    })?;
    Ok(loaded.err().map(|error| format!("a snapshot of the cluster cannot be loaded: {error}")))
}

fn status(call: &Call) -> Result<(), Failure> {
    let (options, format) = prepare(call)?;
    let progress = outcome(call, migrate::status(&call.client()?, &options))?;
    if progress.members.iter().all(|member| member.hash.is_err()) {
        let why = progress.members.iter().find_map(|member| member.hash.clone().err());
        let why = why.map(|why| why.to_string()).unwrap_or_default();
        return Err(Failure::new(Exit::Error, format!("no member has given a hash: {why}")));
    }
    let text = if format == Format::Json { as_json(&progress) } else { as_text(&progress) };
    line(&text)?;
    if progress.is_safe() { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
}

fn finish(call: &Call) -> Result<(), Failure> {
    let (options, format) = prepare(call)?;
    outcome(call, migrate::finish(&call.client()?, &options))?;
    match format {
        Format::Json => line(&json!({ "open": null }).to_string()),
        _ => line("the cluster is closed"),
    }
}

fn reopen(call: &Call) -> Result<(), Failure> {
    let (options, format) = prepare(call)?;
    let given = call.flags.given("etcd-version");
    let asked = if given { call.flags.string("etcd-version") } else { "" };
    let version = outcome(call, migrate::reopen(&call.client()?, asked, &options))?;
    match format {
        Format::Json => line(&json!({ "open": version }).to_string()),
        _ => line(&format!("the cluster is open for etcd {version}")),
    }
}

/// Checks the arguments and the format before a request is sent.
fn prepare(call: &Call) -> Result<(MigrateOptions, Format), Failure> {
    call.exactly::<0>("the commands of migrate accept no arguments")?;
    let settings = call.settings()?;
    if !matches!(settings.format, Format::Json | Format::Simple | Format::Table) {
        return Err(Failure::feature("the commands of migrate print only simple, table or json"));
    }
    let mut options = MigrateOptions::default();
    (options.tls, options.page_timeout) = (settings.tls.clone(), settings.command_timeout);
    options.etcdctl_flags = settings.shown_flags();
    if settings.is_command_timeout_set {
        options.work_timeout = settings.command_timeout;
    }
    Ok((options, settings.format))
}

fn outcome<T>(
    call: &Call,
    work: impl Future<Output = Result<T, MigrateError>>,
) -> Result<T, Failure> {
    call.wait(work)?.map_err(|error| match error {
        MigrateError::Client(error) => no_answer(error),
        error => error.into(),
    })
}

/// The free bytes on the disk of a directory, and their limits for a member.
fn space(directory: &str) -> Result<(u64, SpaceLimits), Failure> {
    let disk = rustix::fs::statvfs(directory)
        .map_err(|error| Failure::arguments(format!("--data-dir {directory:?}: {error}")))?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    // The converted data is no larger than etcd's file. Without that, any size is possible.
    let database = std::path::Path::new(directory).join("member/snap/db").metadata();
    let demand = SpaceDemand::idle(database.map_or(u64::MAX, |file| file.len()));
    Ok((bytes(disk.f_bavail), SpaceLimits::new(bytes(disk.f_blocks), demand)))
}

fn as_text(progress: &Progress) -> String {
    let rows = progress.members.iter().map(|member| {
        [
            format!("{:x}", member.id),
            member.name.escape_debug().to_string(),
            member.program.to_string().escape_debug().to_string(),
            member.hash.as_ref().map_or("-".to_owned(), u32::to_string),
        ]
    });
    let state = match &progress.state {
        ClusterState::Open(version) => format!("open for etcd {version}"),
        ClusterState::Closed => "closed".to_owned(),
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

fn as_json(progress: &Progress) -> String {
    let members = progress.members.iter().map(|member| {
        let (program, hash) = (member.program.to_string(), member.hash.as_ref().ok());
        json!({ "id": member.id, "name": member.name, "program": program, "hash": hash })
    });
    let members: Vec<Value> = members.collect();
    let open = match &progress.state {
        ClusterState::Open(version) => Some(version),
        _ => None,
    };
    let all = json!({
        "open": open,
        "revision": progress.revision,
        "hashesEqual": progress.has_equal_states(),
        "problems": ([&progress.differences[..], &progress.problems].concat()),
        "next": progress.next_step(),
        "members": members,
    });
    all.to_string()
}

fn line(text: &str) -> Result<(), Failure> {
    write_out(format!("{text}\n").as_bytes())
}

/// Replaces the function of a command that this build leaves out.
const fn if_migrate(run: Run) -> Run {
    if MIGRATE.is_on { run } else { |_: &Call| Err(MIGRATE.missing()) }
}
