//! The table of all commands, with their help texts.
//!
//! Any unambiguous prefix of a name selects a command. `abbreviation` and `alias` reserve a prefix
//! for one command, even if other names start with it too.

use cmdline::complete;

use crate::call::CommandCall;
use crate::commands::inspect::{diff, export, history, if_inspect, import, rollback, top, usage};
use crate::commands::{
    about, auth, autopilot, backup, ca, check, concurrency, config, console, credentials, doctor,
    downgrade, endpoint, kv, lease, limits, maintenance, member, migrate, mirror, role, snapshot,
    statefulset, txn, upgrade, user, watch,
};
use crate::features;
use crate::global::FLAGS;
use crate::offline;

type Command = crate::command::CliCommand<CommandCall>;
type Run = crate::command::CommandFn<CommandCall>;

/// The root of the command tree: `etcdctl` itself.
pub(crate) static ROOT: Command = Command::group(
    "etcdctl",
    "The command-line client for etcdd and etcd.\n\n\
     Each global flag has an environment variable: --endpoints is ETCDCTL_ENDPOINTS.",
    &GROUPS,
)
.persistent_flags(&FLAGS);

static GROUPS: [(&str, &[Command]); 8] = [
    ("Keys and leases:", &KEYS),
    ("Inspecting and copying keys:", &INSPECT),
    ("Undoing mistakes:", &[history::COMMAND, rollback::COMMAND]),
    ("Cluster and members:", &CLUSTER),
    ("Locks and elections:", &CONCURRENCY),
    ("Authentication and RBAC:", &AUTH),
    ("Quotas and rate limits:", &QUOTAS_AND_LIMITS),
    ("Other commands:", &OTHER),
];

static KEYS: [Command; 7] = [
    Command::new(
        "compaction",
        "<revision>",
        "Discards the history of all keys before a revision.",
        kv::compaction,
    )
    .examples(&["etcdctl compaction 1200"])
    .flags(&kv::COMPACTION_FLAGS),
    Command::new(
        "del",
        "<key> [range_end]",
        "Deletes a key or a range of keys.\n\n\
         With [range_end], it deletes all keys from <key> up to, but not including, [range_end].",
        kv::del,
    )
    .examples(&["etcdctl del /app/color", "etcdctl del /app/ --prefix"])
    .flags(&kv::DEL_FLAGS),
    Command::new(
        "get",
        "<key> [range_end]",
        "Reads a key or a range of keys.\n\n\
         With [range_end], it reads all keys from <key> up to, but not including, [range_end].",
        kv::get,
    )
    .examples(&[
        "etcdctl get /app/color",
        "etcdctl get /app/ --prefix --keys-only",
        "etcdctl get /app/color --time 10m",
        "etcdctl get /app/color --snapshot backup.db",
    ])
    .flags(&kv::GET_FLAGS)
    .persistent_flags(&offline::FLAGS),
    Command::group("lease", "Grants, renews, revokes and lists leases.", &[("Commands:", &LEASE)]),
    Command::new(
        "put",
        "<key> [value]",
        "Writes a key.\n\n\
         Without [value], it reads the value from standard input.\n\
         Write `--` before a key or a value that begins with a dash.",
        kv::put,
    )
    .examples(&[
        "etcdctl put /app/color blue",
        "etcdctl put /workers/a up --lease 694da2d106c23d08",
    ])
    .flags(&kv::PUT_FLAGS),
    Command::new(
        "txn",
        "",
        "Reads a transaction from standard input and executes it.\n\n\
         The input has three sections: comparisons, operations to execute if all comparisons are\n\
         true, and operations to execute otherwise. Write each item on its own line, and end each\n\
         section with a blank line.\n\n\
         A comparison looks like `value(\"key\") = \"text\"`. The other fields to compare are\n\
         version, create, mod and lease, and the other operators are !=, < and >. An operation is\n\
         get, put or del with its arguments and flags.",
        txn::txn,
    )
    .examples(&["etcdctl txn --interactive", "etcdctl txn < transaction.txt"])
    .abbreviation("t")
    .flags(&txn::FLAGS),
    Command::new(
        "watch",
        "[key] [range_end] [-- command [argument...]]",
        "Prints changes to keys as they happen.\n\n\
         With [range_end], it watches all keys from [key] up to, but not including, [range_end].\n\
         The variables ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END can replace [key] and\n\
         [range_end].\n\n\
         If there is a command after `--`, it runs once for each change. The variables\n\
         ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE describe\n\
         the change to this command.",
        watch::watch,
    )
    .examples(&[
        "etcdctl watch /app/ --prefix",
        "etcdctl watch /app/config -- systemctl reload app",
    ])
    .flags(&watch::FLAGS),
];

