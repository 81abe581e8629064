//! Commands for snapshot files: `snapshot save`, `salvage`, `status` and `restore`, and `hashkv`.
//!
//! `Parts` lists the storage engines and Raft logs that this binary supports.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cmdline::failure::{CliFailure, ExitKind, write_stdout};
use cmdline::flags::{Flag, FlagType, ParsedArgs};
use cmdline::table;
use datadir::etcd::{
    self, FileHashKv, JournalRestore, SalvageReport, SavedSnapshot, SnapshotRestore, SnapshotSave,
    SnapshotStatus,
};
use datadir::{JournalLocation, Journals, Parts, salvage_hint};
use serde_json::json;

use crate::support::{
    ResultFormat, log, log_values, non_empty, progress_printer, require, retry_while_locked,
};

/// The flags of `snapshot restore`, sorted by name.
pub(crate) static RESTORE_FLAGS: [Flag; 15] = [
    Flag::new(
        "backend",
        FlagType::String,
        "storage engine: lsm (default), fjall, redb, rocksdb or sled",
    ),
    Flag::new(
        "bump-revision",
        FlagType::Int,
        "raise the revision by this much, instead of to the one that the file records",
    ),
    Flag::new("data-dir", FlagType::String, "data directory to create; if empty, <name>.etcd"),
    Flag::new("initial-advertise-peer-urls", FlagType::String, "peer URLs of this member")
        .default("http://localhost:2380"),
    Flag::new("initial-cluster", FlagType::String, "names and peer URLs of all new members")
        .default("default=http://localhost:2380"),
    Flag::new(
        "initial-cluster-token",
        FlagType::String,
        "name that makes the new cluster ID unique",
    )
    .default("etcd-cluster"),
    Flag::new(
        "initial-memory-map-size",
        FlagType::Int,
        "no effect: the file is not mapped into memory",
    )
    .default("10737418240"),
    Flag::new("journal", FlagType::String, "PostgreSQL URL at which to create the cluster"),
    Flag::new("journal-cluster", FlagType::String, "name of the new cluster in the journal"),
    Flag::new("journal-password-file", FlagType::String, "file with the journal's password"),
    Flag::new(
        "mark-compacted",
        FlagType::Bool,
        "compact all revisions below the raised one; a bump needs this",
    ),
    Flag::new("name", FlagType::String, "name of this member").default("default"),
    Flag::new("raft-log", FlagType::String, "raft log: wal (default), rocksdb or sled"),
    Flag::new("skip-hash-check", FlagType::Bool, "do not check the SHA-256; for etcd's snap/db"),
    Flag::new(
        "wal-dir",
        FlagType::String,
        "directory to create for the raft log, if not in --data-dir",
    ),
];

/// The flags of `snapshot restore` that select a journal.
const JOURNAL_FLAGS: [&str; 3] = ["journal", "journal-cluster", "journal-password-file"];

/// The flags of `snapshot restore` that describe a member. They do not apply to a journal, because
/// a cluster that is restored there starts without members.
const MEMBER_FLAGS: [&str; 7] = [
    "data-dir",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-token",
    "name",
    "raft-log",
    "wal-dir",
];

pub(crate) static SAVE_FLAGS: [Flag; 2] = [
    Flag::new(
        "data-dir",
        FlagType::String,
        "data directory of etcdd or of etcd; it is not changed",
    ),
    Flag::new("wal-dir", FlagType::String, "directory of its raft log, if not in --data-dir"),
];

pub(crate) static HASH_FLAGS: [Flag; 1] =
    [Flag::new("rev", FlagType::Int, "newest revision to hash; 0 means all")];

pub(crate) fn save(args: &ParsedArgs) -> Result<(), CliFailure> {
    let save = save_arguments(args, "save")?;
    let components = Parts::compiled_in();
    let on_progress = &mut progress_printer();
    let saved =
        retry_while_locked(args, || save.run(&components, on_progress)).map_err(
            |error| match error {
                datadir::Error::Engine(_) | datadir::Error::Raftlog(_) => {
                    let hint = salvage_hint(&save.data_dir, save.wal_dir.as_deref());
                    CliFailure::new(ExitKind::Error, format!("{error}; {hint}"))
                }
                error => save_failure(error),
            },
        );
    let SavedSnapshot { revision, index } = saved?;
    log("saved", &[("revision", &revision.to_string()), ("index", &index.to_string())]);
    write_stdout(format!("Snapshot saved at {}\n", save.file.display()).as_bytes())
}

