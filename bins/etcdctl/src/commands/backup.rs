//! The `backup` commands, which etcd's `etcdctl` does not have.
//!
//! The `backup` crate defines targets, chains and tips.

use std::env;
use std::time::Duration;

use backup::{
    BackupName, BackupStore, BucketOptions, Catalog, Identities, Manifest, PastTime, Recipients,
    RestoreOptions, RestorePoint, RetentionPolicy, SaveOptions, ShortenedBackups,
};
use go::{format_size, quote};
use jiff::ZonedDateTime;
use pki::Variables;
use proto::autopilotpb::BackupProblem;
use recovery::BackupProblemKind;
use serde_json::{Value, json};
use tools::inspect::LEASE_TTL_MAX_S;

use crate::call::CommandCall;
use crate::commands::{path, text};
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::features::FILES;
use crate::flags::{Flag, FlagType};
use crate::offline::{IDENTITY, has_hash};
use crate::print::OutputFormat;
use crate::profile::{self, MachineBackups};
use crate::progress::DownloadProgress;
use crate::signals::until_signal;

pub(crate) static S3_FLAGS: [Flag; 4] = [
    Flag::new("s3-cacert", FlagType::String, "PEM file with CAs for S3; if empty, AWS_CA_BUNDLE"),
    Flag::new(
        "s3-endpoint",
        FlagType::String,
        "URL of the S3 server; if empty, AWS_ENDPOINT_URL_S3",
    ),
    Flag::new(
        "s3-region",
        FlagType::String,
        "region of the bucket; if empty, AWS_REGION or us-east-1",
    ),
    Flag::new("s3-virtual-host", FlagType::Bool, "put the bucket into the host name, not the path"),
];

pub(crate) static SAVE_FLAGS: [Flag; 6] = [
    Flag::new("encrypt-to", FlagType::Strings, "comma-separated age public keys"),
    Flag::new("full", FlagType::Bool, "save a full snapshot even if the changes would suffice"),
    Flag::new("full-every", FlagType::Period, "save a full snapshot if the last one is this old")
        .default("24h"),
    KEEP,
    KEEP_FOR,
    Flag::new("new-cluster", FlagType::Bool, "retire the tips of all other clusters in the target"),
];
pub(crate) static PRUNE_FLAGS: [Flag; 3] = [
    KEEP,
    KEEP_FOR,
    Flag::new("new-cluster", FlagType::Bool, "let the backups of retired tips expire"),
];
pub(crate) static RESTORE_FLAGS: [Flag; 6] = [
    IDENTITY,
    Flag::new("lease-ttl", FlagType::Int, "TTL in seconds for leases whose own TTL is unknown")
        .default("60"),
    NUMBER,
    REVISION,
    Flag::new("skip-hash-check", FlagType::Bool, "accept data that does not match the saved hash"),
    TIME,
];
pub(crate) static VERIFY_FLAGS: [Flag; 4] = [IDENTITY, NUMBER, REVISION, TIME];

const KEEP: Flag =
    Flag::new("keep", FlagType::Int, "keep this many full backups with their changes");
const KEEP_FOR: Flag = Flag::new("keep-for", FlagType::Period, "keep the backups of this period");
const NUMBER: Flag =
    Flag::new("number", FlagType::String, "use the backup with this number or name");
const REVISION: Flag = Flag::new("rev", FlagType::Int, "use exactly this revision");
const TIME: Flag = Flag::new(
    "time",
    FlagType::String,
    "use the state at this time: 10m (ago), 15:04 or a timestamp",
);

/// The target of a command.
struct ChosenTarget {
    name: String,
    store: BackupStore,
    /// The keys to which the cluster encrypts, if the target is its own.
    recipients: Vec<String>,
}