static LEASE: [Command; 5] = [
    Command::new("grant", "<ttl>", "Grants a lease with a TTL in seconds.", lease::grant)
        .examples(&["etcdctl lease grant 60"]),
    Command::new(
        "keep-alive",
        "<lease_id>",
        "Renews a lease repeatedly, until it expires or is revoked.",
        lease::keep_alive,
    )
    .examples(&["etcdctl lease keep-alive 694da2d106c23d08"])
    .flags(&lease::KEEP_ALIVE_FLAGS),
    Command::new("list", "", "Lists the IDs of all leases.", lease::list)
        .examples(&["etcdctl lease list"]),
    Command::new(
        "revoke",
        "<lease_id>",
        "Revokes a lease and deletes the keys that are attached to it.",
        lease::revoke,
    )
    .examples(&["etcdctl lease revoke 694da2d106c23d08"]),
    Command::new(
        "timetolive",
        "<lease_id>",
        "Shows the TTL and the remaining time of a lease.",
        lease::timetolive,
    )
    .examples(&["etcdctl lease timetolive 694da2d106c23d08 --keys"])
    .flags(&lease::TIMETOLIVE_FLAGS),
];

static INSPECT: [Command; 6] = [
    Command::new(
        "diff",
        "[prefix]",
        "Lists the keys that differ between two revisions, clusters or files.\n\n\
         The signs are + for an added key, - for a removed one, and ~ for another value or lease.",
        if_inspect(diff::diff),
    )
    .examples(&[
        "etcdctl diff /app/ --from-rev 1200 --values",
        "etcdctl diff --to-endpoints 10.0.1.1:2379",
    ])
    .flags(&diff::FLAGS)
    .persistent_flags(&offline::FLAGS),
    Command::new(
        "du",
        "[prefix]",
        "Shows the keys and bytes below each prefix, sorted by size.\n\n\
         The numbers of keys are exact. Sizes with ~ are estimated from a sample. The size of a\n\
         prefix with a quota is always exact.",
        if_inspect(usage::du),
    )
    .examples(&["etcdctl du /registry/ --depth 2"])
    .flags(&usage::DU_FLAGS)
    .persistent_flags(&offline::FLAGS),
    Command::new(
        "export",
        "[prefix]",
        "Writes keys with their values and leases as JSON lines.",
        if_inspect(export::export),
    )
    .examples(&["etcdctl export /app/ -o app.jsonl", "etcdctl export /app/ --snapshot backup.db"])
    .flags(&export::FLAGS)
    .persistent_flags(&offline::FLAGS),
    Command::new(
        "import",
        "<filename>",
        "Writes the keys from a file of JSON lines; - means standard input.\n\n\
         A line looks like {\"key\":\"a\",\"value\":\"1\"}. All lines are checked first. Only\n\
         keys that differ are written, so the command is safe to repeat.",
        if_inspect(import::import),
    )
    .examples(&["etcdctl import app.jsonl --dry-run", "etcdctl import app.jsonl --keep-existing"])
    .flags(&import::FLAGS),
    Command::new(
        "top",
        "",
        "Shows the prefixes and clients with the most requests, bytes or watchers.\n\n\
         It sums the traffic of all endpoints. It needs etcdd and the root role.",
        if_inspect(top::top),
    )
    .examples(&["etcdctl top --cluster --sort-by bytes"])
    .abbreviation("to")
    .flags(&top::FLAGS)
    .persistent_flags(&endpoint::CLUSTER_FLAG),
    Command::new(
        "tree",
        "[prefix]",
        "Draws the prefixes and keys as a tree, with their sizes.\n\n\
         The numbers of keys are exact. Sizes with ~ are estimated from a sample.",
        if_inspect(usage::tree),
    )
    .examples(&["etcdctl tree /app/"])
    .flags(&usage::TREE_FLAGS)
    .persistent_flags(&offline::FLAGS),
];