/// Saves a snapshot from the intact data in a damaged data directory, and reports what may be
/// missing.
pub(crate) fn salvage(args: &ParsedArgs) -> Result<(), CliFailure> {
    let save = save_arguments(args, "salvage")?;
    let components = Parts::compiled_in();
    let on_progress = &mut progress_printer();
    let salvaged = retry_while_locked(args, || save.salvage(&components, on_progress))
        .map_err(save_failure)?;
    let SalvageReport { revision, index, replayed, committed, engine_damage, log_damage, .. } =
        salvaged;
    let mut lines = vec![
        format!("Snapshot saved at {}", save.file.display()),
        format!("Revision: {revision} (index {index}; {replayed} entries came from the raft log)"),
    ];
    lines.extend(engine_damage.iter().chain(&log_damage).map(|damage| format!("Damage: {damage}")));
    lines.push(match (committed.saturating_sub(index), engine_damage.or(log_damage)) {
        (0, None) => "Missing: nothing that this member is known to have received".to_owned(),
        (0, Some(_)) => format!("May be missing: any writes after revision {revision}"),
        (lost, _) => {
            format!("Missing: at least {lost} committed entries after revision {revision}")
        }
    });
    write_stdout((lines.join("\n") + "\n").as_bytes())
}

fn save_arguments(args: &ParsedArgs, command: &str) -> Result<SnapshotSave, CliFailure> {
    let usage =
        || CliFailure::bad_arguments(format!("snapshot {command} requires exactly one argument"));
    let file = file_argument(args).ok_or_else(usage)?.to_owned();
    require(args, &["data-dir"])?;
    let wal_dir = non_empty(args, "wal-dir").map(PathBuf::from);
    Ok(SnapshotSave { data_dir: args.string("data-dir").into(), wal_dir, file })
}

fn save_failure(error: datadir::Error) -> CliFailure {
    match error {
        datadir::Error::InUse(_) => CliFailure::new(
            ExitKind::Error,
            format!("{error}: stop the member, or use etcdctl snapshot save"),
        ),
        error => error.into(),
    }
}

pub(crate) fn status(args: &ParsedArgs) -> Result<(), CliFailure> {
    let path = file_argument(args).ok_or_else(|| {
        CliFailure::bad_arguments("snapshot status requires exactly one argument")
    })?;
    let format = ResultFormat::from_flags(args)?;
    let SnapshotStatus { hash, revision, keys, bytes, version } = etcd::status(path)?;
    let version = version.map(|version| version.to_string()).unwrap_or_default();
    let size = go::format_size(bytes);
    let row = [format!("{hash:x}"), revision.to_string(), keys.to_string(), size, version.clone()];
    let text = match format {
        ResultFormat::Fields => format!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {bytes}\n\
             \"Version\" : {version}\n"
        ),
        ResultFormat::Json => format!(
            "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{keys},\"totalSize\":{bytes},\
             \"version\":\"{version}\"}}\n"
        ),
        ResultFormat::Simple => row.join(", ") + "\n",
        ResultFormat::Table => {
            table::draw(["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"], [row])
        }
    };
    write_stdout(text.as_bytes())
}

pub(crate) fn hash_kv(args: &ParsedArgs) -> Result<(), CliFailure> {
    let path = file_argument(args).ok_or_else(|| {
        CliFailure::new(
            ExitKind::Error,
            format!("accepts 1 arg(s), received {}", args.arguments.len()),
        )
    })?;
    let format = ResultFormat::from_flags(args)?;
    let FileHashKv { hash, revision, compacted } = etcd::hash_kv(path, args.int("rev"))?;
    let row = [hash.to_string(), revision.to_string(), compacted.to_string()];
    let text = match format {
        ResultFormat::Fields => format!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\
             \"Compact revision\" : {compacted}\n"
        ),
        ResultFormat::Json => format!(
            "{{\"hash\":{hash},\"hashRevision\":{revision},\"compactRevision\":{compacted}}}\n"
        ),
        ResultFormat::Simple => row.join(", ") + "\n",
        ResultFormat::Table => table::draw(["HASH", "HASH REVISION", "COMPACT REVISION"], [row]),
    };
    write_stdout(text.as_bytes())
}