pub(crate) fn save(call: &CommandCall) -> Result<(), CliFailure> {
    let ChosenTarget { name, store, recipients } = chosen_target(call, "save")?;
    let retention = retention(call)?;
    let flags = &call.flags;
    let full_every = if flags.bool("full") { Duration::ZERO } else { flags.duration("full-every") };
    let options = SaveOptions {
        full_every,
        keep_for: flags.duration("keep-for"),
        keep_chains: retention.and_then(|it| it.chains),
        confirms_target: flags.bool("new-cluster"),
        scheduled: None,
    };
    if flags.is_set("encrypt-to") && flags.strings("encrypt-to").is_empty() {
        return Err(CliFailure::bad_arguments("--encrypt-to must name a recipient"));
    }
    let keys = if flags.is_set("encrypt-to") { flags.strings("encrypt-to") } else { &recipients };
    let store = store.with_recipients(Recipients::parse(keys).map_err(CliFailure::bad_arguments)?);
    let client = call.client()?;
    let mut progress = DownloadProgress::new();
    let saving = backup::save(&client, &store, options, move |download| progress.show(download));
    let saved = run_interruptible(call, async { Ok(saving.await) })?;
    if let Err(error) = &saved
        && let Some(retention) = retention.filter(|_| error.is_out_of_space())
    {
        eprintln!("Warning: pruning to make room for the next attempt");
        apply_retention(call, &store, retention)?;
    }
    let saved = saved?;
    print_backup(call, format!("Saved {}", describe(&saved.backup)), &saved.backup, Vec::new())?;
    if flags.bool("new-cluster") {
        let retire = async { Catalog::read(&store).await?.retire_others(&saved.backup).await };
        run_interruptible(call, retire)?;
    }
    if saved.has_seen_branch {
        warn_about_tips(call, &name, &run_interruptible(call, Catalog::read(&store))?)?;
    }
    if let Some(reason) = saved.cleanup_error {
        eprintln!("Warning: {reason}");
    }
    let own_newest = Some(&saved.backup);
    retention
        .map_or(Ok(()), |it| apply_retention(call, &store, RetentionPolicy { own_newest, ..it }))
}

pub(crate) fn list(call: &CommandCall) -> Result<(), CliFailure> {
    let ChosenTarget { name, store, .. } = chosen_target(call, "list")?;
    let mut outcome = Ok(());
    let catalog = run_interruptible(call, Catalog::read(&store))?;
    let backups = run_interruptible(call, async { Ok(catalog.list().await) })?;
    let suspects = catalog.suspects(&Vec::from_iter(backups.iter().flatten()));
    let held = catalog.held();
    let incomplete = catalog.incomplete();
    let tips = catalog.tip_states();
    for backup in &backups {
        let backup = match backup {
            Ok(backup) => backup,
            Err(error) => {
                eprintln!("Error: {error}");
                outcome = Err(CliFailure::silent(ExitKind::Error));
                continue;
            }
        };
        let name = backup.name();
        let mut labels = Vec::new();
        if held.contains(&name) {
            labels.push(("held".to_owned(), "held", json!(true)));
        }
        if incomplete.contains(&name) {
            labels.push(("incomplete".to_owned(), "incomplete", json!(true)));
        }
        if suspects.contains(&name) {
            labels.push(("from a corrupt or repaired member".to_owned(), "suspect", json!(true)));
        }
        if let Some(state) = tips.get(&name).filter(|_| tips.len() > 1).map(|state| state.name()) {
            labels.push((format!("{state} tip {name}"), "tip", json!(state)));
        }
        print_backup(call, describe(backup), backup, labels)?;
    }
    warn_about_tips(call, &name, &catalog)?;
    outcome
}

pub(crate) fn prune(call: &CommandCall) -> Result<(), CliFailure> {
    let [target] = call.exact_arguments("backup prune expects one argument <target>")?;
    let store = store(call, target)?;
    let retention = retention(call)?;
    let releases = call.flags.bool("new-cluster");
    if !releases && retention.is_none() {
        return Err(CliFailure::bad_arguments(
            "backup prune needs --keep or --keep-for, or --new-cluster",
        ));
    }
    let release = async { Catalog::read(&store).await?.release_retired().await };
    let released = if releases { run_interruptible(call, release)? } else { 0 };
    warn_about_tips(call, &text(target), &run_interruptible(call, Catalog::read(&store))?)?;
    let Some(retention) = retention else {
        let json = json!({"released": released}).to_string();
        return print_output(call, format!("Backups released from holds: {released}"), json);
    };
    apply_retention(call, &store, RetentionPolicy { shortens: ShortenedBackups::All, ..retention })
}