static CLUSTER: [Command; 15] = [
    Command::group("alarm", "Lists and disarms alarms.", &[("Commands:", &ALARM)]),
    Command::group(
        "autopilot",
        "Shows autopilot status and events, or sets the number of voters.",
        &[("Commands:", &autopilot::COMMANDS)],
    ),
    Command::group(
        "backup",
        "Saves, restores and verifies full and incremental backups.\n\n\
         A <target> is a directory or s3://bucket/prefix. The credentials for S3 are read from\n\
         AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or come from a role.\n\
         The Cargo features gcs and azure add gs://bucket/prefix and az://container/prefix.",
        &[("Commands:", &BACKUP)],
    )
    .persistent_flags(&backup::S3_FLAGS),
    Command::group(
        "ca",
        "Rotates the CAs of a cluster from `etcdd init`.\n\n\
         Run start, renew the client certificates, and then run reissue and finish.",
        &[("Commands:", &ca::COMMANDS)],
    ),
    Command::group(
        "config",
        "Shows and changes the shared settings of a cluster from `etcdd init`.\n\n\
         A value that is set here overrides the flags of all members, without a restart.",
        &[("Commands:", &config::COMMANDS)],
    ),
    Command::new(
        "defrag",
        "",
        "Defragments the database of each endpoint, one after the other.",
        maintenance::defrag,
    )
    .examples(&["etcdctl defrag --cluster"])
    .flags(&endpoint::CLUSTER_FLAG),
    Command::new(
        "doctor",
        "",
        "Troubleshoots the cluster: reports problems, and how to fix them.\n\n\
         It changes nothing. The exit code is 1 if action is needed, and 2 if the cluster cannot\n\
         be examined. docs/reference/doctor.md lists the findings and their thresholds.",
        doctor::RUN,
    )
    .examples(&["etcdctl doctor", "etcdctl doctor --ignore auth-disabled -w json"])
    .flags(&doctor::FLAGS)
    .persistent_flags(&backup::S3_FLAGS),
    Command::group(
        "downgrade",
        "Lowers the etcd version that the cluster reports.",
        &[("Commands:", &DOWNGRADE)],
    )
    .abbreviation("do"),
    Command::group(
        "endpoint",
        "Shows the status, the health or the data hash of each endpoint.",
        &[("Commands:", &ENDPOINT)],
    )
    .persistent_flags(&endpoint::CLUSTER_FLAG),
    Command::group(
        "member",
        "Lists, adds, updates, promotes, drains, repairs and removes members.",
        &[("Commands:", &MEMBER)],
    ),
    Command::group(
        "migrate",
        "Migrates a running cluster from etcd to etcdd, or back.\n\n\
         If authentication is enabled, these commands need the root role.",
        &[("Commands:", &migrate::COMMANDS)],
    ),
    Command::new(
        "move-leader",
        "<member_id>",
        "Makes another member the leader.\n\nThe current leader must be one of --endpoints.",
        maintenance::move_leader,
    )
    .examples(&["etcdctl move-leader 8e9e05c52164694d"]),
    Command::group(
        "snapshot",
        "Saves a snapshot. `etcdutl snapshot` verifies and restores it.",
        &[("Commands:", &SNAPSHOT)],
    ),
    Command::group(
        "token",
        "Creates, lists and revokes the tokens for `etcdd join`.",
        &[("Commands:", &credentials::TOKEN_COMMANDS)],
    ),
    Command::group(
        "upgrade",
        "Shows or finishes a rolling upgrade of etcdd.",
        &[("Commands:", &upgrade::COMMANDS)],
    ),
];

