//! The commands of `migrate`. etcd's `etcdctl` does not have them.

use cmdline::table;
use serde_json::{Value, json};
use tools::migrate::{self, ClusterState, MigrateError, MigrateOptions, Progress, Severity};

use crate::call::{Call, no_answer};
use crate::failure::{Exit, Failure, write_out};
use crate::features::MIGRATE;
use crate::flags::{Flag, FlagType};
use crate::print::Format;

type Command = crate::command::Command<Call>;
type Run = crate::command::Run<Call>;

pub(crate) static COMMANDS: [Command; 4] = [
    Command::new(
        "check",
        "",
        "Examines a cluster of etcd, and says what to mend before the move.\n\n\
         It changes nothing. The exit code is 1 if there is a problem.",
        if_migrate(check),
    )
    .flags(&CHECK_FLAGS),
    Command::new(
        "finish",
        "",
        "Closes the cluster for etcd, and enables all features of etcdd.\n\n\
         All members must run etcdd and have the same hash.",
        if_migrate(finish),
    ),
    Command::new(
        "reopen",
        "",
        "Opens a closed cluster for etcd, or lists what prevents that.",
        if_migrate(reopen),
    )
    .flags(&REOPEN_FLAGS),
    Command::new(
        "status",
        "",
        "Shows the program and the hash of each member, and the next step.\n\n\
         The exit code is 1 if the hashes differ, or if no member has one.",
        if_migrate(status),
    ),
];

static CHECK_FLAGS: [Flag; 1] = [Flag::new(
    "data-dir",
    FlagType::String,
    "a member's directory on this machine, to check the free space",
)];

static REOPEN_FLAGS: [Flag; 1] =
    [Flag::new("etcd-version", FlagType::String, "version of etcd that will join").default("3.7")];

fn check(call: &Call) -> Result<(), Failure> {
    let given = call.flags.given("data-dir");
    let free_bytes = given.then(|| free_bytes(call.flags.string("data-dir"))).transpose()?;
    let (mut options, format) = prepare(call)?;
    options.free_bytes = free_bytes;
    let findings = outcome(call, migrate::check(&call.client()?, &options))?;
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
            count => line(&format!("not ready: {count} problems"))?,
        }
    }
    if problems == 0 { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
}

fn status(call: &Call) -> Result<(), Failure> {
    let (options, format) = prepare(call)?;
    let progress = outcome(call, migrate::status(&call.client()?, &options))?;
    if progress.members.iter().all(|member| member.hash.is_err()) {
        let why = progress.members.iter().find_map(|member| member.hash.clone().err());
        let why = why.unwrap_or_default();
        return Err(Failure::new(Exit::Error, format!("no member has given a hash: {why}")));
    }
    let text = if format == Format::Json { as_json(&progress) } else { as_text(&progress) };
    line(&text)?;
    if progress.has_equal_hashes() { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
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
    let asked = call.flags.string("etcd-version");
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

fn free_bytes(directory: &str) -> Result<u64, Failure> {
    let disk = rustix::fs::statvfs(directory)
        .map_err(|error| Failure::arguments(format!("--data-dir {directory:?}: {error}")))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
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
    format!(
        "{}cluster: {state}\nhashes: {} at revision {}\nnext: {}",
        table::draw(["ID", "NAME", "PROGRAM", "HASH"], rows),
        if progress.has_equal_hashes() { "equal" } else { "DIFFER" },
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
        "hashesEqual": progress.has_equal_hashes(),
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