pub(crate) fn restore(call: &CommandCall) -> Result<(), CliFailure> {
    let [target, file] =
        call.exact_arguments("backup restore expects two arguments <target> <filename>")?;
    let ttl_s = call.flags.int("lease-ttl");
    if !(1..=LEASE_TTL_MAX_S).contains(&ttl_s) {
        return Err(CliFailure::bad_arguments(format!(
            "--lease-ttl must be 1 to {LEASE_TTL_MAX_S}"
        )));
    }
    let store = with_identities(call, store(call, target)?)?;
    let mut options = RestoreOptions::new(restore_point(call)?, ttl_s);
    if !FILES.is_enabled {
        eprintln!("Warning: the hash is not verified, because this build lacks the files feature");
    } else if !call.flags.bool("skip-hash-check") {
        options.hash_check = Some((&has_hash, "--skip-hash-check"));
    }
    let restored = run_restore(call, "restore", backup::restore(&store, path(file), options))?;
    let number = restored.backup.number;
    let revision = restored.revision;
    restored.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let unknown_leases = restored.unknown_leases;
    if unknown_leases > 0 {
        eprintln!(
            "Warning: leases with an unknown TTL: {unknown_leases}; they get --lease-ttl={ttl_s}"
        );
    }
    print_output(
        call,
        format!("Snapshot of revision {revision} from backup {number} saved at {}", quote(file)),
        json!({"number": number, "revision": revision, "unknown_leases": unknown_leases})
            .to_string(),
    )
}

pub(crate) fn verify(call: &CommandCall) -> Result<(), CliFailure> {
    let store = with_identities(call, chosen_target(call, "verify")?.store)?;
    let backup::VerifyOutcome { restored, keys, hash, hash_compared } =
        run_restore(call, "verify", backup::verify(&store, restore_point(call)?))?;
    let number = restored.backup.number;
    let revision = restored.revision;
    restored.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let comparison =
        if hash_compared { "equal to the cluster's" } else { "the cluster's is unknown" };
    let json = json!({
        "number": number, "revision": revision, "keys": keys,
        "hash": hash, "hash_compared": hash_compared,
    });
    let state = format!("revision {revision}, {keys} keys, HashKV {hash} ({comparison})");
    print_output(call, format!("Verified backup {number}: {state}"), json.to_string())
}

/// Returns the problem with the tips of `target`, if any. The problem suggests a command, to which
/// this adds the current S3 flags so that it reaches the same target.
pub(super) async fn tip_problem(
    call: &CommandCall,
    target: &str,
    catalog: &Catalog<'_>,
) -> Option<BackupProblem> {
    let mut problem = catalog.problem(target, &catalog.live_recipients().await).await?;
    problem.arguments.extend(explicit_s3_flags(call));
    Some(problem)
}

/// Returns the S3 flags that were set on the command line, as `--name=value`.
pub(super) fn explicit_s3_flags(call: &CommandCall) -> impl Iterator<Item = String> {
    S3_FLAGS.iter().filter(|flag| call.flags.is_set(flag.name)).map(|flag| match flag.name {
        name @ "s3-virtual-host" => format!("--{name}={}", call.flags.bool(name)),
        name => format!("--{name}={}", call.flags.string(name)),
    })
}

fn warn_about_tips(call: &CommandCall, target: &str, catalog: &Catalog) -> Result<(), CliFailure> {
    let Some(problem) =
        run_interruptible(call, async { Ok(tip_problem(call, target, catalog).await) })?
    else {
        return Ok(());
    };
    let kind = BackupProblemKind::named(&problem.reason).expect("this program has named it");
    let arguments = Vec::from_iter(problem.arguments.iter().map(String::as_bytes));
    let command = tools::command_line(&call.settings()?.connection_flags(), &arguments);
    let evidence = problem.evidence.join("\n  ");
    eprintln!(
        "Warning: {}:\n  {evidence}\nAdvice: {}: run `{command}`",
        kind.summary(),
        kind.advice()
    );
    Ok(())
}