static BACKUP: [Command; 5] = [
    Command::new(
        "list",
        "[target]",
        "Lists the backups, oldest first.\n\n\
         On a machine from `etcdd init`, the default target is that of its cluster.",
        if_backup(backup::list),
    )
    .examples(&["etcdctl backup list /mnt/backups/etcdd"]),
    Command::new(
        "prune",
        "<target>",
        "Deletes the backups that neither --keep nor --keep-for retains.",
        if_backup(backup::prune),
    )
    .examples(&["etcdctl backup prune /mnt/backups/etcdd --keep-for 7d"])
    .flags(&backup::PRUNE_FLAGS),
    Command::new(
        "restore",
        "<target> <filename>",
        "Writes a snapshot file from the newest backup, or for a point-in-time restore.\n\n\
         `etcdutl snapshot restore` creates a data directory from this file.",
        if_backup(backup::restore),
    )
    .examples(&["etcdctl backup restore /mnt/backups/etcdd restore.db --time 2026-01-31T15:04:05Z"])
    .flags(&backup::RESTORE_FLAGS),
    Command::new(
        "save",
        "[target]",
        "Saves the changes since the last backup, or a full snapshot if one is needed.\n\n\
         With --keep or --keep-for, it then deletes older backups.\n\
         On a machine from `etcdd init`, the default target is that of its cluster.",
        if_backup(backup::save),
    )
    .examples(&["etcdctl backup save /mnt/backups/etcdd --keep-for 7d"])
    .flags(&backup::SAVE_FLAGS),
    Command::new(
        "verify",
        "[target]",
        "Restores a backup into a temporary member, and checks the hash of its keys.\n\n\
         It needs etcdutl and etcdd next to this binary or in PATH, and space in TMPDIR.\n\
         On a machine from `etcdd init`, the default target is that of its cluster.",
        if_backup(backup::verify),
    )
    .examples(&["etcdctl backup verify /mnt/backups/etcdd --identity-file etcdd-backups.key"])
    .flags(&backup::VERIFY_FLAGS),
];

static SNAPSHOT: [Command; 1] = [Command::new(
    "save",
    "<filename>",
    "Saves the database of one endpoint to a file.\n\n\
     The file is created or replaced only when its SHA-256 is verified. There is no timeout\n\
     unless --command-timeout is set.\n\n\
     It fails if the member is partitioned from a quorum that is still running.",
    snapshot::save,
)
.examples(&["etcdctl snapshot save backup.db"])
.flags(&snapshot::FLAGS)];

static ALARM: [Command; 2] = [
    Command::new("disarm", "", "Disarms every active alarm.", maintenance::alarm_disarm)
        .examples(&["etcdctl alarm disarm"]),
    Command::new("list", "", "Lists the active alarms.", maintenance::alarm_list)
        .examples(&["etcdctl alarm list"]),
];

static DOWNGRADE: [Command; 3] = [
    Command::new("cancel", "", "Cancels the downgrade.", downgrade::cancel)
        .examples(&["etcdctl downgrade cancel"]),
    Command::new("enable", "<version>", "Begins a downgrade to this version.", downgrade::enable)
        .examples(&["etcdctl downgrade enable 3.6"]),
    Command::new(
        "validate",
        "<version>",
        "Checks whether a downgrade to this version is possible.",
        downgrade::validate,
    )
    .examples(&["etcdctl downgrade validate 3.6"]),
];

