//! The `backup` commands, which etcd's `etcdctl` does not have.
//!
//! The `backup` crate defines targets, chains and holds. Retention does not delete held backups
//! until `--new-cluster` releases them.

use std::env;
use std::time::Duration;

use backup::{
    BackupStore, BucketOptions, Identities, Manifest, PastTime, Recipients, RestoreOptions,
    RestorePoint, RetentionPolicy, SaveOptions, StoreOverview,
};
use go::{format_size, quote};
use jiff::ZonedDateTime;
use pki::Variables;
use proto::autopilotpb::BackupProblem;
use recovery::succession::BackupProblemKind;
use serde_json::json;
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
    NEW_CLUSTER,
];
pub(crate) static PRUNE_FLAGS: [Flag; 3] = [KEEP, KEEP_FOR, NEW_CLUSTER];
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
const NEW_CLUSTER: Flag = Flag::new(
    "new-cluster",
    FlagType::Bool,
    "accept a restored or replaced cluster, and release all holds",
);
const NUMBER: Flag = Flag::new("number", FlagType::Int, "use the backup with this number");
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
    let options =
        SaveOptions { full_every, allow_new_cluster: flags.bool("new-cluster"), scheduled: None };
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
        eprintln!("Warning: deleting expired backups to make room for the next attempt");
        apply_retention(call, &store, retention)?;
    }
    let saved = saved?;
    print_output(call, format!("Saved {}", describe(&saved.backup)), saved.backup.to_json())?;
    if let Some(reason) = saved.hold_reason {
        eprintln!(
            "Warning: it is unknown whether this backup continues the earlier ones: {reason}"
        );
        warn_about_holds(call, &name, &run_interruptible(call, backup::overview(&store))?)?;
    }
    if let Some(reason) = saved.identity_error {
        eprintln!("Warning: the backup is saved, but the cluster has not recorded it: {reason}");
    }
    if let Some(reason) = saved.cleanup_error {
        eprintln!("Warning: {reason}");
    }
    retention.map_or(Ok(()), |retention| apply_retention(call, &store, retention))
}

pub(crate) fn list(call: &CommandCall) -> Result<(), CliFailure> {
    let ChosenTarget { name, store, .. } = chosen_target(call, "list")?;
    let mut outcome = Ok(());
    let backups = run_interruptible(call, backup::list(&store))?;
    let overview = call.block_on(backup::overview(&store))?.unwrap_or_else(|error| {
        eprintln!("Warning: holds are not shown: {error}");
        StoreOverview::default()
    });
    // Each manifest records the members that were found corrupt. Consecutive manifests often have
    // the same list for the same timeline (cluster history), so keep only one of them.
    let mut corruption_reporters = Vec::from_iter(backups.iter().flatten());
    corruption_reporters.dedup_by_key(|manifest| {
        (manifest.timeline().id, manifest.provenance().corruptions.clone())
    });
    for backup in &backups {
        match backup {
            Ok(backup) => print_list_entry(call, backup, &overview, &corruption_reporters)?,
            Err(error) => {
                eprintln!("Error: {error}");
                outcome = Err(CliFailure::silent(ExitKind::Error));
            }
        }
    }
    warn_about_holds(call, &name, &overview)?;
    outcome
}