/// Prints `line`, or the manifest of `backup` with its name. Each label has a text for the line,
/// and a field with its value for JSON.
fn print_backup(
    call: &CommandCall,
    mut line: String,
    backup: &Manifest,
    labels: Vec<(String, &str, Value)>,
) -> Result<(), CliFailure> {
    let mut fields = format!(",\"name\":\"{}\"", backup.name());
    for (text, field, value) in labels {
        line += &format!(", {text}");
        fields += &format!(",\"{field}\":{value}");
    }
    let mut json = backup.to_json();
    // Insert the fields before the closing brace.
    json.insert_str(json.len() - 1, &fields);
    print_output(call, line, json)
}

fn apply_retention(
    call: &CommandCall,
    store: &BackupStore,
    retention: RetentionPolicy,
) -> Result<(), CliFailure> {
    let deleted = run_interruptible(call, backup::prune(store, retention))?;
    print_output(
        call,
        format!("Deleted backups: {deleted}"),
        json!({"deleted": deleted}).to_string(),
    )
}

/// Runs the `work` of `backup restore` or `backup verify`. If it cannot reach the requested point,
/// the error has the same command for each alternative.
fn run_restore<T>(
    call: &CommandCall,
    command: &str,
    work: impl Future<Output = Result<T, backup::Error>>,
) -> Result<T, CliFailure> {
    let advice = |point: RestorePoint| {
        let mut flags = point.flags("--");
        flags.extend(explicit_s3_flags(call));
        let is_set = |flag: &&Flag| call.flags.has(flag.name) && call.flags.is_set(flag.name);
        flags.extend(RESTORE_FLAGS.iter().filter(is_set).filter_map(|flag| match flag.name {
            name @ "identity-file" => Some(format!("--{name}={}", call.flags.string(name))),
            name @ "lease-ttl" => Some(format!("--{name}={}", call.flags.int(name))),
            name @ "skip-hash-check" => Some(format!("--{name}={}", call.flags.bool(name))),
            _ => None,
        }));
        let mut words = vec![&b"backup"[..], command.as_bytes()];
        words.extend(call.arguments().iter().map(Vec::as_slice));
        words.extend(flags.iter().map(String::as_bytes));
        format!("run `{}`", tools::command_line(&[], &words))
    };
    run_interruptible(call, async { work.await.map_err(|error| error.with_alternatives(advice)) })
}

/// Checks the output format, and runs `work` until it completes or a signal arrives.
fn run_interruptible<T>(
    call: &CommandCall,
    work: impl Future<Output = Result<T, backup::Error>>,
) -> Result<T, CliFailure> {
    if !matches!(call.settings()?.format, OutputFormat::Simple | OutputFormat::Json) {
        return Err(CliFailure::bad_feature("backup supports the output formats simple and json"));
    }
    call.block_on(until_signal(async { Ok(work.await?) }))?
}

fn print_output(call: &CommandCall, simple: String, json: String) -> Result<(), CliFailure> {
    let line = if call.settings()?.format == OutputFormat::Json { json } else { simple };
    write_stdout((line + "\n").as_bytes())
}

fn describe(backup: &Manifest) -> String {
    let Manifest { number, time, oldest_revision, revision, .. } = backup;
    let size = format_size(backup.bytes);
    let kind = backup.describe_kind();
    let kind = format!("{kind}{}", if backup.recipients().is_empty() { "" } else { ", encrypted" });
    format!("backup {number}: {time:.3}, revisions {oldest_revision} to {revision}, {size}, {kind}")
}

/// Adds the private keys that decrypt backups (age identities), if a key file was specified.
pub(super) fn with_identities(
    call: &CommandCall,
    store: BackupStore,
) -> Result<BackupStore, CliFailure> {
    Ok(match call.flags.string(IDENTITY.name) {
        "" => store,
        file => store
            .with_identities(Identities::read(file.as_ref()).map_err(CliFailure::bad_arguments)?),
    })
}

/// Opens the target that is the command's only argument. On a machine from `etcdd init`, the
/// default is the target of its cluster.
fn chosen_target(call: &CommandCall, command: &str) -> Result<ChosenTarget, CliFailure> {
    if call.arguments().is_empty()
        && let Some(machine) = profile::backup_settings(&call.settings()?.endpoints)?
    {
        let MachineBackups { target, recipients, variables } = machine;
        let store = open_store(call, target.as_bytes(), &variables)?;
        return Ok(ChosenTarget { name: target, store, recipients });
    }
    let [target] =
        call.exact_arguments(&format!("backup {command} expects one argument <target>"))?;
    Ok(ChosenTarget {
        name: text(target).to_string(),
        store: store(call, target)?,
        recipients: Vec::new(),
    })
}