static ENDPOINT: [Command; 3] = [
    Command::new(
        "hashkv",
        "",
        "Prints a hash of the keys and their history for each endpoint.",
        endpoint::hashkv,
    )
    .examples(&["etcdctl endpoint hashkv --cluster"])
    .flags(&endpoint::HASHKV_FLAGS),
    Command::new(
        "health",
        "",
        "Checks whether each endpoint is healthy.\n\n\
         An endpoint is healthy if it serves a linearizable read and reports no alarm.",
        endpoint::health,
    )
    .examples(&["etcdctl endpoint health --cluster"]),
    Command::new(
        "status",
        "",
        "Prints the version, the database size and the raft state of each endpoint.",
        endpoint::status,
    )
    .examples(&["etcdctl endpoint status --cluster -w table"])
    .flags(&endpoint::STATUS_FLAGS),
];

static MEMBER: [Command; 7] = [
    Command::new(
        "add",
        "<name>",
        "Adds a member to the cluster.\n\n\
         It also prints the settings with which to start the new member.",
        member::add,
    )
    .examples(&["etcdctl member add m4 --learner --peer-urls https://10.0.0.4:2380"])
    .flags(&member::ADD_FLAGS),
    autopilot::DRAIN,
    Command::new("list", "", "Lists the members and their URLs.", member::list)
        .examples(&["etcdctl member list -w table"])
        .flags(&member::LIST_FLAGS),
    Command::new("promote", "<member_id>", "Makes a learner a voting member.", member::promote)
        .examples(&["etcdctl member promote 8e9e05c52164694d"]),
    Command::new("remove", "<member_id>", "Removes a member.", member::remove)
        .examples(&["etcdctl member remove 8e9e05c52164694d"])
        .abbreviation("re"),
    Command::new(
        "repair",
        "<member_id>",
        "Replaces the data of a member with a verified copy.\n\nA majority of the voters must have \
         the same data, or nothing is changed. The member must run. Its CORRUPT alarm is cleared.",
        member::repair,
    )
    .examples(&["etcdctl member repair 8e9e05c52164694d"]),
    Command::new("update", "<member_id>", "Changes the peer URLs of a member.", member::update)
        .examples(&["etcdctl member update 8e9e05c52164694d --peer-urls https://10.0.0.9:2380"])
        .flags(&member::UPDATE_FLAGS),
];

static CONCURRENCY: [Command; 2] = [
    Command::new(
        "elect",
        "<election> [value]",
        "Campaigns in a leader election, or observes it.\n\n\
         When this process leads the election, it prints its key and value. It resigns when it\n\
         receives SIGINT or SIGTERM. With --listen instead of [value], it prints every leader.",
        concurrency::elect,
    )
    .examples(&["etcdctl elect scheduler node-a", "etcdctl elect scheduler --listen"])
    .flags(&concurrency::ELECT_FLAGS),
    Command::new(
        "lock",
        "<lock> [command [argument...]]",
        "Holds a lock, or runs a command while it holds the lock.\n\n\
         Without [command], it prints the key of the lock, and releases the lock when it receives\n\
         SIGINT or SIGTERM.\n\n\
         The variables ETCD_LOCK_KEY and ETCD_LOCK_REV describe the lock to the command. The exit\n\
         code is that of the command. If the lock is lost, the command gets SIGTERM, and the exit\n\
         code is 1. Write `--` before a command whose arguments begin with a dash.",
        concurrency::lock,
    )
    .examples(&["etcdctl lock report -- ./report.sh --daily"])
    .flags(&concurrency::LOCK_FLAGS),
];

static AUTH: [Command; 4] = [
    Command::group(
        "auth",
        "Enables and disables authentication and RBAC.",
        &[("Commands:", &AUTH_SUBCOMMANDS)],
    )
    .abbreviation("aut"),
    Command::group(
        "cert",
        "Issues, lists and revokes mTLS client certificates in a cluster from `etcdd init`.",
        &[("Commands:", &credentials::CERT_COMMANDS)],
    ),
    Command::group("role", "Manages roles and their permissions.", &[("Commands:", &ROLE)])
        .abbreviation("rol"),
    Command::group(
        "user",
        "Manages users, their passwords and their roles.",
        &[("Commands:", &USER)],
    ),
];

