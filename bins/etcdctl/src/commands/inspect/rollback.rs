//! The `rollback` command, which returns the keys under some prefixes to an earlier revision.
//!
//! It builds a plan of ordinary writes, shows it, asks for confirmation, and applies it in
//! transactions. A saved plan file lets the user resume or undo the rollback.

mod output;
mod planning;

use std::num::NonZero;
use std::os::unix::ffi::OsStrExt;
use std::path::{self, Path, PathBuf};

use client::Client;
use tools::inspect::EncryptionKeys;
use tools::inspect::rollback::{RollbackError, RollbackPlan};

use self::output::{RollbackCounts, RollbackPrinter};
use self::planning::{cluster_client, rollback_failure, text_flag};
use super::{SKIP_ENCRYPTION_CHECK, check_objects, if_inspect, int_flag, with_context};
use crate::call::CommandCall;
use crate::command::CliCommand;
use crate::commands::backup::S3_FLAGS;
use crate::commands::times;
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};
use crate::offline;
use crate::prompt;

pub(crate) const COMMAND: CliCommand<CommandCall> = CliCommand::new(
    "rollback",
    "<prefix>...",
    "Returns prefixes to an earlier revision or time, while the cluster runs.\n\n\
     It restores deleted keys, reverts changed ones and deletes newer ones, with ordinary writes.\n\
     It shows its plan and asks first. Leased keys are left alone. So are keys that change after\n\
     the plan, and the exit code is then 1.",
    if_inspect(rollback),
)
.examples(&[
    "etcdctl rollback /app/ --time 10m",
    "etcdctl rollback /app/ /config/ --rev 1200 --deleted-only --dry-run",
    "etcdctl rollback /app/ --time 14:05 --from-backup /mnt/backups/etcdd",
])
.flags(&FLAGS)
.persistent_flags(&S3_FLAGS);

static FLAGS: [Flag; 20] = [
    Flag::new("all", FlagType::Bool, "roll back the whole keyspace"),
    Flag::new("deleted-only", FlagType::Bool, "restore deleted keys, and change no existing key"),
    Flag::new("dry-run", FlagType::Bool, "list the whole plan, and change no key"),
    Flag::new("exact", FlagType::Bool, "treat the arguments as keys, not as prefixes"),
    Flag::new(
        "from-backup",
        FlagType::String,
        "read the old keys from a backup directory or bucket",
    ),
    Flag::new("from-snapshot", FlagType::String, "read the old keys from a snapshot file"),
    offline::IDENTITY,
    Flag::new("include-leased", FlagType::Bool, "also change keys that have or had a lease"),
    Flag::new("max-txn-ops", FlagType::Int, "maximum number of keys in a transaction")
        .default("128"),
    Flag::new("number", FlagType::String, "use only this backup and its ancestors"),
    Flag::new(
        "other-history",
        FlagType::Bool,
        "accept a backup or snapshot of another cluster or history",
    ),
    Flag::new("plan-file", FlagType::String, "save the plan to this new file, also in a dry run"),
    Flag::new("prefix", FlagType::Bool, "treat arguments without a final / as prefixes too"),
    Flag::new("resume", FlagType::String, "apply the rest of the plan in this file"),
    Flag::new("rev", FlagType::Int, "revision to return to"),
    SKIP_ENCRYPTION_CHECK,
    times::TIME,
    Flag::new("undo", FlagType::String, "undo the plan in this file"),
    Flag::new("undo-rev", FlagType::Int, "undo only the writes of this revision"),
    Flag::new("yes", FlagType::Bool, "do not ask for confirmation").short('y'),
];