pub(super) fn store(call: &CommandCall, target: &[u8]) -> Result<BackupStore, CliFailure> {
    open_store(call, target, &Variables::new())
}

/// Opens a target. `defaults` stands in for the environment variables that are not set.
fn open_store(
    call: &CommandCall,
    target: &[u8],
    defaults: &Variables,
) -> Result<BackupStore, CliFailure> {
    match text(target).split_once("://") {
        Some((scheme, location)) => {
            BackupStore::in_bucket(scheme, location, &read_bucket_options(call, defaults))
                .map_err(|error| CliFailure::bad_arguments(error.to_string()))
        }
        None if !target.is_empty() => Ok(BackupStore::directory(path(target).to_owned())),
        None => {
            Err(CliFailure::bad_arguments("the target must be a directory or s3://bucket/prefix"))
        }
    }
}

/// Reads the S3 options from the environment and the flags. There are no flags for credentials,
/// because other users can read a process's arguments.
fn read_bucket_options(call: &CommandCall, defaults: &Variables) -> BucketOptions {
    let mut options = BucketOptions::from_env();
    for (name, value) in defaults.iter().filter(|(name, _)| env::var_os(name).is_none()) {
        options.set(name, value);
    }
    options.set("AWS_CA_BUNDLE", call.flags.string("s3-cacert"));
    options.set("AWS_ENDPOINT_URL_S3", call.flags.string("s3-endpoint"));
    options.set("AWS_REGION", call.flags.string("s3-region"));
    if call.flags.is_set("s3-virtual-host") {
        let is_virtual = call.flags.bool("s3-virtual-host");
        options.set("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", &is_virtual.to_string());
    }
    options
}

fn retention(call: &CommandCall) -> Result<Option<RetentionPolicy<'static>>, CliFailure> {
    let chains = positive_flag(call, "keep")?.map(i64::unsigned_abs);
    let period = call.flags.duration("keep-for");
    if call.flags.is_set("keep-for") && period.is_zero() {
        return Err(CliFailure::bad_arguments("--keep-for must be positive"));
    }
    let is_enabled = chains.is_some() || !period.is_zero();
    Ok(is_enabled.then_some(RetentionPolicy {
        chains,
        period,
        shortens: ShortenedBackups::None,
        own_newest: None,
        clock: None,
    }))
}

fn restore_point(call: &CommandCall) -> Result<RestorePoint, CliFailure> {
    let time = call.flags.is_set("time").then(|| call.flags.string("time"));
    match (backup_name(call)?, positive_flag(call, "rev")?, time) {
        (name, None, None) => Ok(name.map_or(RestorePoint::Newest, RestorePoint::Backup)),
        (name, Some(revision), None) => Ok(RestorePoint::Revision(revision, name)),
        (name, None, Some(text)) => {
            let invalid = |reason| CliFailure::bad_arguments(format!("--time {text:?} {reason}"));
            let time = PastTime::parse_past(text, &ZonedDateTime::now()).map_err(invalid)?;
            Ok(RestorePoint::Time(time, name))
        }
        _ => Err(CliFailure::bad_arguments("--time does not go with --rev")),
    }
}

/// Returns the value of `--number` if it is set.
pub(super) fn backup_name(call: &CommandCall) -> Result<Option<BackupName>, CliFailure> {
    let name = call.flags.is_set("number").then(|| call.flags.string("number").parse());
    name.transpose().map_err(|reason| CliFailure::bad_arguments(format!("--number {reason}")))
}

/// Returns the value of an integer flag if it is set. Fails unless the value is positive.
fn positive_flag(call: &CommandCall, flag: &str) -> Result<Option<i64>, CliFailure> {
    match call.flags.is_set(flag).then(|| call.flags.int(flag)) {
        Some(..=0) => Err(CliFailure::bad_arguments(format!("--{flag} must be positive"))),
        value => Ok(value),
    }
}