static AUTH_SUBCOMMANDS: [Command; 3] = [
    Command::new(
        "disable",
        "",
        "Disables authentication.\n\nAll clients can then read and write all keys.",
        auth::disable,
    )
    .examples(&["etcdctl auth disable --user root"]),
    Command::new(
        "enable",
        "",
        "Enables authentication.\n\n\
         The user root must exist. If this user does not have the root role, the command creates\n\
         the role and grants it.",
        auth::enable,
    )
    .examples(&["etcdctl auth enable"]),
    Command::new(
        "status",
        "",
        "Shows whether authentication is enabled, and the revision of users and roles.",
        auth::status,
    )
    .examples(&["etcdctl auth status"]),
];

static ROLE: [Command; 6] = [
    Command::new("add", "<role>", "Adds a role without permissions.", role::add)
        .examples(&["etcdctl role add app"]),
    Command::new("delete", "<role>", "Deletes a role.", role::delete)
        .examples(&["etcdctl role delete app"]),
    Command::new("get", "<role>", "Shows the permissions of a role.", role::get)
        .examples(&["etcdctl role get app"]),
    Command::new(
        "grant-permission",
        "<role> <read|write|readwrite> <key> [range_end]",
        "Permits a role to read or write keys.\n\n\
         With [range_end], the permission is for all keys from <key> up to, but not including,\n\
         [range_end]. It replaces a permission of the role for exactly the same keys.",
        role::grant_permission,
    )
    .examples(&["etcdctl role grant-permission app readwrite /app/ --prefix"])
    .flags(&role::PERMISSION_FLAGS),
    Command::new("list", "", "Lists the roles.", role::list).examples(&["etcdctl role list"]),
    Command::new(
        "revoke-permission",
        "<role> <key> [range_end]",
        "Revokes a permission of a role.\n\n\
         <key>, [range_end] and the flags must be those with which the permission was granted.",
        role::revoke_permission,
    )
    .examples(&["etcdctl role revoke-permission app /app/ --prefix"])
    .flags(&role::PERMISSION_FLAGS),
];

static USER: [Command; 7] = [
    Command::new(
        "add",
        "<user|user:password>",
        "Adds a user.\n\n\
         Without a password in the arguments or flags, it asks for one. If standard input is not\n\
         a terminal, it reads the password from there, twice.",
        user::add,
    )
    .examples(&["etcdctl user add shop", "etcdctl user add shop --no-password"])
    .flags(&user::ADD_FLAGS),
    Command::new("delete", "<user>", "Deletes a user.", user::delete)
        .examples(&["etcdctl user delete shop"]),
    Command::new("get", "<user>", "Shows the roles of a user.", user::get)
        .examples(&["etcdctl user get shop --detail"])
        .flags(&user::GET_FLAGS),
    Command::new("grant-role", "<user> <role>", "Grants a role to a user.", user::grant_role)
        .examples(&["etcdctl user grant-role shop app"]),
    Command::new("list", "", "Lists the users.", user::list).examples(&["etcdctl user list"]),
    Command::new(
        "passwd",
        "<user>",
        "Changes the password of a user.\n\n\
         It asks for the new password. If standard input is not a terminal, it reads the password\n\
         from there, twice.",
        user::passwd,
    )
    .examples(&["etcdctl user passwd shop"])
    .flags(&user::PASSWD_FLAGS),
    Command::new("revoke-role", "<user> <role>", "Revokes a role from a user.", user::revoke_role)
        .examples(&["etcdctl user revoke-role shop app"]),
];