pub(crate) fn prune(call: &CommandCall) -> Result<(), CliFailure> {
    let [target] = call.exact_arguments("backup prune expects one argument <target>")?;
    let store = store(call, target)?;
    let retention = retention(call)?;
    let releases_holds = call.flags.bool("new-cluster");
    if !releases_holds && retention.is_none() {
        return Err(CliFailure::bad_arguments(
            "backup prune needs --keep or --keep-for, or --new-cluster",
        ));
    }
    let released =
        if releases_holds { run_interruptible(call, backup::release_holds(&store))? } else { 0 };
    let Some(retention) = retention else {
        let json = json!({"released": released}).to_string();
        return print_output(call, format!("Backups released from holds: {released}"), json);
    };
    apply_retention(call, &store, retention)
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

/// Returns the problem that keeps retention from deleting backups in `target`, if any. The problem
/// suggests a command, to which this adds the current S3 flags so that it reaches the same target.
pub(super) fn retention_problem(
    call: &CommandCall,
    target: &str,
    overview: &StoreOverview,
) -> Option<BackupProblem> {
    let mut problem = overview.problem(target, overview.newest()?.recipients())?;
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

fn warn_about_holds(
    call: &CommandCall,
    target: &str,
    overview: &StoreOverview,
) -> Result<(), CliFailure> {
    let Some(problem) = retention_problem(call, target, overview) else {
        return Ok(());
    };
    let (summary, advice) = match problem.reason == BackupProblemKind::SecondWriter.name() {
        true => (
            "two clusters save to this target",
            "Stop one of them. Then, with the other cluster as the endpoint",
        ),
        false => ("some backups are held", "To let them expire"),
    };
    let arguments = Vec::from_iter(problem.arguments.iter().map(String::as_bytes));
    let command = tools::command_line(&call.settings()?.connection_flags(), &arguments);
    eprintln!(
        "Warning: {summary}:\n  {}\n{advice}, run `{command}`",
        problem.evidence.join("\n  ")
    );
    Ok(())
}

/// Prints one line of `backup list`. The backup is marked as suspect if a manifest in
/// `corruption_reporters` records that the member that saved it was corrupt or was repaired.
fn print_list_entry(
    call: &CommandCall,
    backup: &Manifest,
    overview: &StoreOverview,
    corruption_reporters: &[&Manifest],
) -> Result<(), CliFailure> {
    let is_suspect = corruption_reporters.iter().any(|later| backup.is_distrusted_by(later));
    let mut simple = describe(backup);
    let mut json = backup.to_json();
    for (applies, label, field) in [
        (overview.is_held(backup), "held", "held"),
        (is_suspect, "from a corrupt or repaired member", "suspect"),
    ] {
        if applies {
            simple += &format!(", {label}");
            // Insert the field before the closing brace.
            json.insert_str(json.len() - 1, &format!(",\"{field}\":true"));
        }
    }
    print_output(call, simple, json)
}

fn apply_retention(
    call: &CommandCall,
    store: &BackupStore,
    retention: RetentionPolicy,
) -> Result<(), CliFailure> {
    let backup::PruneOutcome { deleted, held, .. } =
        run_interruptible(call, backup::prune(store, retention))?;
    if held > 0 {
        eprintln!(
            "Warning: backups that are kept because a later one could not be compared with them: \
             {held}; if the cluster has not lost data, pass --new-cluster to delete them"
        );
    }
    print_output(
        call,
        format!("Deleted backups: {deleted}"),
        json!({"deleted": deleted}).to_string(),
    )
}

/// Runs the `work` of `backup restore` or `backup verify`. If it cannot reach the requested point,
/// the error has the same command for the nearest one.
fn run_restore<T>(
    call: &CommandCall,
    command: &str,
    work: impl Future<Output = Result<T, backup::Error>>,
) -> Result<T, CliFailure> {
    let error = match run_interruptible(call, async { Ok(work.await) })? {
        Ok(outcome) => return Ok(outcome),
        Err(error) => error,
    };
    let Some(point) = error.nearest() else { return Err(error.into()) };
    let mut flags = point.flags("--");
    flags.extend(explicit_s3_flags(call));
    let identity_file = Some(call.flags.string(IDENTITY.name)).filter(|file| !file.is_empty());
    flags.extend(identity_file.map(|file| format!("--{}={file}", IDENTITY.name)));
    let mut words = vec![&b"backup"[..], command.as_bytes()];
    words.extend(call.arguments().iter().map(Vec::as_slice));
    words.extend(flags.iter().map(String::as_bytes));
    let line = tools::command_line(&[], &words);
    Err(CliFailure::new(ExitKind::Error, format!("{error}\nFor the nearest point, run `{line}`")))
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

fn retention(call: &CommandCall) -> Result<Option<RetentionPolicy>, CliFailure> {
    let chains = positive_flag(call, "keep")?.map(i64::unsigned_abs);
    let period = call.flags.duration("keep-for");
    if call.flags.is_set("keep-for") && period.is_zero() {
        return Err(CliFailure::bad_arguments("--keep-for must be positive"));
    }
    let is_enabled = chains.is_some() || !period.is_zero();
    Ok(is_enabled.then_some(RetentionPolicy {
        chains: chains.unwrap_or(1),
        period,
        own_newest: None,
        clock: None,
    }))
}

fn restore_point(call: &CommandCall) -> Result<RestorePoint, CliFailure> {
    let time = call.flags.is_set("time").then(|| call.flags.string("time"));
    match (positive_flag(call, "number")?, positive_flag(call, "rev")?, time) {
        (None, None, None) => Ok(RestorePoint::Newest),
        (Some(number), None, None) => Ok(RestorePoint::Number(number.unsigned_abs())),
        (number, Some(revision), None) => {
            Ok(RestorePoint::Revision(revision, number.map(i64::unsigned_abs)))
        }
        (number, None, Some(text)) => {
            let invalid = |reason| CliFailure::bad_arguments(format!("--time {text:?} {reason}"));
            let time = PastTime::parse_past(text, &ZonedDateTime::now()).map_err(invalid)?;
            Ok(RestorePoint::Time(time, number.map(i64::unsigned_abs)))
        }
        _ => Err(CliFailure::bad_arguments("--time does not go with --rev")),
    }
}

/// Returns the value of an integer flag if it is set. Fails unless the value is positive.
fn positive_flag(call: &CommandCall, flag: &str) -> Result<Option<i64>, CliFailure> {
    match call.flags.is_set(flag).then(|| call.flags.int(flag)) {
        Some(..=0) => Err(CliFailure::bad_arguments(format!("--{flag} must be positive"))),
        value => Ok(value),
    }
}
