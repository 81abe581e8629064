//! `rollback`: returns prefixes to an earlier revision.

mod output;
mod planning;

use std::num::NonZero;
use std::os::unix::ffi::OsStrExt;
use std::path::{self, Path, PathBuf};

use client::Client;
use tools::inspect::EncryptionKeys;
use tools::inspect::rollback::{Plan, RollbackError};

use self::output::{Output, Tally};
use self::planning::{cluster_client, failure_of, text_flag};
use super::{announce_objects, explained, if_inspect, number};
use crate::call::Call;
use crate::command::Command;
use crate::commands::backup::S3_FLAGS;
use crate::commands::times;
use crate::failure::{Exit, Failure};
use crate::flags::{Flag, FlagType};
use crate::offline;
use crate::prompt;

pub(crate) const COMMAND: Command<Call> = Command::new(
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
.shared(&S3_FLAGS);

static FLAGS: [Flag; 19] = [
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
    Flag::new("number", FlagType::Int, "use the backups only up to this number"),
    Flag::new(
        "other-history",
        FlagType::Bool,
        "accept a backup or snapshot of another cluster or history",
    ),
    Flag::new("plan-file", FlagType::String, "save the plan to this new file, also in a dry run"),
    Flag::new("prefix", FlagType::Bool, "treat the arguments as prefixes, which is the default"),
    Flag::new("resume", FlagType::String, "apply the rest of the plan in this file"),
    Flag::new("rev", FlagType::Int, "revision to return to"),
    times::TIME,
    Flag::new("undo", FlagType::String, "undo the plan in this file"),
    Flag::new("undo-rev", FlagType::Int, "undo only the writes of this revision"),
    Flag::new("yes", FlagType::Bool, "do not ask for confirmation").short('y'),
];

fn rollback(call: &Call) -> Result<(), Failure> {
    let txn_ops_max =
        NonZero::new(number(call, "max-txn-ops", 1..=i64::MAX)?).expect("it is positive");
    let (resumed, wanted) =
        (text_flag(call, "resume")?, text_flag(call, "plan-file")?.map(Path::new));
    if let Some(path) = wanted.filter(|path| path.symlink_metadata().is_ok()) {
        return Err(Failure::arguments(format!(
            "{path:?} exists; to apply that plan, pass --resume"
        )));
    }
    let mut output = Output::new(call)?;
    let mut plan = planning::plan(call)?;
    let (client, mut tally) = (cluster_client(call)?, Tally::new(plan.writes()));
    if resumed.is_some() {
        call.wait(plan.check_finished(&client, |step| output.stale(&step, &mut tally)))??;
    }
    let skipped = output.plan(&mut plan, &mut tally)?;
    if plan.writes() == 0 {
        match (skipped, tally.left_alone) {
            (0, 0) => eprintln!(
                "Nothing to roll back: no selected key differs from revision {}",
                plan.target_revision()
            ),
            _ => eprintln!("No key was changed"),
        }
        return tally.require_complete();
    }
    let is_atomic = plan.is_atomic(txn_ops_max);
    announce(call, &client, &mut plan, txn_ops_max)?;
    if call.flags.bool("dry-run") {
        if wanted.is_some() {
            let file = save(&mut plan, wanted)?;
            eprintln!("To apply this plan: {}", file_command(call, "--resume", &file)?);
        }
        eprintln!("Dry run: no key was changed");
        return Ok(());
    }
    confirm(call)?;
    let file = match resumed {
        Some(path) => Some(path::absolute(path)?),
        None if is_atomic && wanted.is_none() && !call.flags.given("undo") => None,
        None => Some(save(&mut plan, wanted)?),
    };
    if let Some(file) = file.as_ref().filter(|_| !is_atomic) {
        eprintln!(
            "If this is interrupted, continue with: {}",
            file_command(call, "--resume", file)?
        );
    }
    let applied = call.wait(async {
        let mut rollback = plan.apply(&client, txn_ops_max).map_err(failure_of)?;
        while let Some(batch) = rollback.next().await.map_err(failure_of)? {
            output.batch(batch, &mut tally)?;
        }
        Ok(())
    })?;
    if applied.is_err() && file.is_none() && call.flags.given("time") {
        // By then, a relative time may select a revision after the mistake.
        eprintln!("To retry, replace --time with --rev {}", plan.target_revision());
    }
    conclude(call, applied, &tally, file.as_deref())
}

/// Says how the plan is written.
fn announce(
    call: &Call,
    client: &Client,
    plan: &mut Plan,
    txn_ops_max: NonZero<usize>,
) -> Result<(), Failure> {
    let (objects, mut keys) = (plan.kubernetes_objects(), EncryptionKeys::default());
    if plan.is_atomic(txn_ops_max) {
        eprintln!("These writes are atomic: they fit one transaction");
    } else {
        eprintln!("These writes are not atomic: clients will see them in several transactions");
        if plan.writes() > objects && plan.others_fit(txn_ops_max) {
            eprintln!("The keys that do not belong to Kubernetes share one transaction");
        }
    }
    let listed = plan.for_each::<RollbackError>(|step| {
        if let Some(target) = step.target.as_ref().filter(|_| step.is_write()) {
            keys.add(&step.key, &target.value);
        }
        Ok(())
    });
    listed.map_err(failure_of)?;
    announce_objects(call, client, objects, &keys)
}

/// Prints the result, and the commands that undo and continue it.
fn conclude(
    call: &Call,
    applied: Result<(), Failure>,
    tally: &Tally,
    file: Option<&Path>,
) -> Result<(), Failure> {
    eprintln!("{}: {tally}", if applied.is_ok() { "Rolled back" } else { "Stopped" });
    match (file, tally.revision) {
        (Some(file), _) => eprintln!("To undo: {}", file_command(call, "--undo", file)?),
        (None, Some(revision)) => {
            eprintln!("To undo: {}", revision_command(call, revision)?);
            eprintln!("That command is valid until the next compaction or restore");
        }
        (None, None) => {}
    }
    if let Err(failure) = applied {
        if let Some(file) = file {
            eprintln!("To continue: {}", file_command(call, "--resume", file)?);
        }
        return Err(failure);
    }
    tally.require_complete()
}

fn confirm(call: &Call) -> Result<(), Failure> {
    let question = format!("Change these keys at {}?", call.settings()?.source_name());
    if call.flags.bool("yes") || prompt::confirm(&question)? {
        return Ok(());
    }
    Err(Failure::new(Exit::Error, "not confirmed, so no key was changed; in a script, pass --yes"))
}

/// Saves the plan, by default under an unused name in the current directory.
fn save(plan: &mut Plan, wanted: Option<&Path>) -> Result<PathBuf, Failure> {
    let mut names =
        (1_u64..).map(|at| PathBuf::from(format!("rollback-{}-{at}.plan", plan.revision())));
    let path =
        wanted.map(Path::to_owned).or_else(|| names.find(|it| it.symlink_metadata().is_err()));
    let path = path::absolute(path.expect("some name is unused"))?;
    let saved =
        plan.save(&path).and_then(|()| Ok(home::fsync_dir(path.parent().unwrap_or(&path))?));
    let what = format!("no key was changed; pass a --plan-file other than {path:?}");
    saved.map_err(|error| explained(&what, failure_of(error)))?;
    eprintln!("Saved the plan, which contains the values, to {path:?}");
    Ok(path)
}

fn file_command(call: &Call, flag: &str, file: &Path) -> Result<String, Failure> {
    command(call, &[flag.as_bytes(), file.as_os_str().as_bytes()])
}

/// The command that undoes one revision within the same prefixes.
fn revision_command(call: &Call, revision: i64) -> Result<String, Failure> {
    let revision = format!("--undo-rev={revision}");
    let flags =
        ["--all", "--exact", "--include-leased"].into_iter().filter(|it| call.flags.bool(&it[2..]));
    let separator = call.arguments().iter().any(|it| it.starts_with(b"-")).then_some("--");
    let words = [&revision[..]].into_iter().chain(flags).chain(separator).map(str::as_bytes);
    command(call, &Vec::from_iter(words.chain(call.arguments().iter().map(Vec::as_slice))))
}

fn command(call: &Call, words: &[&[u8]]) -> Result<String, Failure> {
    let limits = ["max-request-bytes", "max-txn-ops"].into_iter().filter(|it| call.flags.given(it));
    let limits: Vec<_> = limits.map(|name| format!("--{name}={}", call.flags.int(name))).collect();
    let limits: Vec<_> = limits.iter().map(String::as_bytes).collect();
    Ok(tools::command_line(
        &call.settings()?.shown_flags(),
        &[&[&b"rollback"[..]], &limits[..], words].concat(),
    ))
}