fn rollback(call: &CommandCall) -> Result<(), CliFailure> {
    let txn_ops_max = NonZero::new(int_flag(call, "max-txn-ops", 1..=i64::MAX)?)
        .expect("--max-txn-ops is at least 1");
    let resume_file = text_flag(call, "resume")?;
    let plan_file = text_flag(call, "plan-file")?.map(Path::new);
    if let Some(path) = plan_file.filter(|path| path.symlink_metadata().is_ok()) {
        return Err(CliFailure::bad_arguments(format!(
            "{path:?} exists; to apply that plan, pass --resume"
        )));
    }
    let mut printer = RollbackPrinter::new(call)?;
    let mut plan = planning::plan(call)?;
    let client = cluster_client(call)?;
    let mut counts = RollbackCounts::new(plan.writes());
    if resume_file.is_some() {
        call.block_on(
            plan.for_each_unrestored(&client, |step| printer.print_conflict(&step, &mut counts)),
        )??;
    }
    let skipped = printer.print_plan(&mut plan, &mut counts)?;
    if plan.writes() == 0 {
        match (skipped, counts.not_rolled_back) {
            (0, 0) => eprintln!(
                "Nothing to roll back: no selected key differs from revision {}",
                plan.target_revision()
            ),
            _ => eprintln!("No key was changed"),
        }
        return counts.require_complete();
    }
    let is_atomic = plan.is_atomic(txn_ops_max);
    explain_atomicity(call, &client, &mut plan, txn_ops_max)?;
    if call.flags.bool("dry-run") {
        if plan_file.is_some() {
            let file = save_plan(&mut plan, plan_file)?;
            eprintln!("To apply this plan: {}", plan_file_command(call, "--resume", &file)?);
        }
        eprintln!("Dry run: no key was changed");
        return Ok(());
    }
    confirm(call)?;
    let file = match resume_file {
        Some(path) => Some(path::absolute(path)?),
        // A single transaction needs no plan file, because `--undo-rev` can undo it.
        None if is_atomic && plan_file.is_none() && !call.flags.is_set("undo") => None,
        None => Some(save_plan(&mut plan, plan_file)?),
    };
    if let Some(file) = file.as_ref().filter(|_| !is_atomic) {
        eprintln!(
            "If this is interrupted, continue with: {}",
            plan_file_command(call, "--resume", file)?
        );
    }
    let apply_result = call.block_on(async {
        let mut rollback = plan.apply(&client, txn_ops_max).map_err(rollback_failure)?;
        while let Some(batch) = rollback.next().await.map_err(rollback_failure)? {
            printer.print_batch(batch, &mut counts)?;
        }
        Ok(())
    })?;
    if apply_result.is_err() && file.is_none() && call.flags.is_set("time") {
        // Suggest a fixed revision for the retry. A relative `--time` such as `10m` moves with the
        // clock, and could then select a revision that already contains the unwanted change.
        eprintln!("To retry, replace --time with --rev {}", plan.target_revision());
    }
    print_summary(call, apply_result, &counts, file.as_deref())
}

/// Tells the user whether the plan is applied atomically, and checks its Kubernetes objects.
fn explain_atomicity(
    call: &CommandCall,
    client: &Client,
    plan: &mut RollbackPlan,
    txn_ops_max: NonZero<usize>,
) -> Result<(), CliFailure> {
    let object_count = plan.kubernetes_objects();
    let mut encryption_keys = EncryptionKeys::default();
    if plan.is_atomic(txn_ops_max) {
        eprintln!("These writes are atomic: they fit one transaction");
    } else {
        eprintln!("These writes are not atomic: clients will see them in several transactions");
        if plan.writes() > object_count && plan.non_kubernetes_writes_fit(txn_ops_max) {
            eprintln!("The keys that do not belong to Kubernetes share one transaction");
        }
    }
    let result = plan.for_each::<RollbackError>(|step| {
        if let Some(target) = step.target.as_ref().filter(|_| step.is_write()) {
            encryption_keys.add(&step.key, &target.value);
        }
        Ok(())
    });
    result.map_err(rollback_failure)?;
    check_objects(call, client, object_count, &encryption_keys)
}