pub(crate) fn restore(args: &ParsedArgs) -> Result<(), CliFailure> {
    let path = file_argument(args).ok_or_else(|| {
        CliFailure::bad_arguments("snapshot restore requires exactly one argument")
    })?;
    let bump = args.int("bump-revision");
    let bump = u64::try_from(bump).map_err(|_| {
        let text =
            format!("invalid argument \"{bump}\" for \"--bump-revision\" flag: it is negative");
        CliFailure::new(ExitKind::Error, text)
    })?;
    if (bump > 0) != args.bool("mark-compacted") {
        // The flag is called `--bump-revision`, but the message repeats etcd's mistake.
        return Err(CliFailure::bad_arguments("--mark-compacted required if --revision-bump > 0"));
    }
    let bump = args.is_set("bump-revision").then_some(bump);
    if JOURNAL_FLAGS.iter().any(|flag| args.is_set(flag)) {
        return restore_into_journal(args, path, bump);
    }
    let components =
        Parts::compiled_in().choose(non_empty(args, "raft-log"), non_empty(args, "backend"));
    let components = components.map_err(datadir::Error::from)?;
    let name = args.string("name");
    let data_dir =
        non_empty(args, "data-dir").map_or_else(|| format!("{name}.etcd"), str::to_owned);
    let restore = SnapshotRestore {
        snapshot: path.to_owned(),
        data_dir: PathBuf::from(&data_dir),
        wal_dir: non_empty(args, "wal-dir").map(PathBuf::from),
        name: name.to_owned(),
        peer_urls: args.string("initial-advertise-peer-urls").to_owned(),
        cluster: args.string("initial-cluster").to_owned(),
        token: args.string("initial-cluster-token").to_owned(),
        skips_hash_check: args.bool("skip-hash-check"),
        bump,
    };
    let wal_dir =
        non_empty(args, "wal-dir").map_or_else(|| format!("{data_dir}/member/wal"), str::to_owned);
    let fields = [
        ("path", json!(path.to_string_lossy())),
        ("wal-dir", json!(wal_dir)),
        ("data-dir", json!(data_dir)),
        ("snap-dir", json!(format!("{data_dir}/member/snap"))),
        ("initial-memory-map-size", json!(args.int("initial-memory-map-size"))),
    ];
    log_values("restoring snapshot", &fields);
    let restored = restore.run(&components, &mut progress_printer())?;
    if let Some(revision) = restored.safe_revision {
        let message =
            "raised the revision, and compacted the history; --bump-revision=0 keeps both";
        log_values(message, &[("revision", json!(revision))]);
    }
    log_members(restored);
    log_values("restored snapshot", &fields);
    Ok(())
}

fn restore_into_journal(
    args: &ParsedArgs,
    path: &Path,
    revision_bump: Option<u64>,
) -> Result<(), CliFailure> {
    require(args, &["journal", "journal-cluster"])?;
    if let Some(flag) = MEMBER_FLAGS.iter().find(|flag| args.is_set(flag)) {
        return Err(CliFailure::bad_arguments(format!(
            "--{flag} cannot be used with --journal: the members start with empty data \
             directories, and register themselves"
        )));
    }
    let [url, cluster, password_file] = JOURNAL_FLAGS.map(|flag| args.string(flag));
    let location = JournalLocation::new(url, cluster, password_file);
    let connector = Journals::compiled_in().connector(&location).map_err(datadir::Error::from)?;
    let components = Parts::compiled_in().choose_for_journal(non_empty(args, "backend"));
    let components = components.map_err(datadir::Error::from)?;
    let restore = JournalRestore {
        snapshot: path.to_owned(),
        scratch: std::env::temp_dir(),
        skips_hash_check: args.bool("skip-hash-check"),
        bump: revision_bump,
    };
    let mut fields = vec![
        ("path", json!(path.to_string_lossy())),
        ("journal", json!(connector.to_string())),
        ("journal-cluster", json!(cluster)),
    ];
    log_values("restoring snapshot", &fields);
    let restored = restore.run(&components, &mut *connector.open(), &mut progress_printer())?;
    fields.push(("cluster-id", json!(restored.cluster.to_string())));
    fields.push(("revision", json!(restored.revision)));
    log_values("restored snapshot", &fields);
    Ok(())
}

/// Logs the members of the new cluster. Scripts read the new member IDs from these lines.
fn log_members(restored: etcd::RestoredMember) {
    for (id, member) in restored.members.current {
        let fields = [
            ("cluster-id", json!(restored.cluster.to_string())),
            // etcd logs these lines before it knows its own member ID.
            ("local-member-id", json!("0")),
            ("added-peer-id", json!(id.to_string())),
            ("added-peer-peer-urls", json!(member.peer_urls)),
            ("added-peer-is-learner", json!(member.is_learner)),
        ];
        log_values("added member", &fields);
    }
}

/// Returns the only argument as a path, or `None` unless there is exactly one.
fn file_argument(args: &ParsedArgs) -> Option<&Path> {
    let [name] = &args.arguments[..] else { return None };
    Some(Path::new(OsStr::from_bytes(name)))
}