static QUOTAS_AND_LIMITS: [Command; 2] = [
    Command::group(
        "limit",
        "Manages per-user rate limits and watcher limits.\n\n\
         These commands need etcdd, and the root role if authentication is enabled.",
        &[("Commands:", &limits::LIMIT_COMMANDS)],
    ),
    Command::group(
        "quota",
        "Manages prefix quotas, which limit bytes and keys.\n\n\
         A prefix at its quota refuses writes that make it grow, and still allows deletes. These\n\
         commands need etcdd, and the root role if authentication is enabled.",
        &[("Commands:", &limits::QUOTA_COMMANDS)],
    ),
];

static OTHER: [Command; 8] = [
    Command::group("check", "Benchmarks the cluster with puts.", &[("Commands:", &CHECK)]),
    complete::command(about::completion)
        .examples(&["etcdctl completion bash > /etc/bash_completion.d/etcdctl"]),
    Command::new(
        "console",
        "",
        "Serves the web console on this machine, and prints its URL.\n\n\
         The console acts with the certificates and the user of the flags. Its URL contains a\n\
         secret. The command runs until it is interrupted.",
        if_console(console::console),
    )
    .examples(&["etcdctl console", "etcdctl console --snapshot backup.db"])
    .alias("con")
    .flags(&console::FLAGS)
    .persistent_flags(&offline::FLAGS),
    Command::group(
        "kubernetes",
        "Keeps the quorum during an upgrade of the Helm chart. Its hooks run these commands.",
        &[("Commands:", &statefulset::COMMANDS)],
    ),
    Command::help().abbreviation("h"),
    Command::new(
        "make-mirror",
        "<destination>",
        "Copies keys to another cluster, and then all changes to them.\n\n\
         <destination> is one endpoint. Leases are not copied. The command runs until it fails,\n\
         and prints the number of copied changes every 30 seconds.",
        if_mirror(mirror::make_mirror),
    )
    .examples(&["etcdctl make-mirror --prefix /app/ 10.0.1.1:2379"])
    .flags(&mirror::FLAGS),
    Command::new("options", "", "Lists the flags that all commands accept.", about::options)
        .examples(&["etcdctl options"]),
    Command::new("version", "", "Prints the versions of etcd, its API and etcdd.", about::version)
        .examples(&["etcdctl version"]),
];

static CHECK: [Command; 2] = [
    Command::new(
        "datascale",
        "",
        "Shows how much memory the first endpoint needs for many keys.\n\n\
         The loads write 10,000, 100,000, 1,000,000 and 3,000,000 keys, with 1 KiB for each key\n\
         and its value. The keys are deleted afterwards.",
        if_checks(check::datascale),
    )
    .examples(&["etcdctl check datascale --load m"])
    .flags(&check::DATASCALE_FLAGS),
    Command::new(
        "perf",
        "",
        "Checks the throughput and the latency of puts for one minute.\n\n\
         The loads write 150, 1,000, 8,000 and 15,000 keys per second. The keys are deleted\n\
         afterwards.",
        if_checks(check::perf),
    )
    .examples(&["etcdctl check perf --load m"])
    .flags(&check::PERF_FLAGS),
];

// A command that is not compiled in stays in the table, so that help and abbreviations are the same
// in all builds. These functions replace its implementation with a stub that names the missing
// feature.

const fn if_backup(run: Run) -> Run {
    if features::BACKUP.is_enabled {
        run
    } else {
        |_: &CommandCall| Err(features::BACKUP.missing_error())
    }
}

const fn if_checks(run: Run) -> Run {
    if features::CHECKS.is_enabled {
        run
    } else {
        |_: &CommandCall| Err(features::CHECKS.missing_error())
    }
}

const fn if_console(run: Run) -> Run {
    if features::CONSOLE.is_enabled {
        run
    } else {
        |_: &CommandCall| Err(features::CONSOLE.missing_error())
    }
}

const fn if_mirror(run: Run) -> Run {
    if features::MIRROR.is_enabled {
        run
    } else {
        |_: &CommandCall| Err(features::MIRROR.missing_error())
    }
}
