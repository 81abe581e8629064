//! The table of all commands, with their help texts.

use cmdline::failure::{CliFailure, write_stdout};
use cmdline::flags::{Flag, FlagType, ParsedArgs};
use cmdline::{complete, help};
use proto::ETCD_VERSION;

use crate::{convert, maintenance, snapshot};

type Command = cmdline::command::CliCommand<ParsedArgs>;

/// The root of the command tree: `etcdutl` itself.
pub(crate) static ROOT: Command =
    Command::group("etcdutl", "Manages the data directories of stopped members.", &GROUPS)
        .persistent_flags(&FLAGS);

static FLAGS: [Flag; 2] = [
    Flag::new(
        "timeout",
        FlagType::Duration,
        "time to wait for a data directory that is in use; 0 means no limit",
    )
    .default("10s"),
    Flag::new("write-out", FlagType::String, "output format: fields, json, simple or table")
        .short('w')
        .default("simple"),
];

static GROUPS: [(&str, &[Command]); 2] =
    [("Data directories:", &DATA_DIR_COMMANDS), ("Other commands:", &OTHER_COMMANDS)];

static DATA_DIR_COMMANDS: [Command; 7] = [
    Command::new(
        "cleanup",
        "",
        "Removes the files that etcd left in a converted data directory.\n\n\
         The member may run meanwhile.",
        maintenance::cleanup,
    )
    .examples(&["etcdutl cleanup --data-dir /var/lib/etcd"])
    .flags(&maintenance::CLEANUP_FLAGS),
    Command::new(
        "convert",
        "",
        "Converts a data directory to another storage engine or Raft log, or to etcd.\n\n\
         The source is not changed. No member may use it during the conversion.\n\
         The disk needs free space for two copies.\n\n\
         With --to=etcd and no --output-dir, the source itself becomes a directory of etcd.\n\
         After `etcdctl migrate finish`, that needs `etcdctl migrate reopen` first.",
        convert::convert,
    )
    .examples(&[
        "etcdutl convert --to etcd --data-dir /var/lib/etcd",
        "etcdutl convert --data-dir old.etcd --output-dir new.etcd --backend redb",
    ])
    .flags(&convert::FLAGS),
    Command::new("defrag", "", "Returns unused space to the file system.", maintenance::defrag)
        .examples(&["etcdutl defrag --data-dir /var/lib/etcdd"])
        .flags(&maintenance::DEFRAG_FLAGS),
    Command::new("hashkv", "<filename>", "Hashes the keys in a snapshot file.", snapshot::hash_kv)
        .examples(&["etcdutl hashkv backup.db"])
        .flags(&snapshot::HASH_FLAGS),
    Command::new(
        "migrate",
        "",
        "Changes the storage version of etcd's data.",
        maintenance::migrate,
    )
    .examples(&["etcdutl migrate --data-dir /var/lib/etcd --target-version 3.5"])
    .flags(&maintenance::MIGRATE_FLAGS),
    Command::group(
        "snapshot",
        "Saves, checks and restores snapshots.",
        &[("Commands:", &SNAPSHOT_COMMANDS)],
    ),
    Command::new(
        "unfence",
        "",
        "Lets a member start although its cluster was restored or forced elsewhere.\n\n\
         Stop the members of the newer timeline first, or both will accept writes.",
        maintenance::unfence,
    )
    .examples(&["etcdutl unfence --data-dir /var/lib/etcdd"])
    .flags(&maintenance::DEFRAG_FLAGS),
];

static SNAPSHOT_COMMANDS: [Command; 4] = [
    Command::new(
        "restore",
        "<filename>",
        "Restores a snapshot into the data directory of a new cluster's member.\n\n\
         Restore all members from the same file, with the same --initial-cluster and token.\n\n\
         With --journal, it creates the cluster in that journal instead, once for all members.\n\
         The directory in TMPDIR, or /tmp, then needs free space for two copies of the data.",
        snapshot::restore,
    )
    .examples(&[
        "etcdutl snapshot restore backup.db --data-dir /var/lib/etcdd",
        "etcdutl snapshot restore backup.db --bump-revision 1000000000 --mark-compacted",
    ])
    .flags(&snapshot::RESTORE_FLAGS),
    Command::new(
        "salvage",
        "<filename>",
        "Writes a snapshot file from what is intact in a damaged data directory.\n\n\
         It uses the engine and the valid part of the raft log, and reports what may be missing.\n\
         The directory is not changed. The file's disk needs free space for two copies.",
        snapshot::salvage,
    )
    .examples(&["etcdutl snapshot salvage --data-dir /var/lib/etcdd salvaged.db"])
    .flags(&snapshot::SAVE_FLAGS),
    Command::new(
        "save",
        "<filename>",
        "Writes a snapshot file from the data directory of a stopped member, or from a copy.\n\n\
         The directory is not changed. The file's disk needs free space for two copies.",
        snapshot::save,
    )
    .examples(&["etcdutl snapshot save --data-dir /var/lib/etcdd backup.db"])
    .flags(&snapshot::SAVE_FLAGS),
    Command::new(
        "status",
        "<filename>",
        "Verifies a snapshot, and prints its revision and size.",
        snapshot::status,
    )
    .examples(&["etcdutl snapshot status backup.db -w table"]),
];

static OTHER_COMMANDS: [Command; 4] = [
    complete::command(completion)
        .examples(&["etcdutl completion bash > /etc/bash_completion.d/etcdutl"]),
    Command::help(),
    Command::new("options", "", "Lists the flags that all commands accept.", options)
        .examples(&["etcdutl options"]),
    Command::new("version", "", "Prints the versions of etcd, its API and etcdd.", version)
        .examples(&["etcdutl version"]),
];

pub(crate) fn completion(args: &ParsedArgs) -> Result<(), CliFailure> {
    write_stdout(complete::script(ROOT.name, &args.arguments)?.as_bytes())
}

pub(crate) fn options(_: &ParsedArgs) -> Result<(), CliFailure> {
    write_stdout(help::options(&ROOT).as_bytes())
}

pub(crate) fn version(_: &ParsedArgs) -> Result<(), CliFailure> {
    help::print_version(ROOT.name, ETCD_VERSION, release::RELEASE)
}