/// Prints the result, and the commands that undo or resume the rollback.
fn print_summary(
    call: &CommandCall,
    apply_result: Result<(), CliFailure>,
    counts: &RollbackCounts,
    file: Option<&Path>,
) -> Result<(), CliFailure> {
    eprintln!("{}: {counts}", if apply_result.is_ok() { "Rolled back" } else { "Stopped" });
    match (file, counts.revision) {
        (Some(file), _) => eprintln!("To undo: {}", plan_file_command(call, "--undo", file)?),
        (None, Some(revision)) => {
            eprintln!("To undo: {}", undo_revision_command(call, revision)?);
            eprintln!("That command is valid until the next compaction or restore");
        }
        (None, None) => {}
    }
    if let Err(failure) = apply_result {
        if let Some(file) = file {
            eprintln!("To continue: {}", plan_file_command(call, "--resume", file)?);
        }
        return Err(failure);
    }
    counts.require_complete()
}

fn confirm(call: &CommandCall) -> Result<(), CliFailure> {
    let message = format!("Change these keys at {}?", call.settings()?.source_name());
    if call.flags.bool("yes") || prompt::confirm(&message)? {
        return Ok(());
    }
    Err(CliFailure::new(
        ExitKind::Error,
        "not confirmed, so no key was changed; in a script, pass --yes",
    ))
}

/// Saves the plan, by default under an unused name in the current directory.
fn save_plan(plan: &mut RollbackPlan, plan_file: Option<&Path>) -> Result<PathBuf, CliFailure> {
    let mut names = (1_u64..)
        .map(|number| PathBuf::from(format!("rollback-{}-{number}.plan", plan.revision())));
    let path = plan_file
        .map(Path::to_owned)
        .or_else(|| names.find(|name| name.symlink_metadata().is_err()));
    let path = path::absolute(path.expect("an endless sequence has an unused file name"))?;
    let saved =
        plan.save(&path).and_then(|()| Ok(home::fsync_dir(path.parent().unwrap_or(&path))?));
    let context = format!("no key was changed; pass a --plan-file other than {path:?}");
    saved.map_err(|error| with_context(&context, rollback_failure(error)))?;
    eprintln!("Saved the plan, which contains the values, to {path:?}");
    Ok(path)
}

/// Returns the command line that passes a plan file to `--resume` or `--undo`.
fn plan_file_command(call: &CommandCall, flag: &str, file: &Path) -> Result<String, CliFailure> {
    command_line(call, &[flag.as_bytes(), file.as_os_str().as_bytes()])
}

/// Returns the command line that undoes `revision` within the same prefixes.
fn undo_revision_command(call: &CommandCall, revision: i64) -> Result<String, CliFailure> {
    let revision = format!("--undo-rev={revision}");
    let flags = ["--all", "--exact", "--include-leased", "--prefix"]
        .into_iter()
        .filter(|word| call.flags.bool(&word[2..]));
    let separator = call.arguments().iter().any(|word| word.starts_with(b"-")).then_some("--");
    let words = [&revision[..]].into_iter().chain(flags).chain(separator).map(str::as_bytes);
    command_line(call, &Vec::from_iter(words.chain(call.arguments().iter().map(Vec::as_slice))))
}

/// Returns an `etcdctl rollback` command line with `words`, and with the connection flags, size
/// limits and encryption override of this invocation.
fn command_line(call: &CommandCall, words: &[&[u8]]) -> Result<String, CliFailure> {
    let limits =
        ["max-request-bytes", "max-txn-ops"].into_iter().filter(|flag| call.flags.is_set(flag));
    let skip = Some(SKIP_ENCRYPTION_CHECK.name).filter(|name| call.flags.bool(name));
    let limits = limits.map(|name| format!("--{name}={}", call.flags.int(name)));
    let flags: Vec<_> = limits.chain(skip.map(|name| format!("--{name}"))).collect();
    let flags: Vec<_> = flags.iter().map(String::as_bytes).collect();
    Ok(tools::command_line(
        &call.settings()?.connection_flags(),
        &[&[&b"rollback"[..]], &flags[..], words].concat(),
    ))
}
