//! Flags for storage, backups and recovery.

use super::row::{FlagDefinition, flag};
use crate::value::SettingType;

pub(super) const STORAGE: &[FlagDefinition] = &[
    flag(
        "auto-compaction-retention",
        SettingType::Text,
        "0",
        "history to keep: hours, a duration such as 30m, or revisions; 0 keeps everything",
    ),
    flag(
        "auto-compaction-mode",
        SettingType::Text,
        "periodic",
        "unit of --auto-compaction-retention: periodic or revision",
    ),
    flag(
        "quota-backend-bytes",
        SettingType::Int,
        "0",
        "storage quota for keys and history; 0 means 2 GiB, and a negative value no limit",
    ),
    flag("wal-dir", SettingType::Text, "", "directory for the Raft log, if not in --data-dir"),
    flag(
        "backend-batch-interval",
        SettingType::Duration,
        "0s",
        "engine sync interval of a single member, from 5s to 4m; always 5s with a journal",
    ),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        SettingType::Uint,
        "0",
        "defragment at startup if that frees this much space; 0 disables it",
    ),
    flag(
        "compaction-batch-limit",
        SettingType::Int,
        "0",
        "maximum versions per compaction step; 0 adapts to the load",
    ),
    flag(
        "compaction-sleep-interval",
        SettingType::Duration,
        "0s",
        "pause between compaction steps; 0 adapts to the load",
    ),
    flag(
        "upkeep-slowdown",
        SettingType::Uint32,
        "3",
        "factor by which background work may slow requests; 1 is gentlest, 0 disables throttling",
    ),
];

pub(super) const BACKUPS: &[FlagDefinition] = &[
    flag(
        "backup-target",
        SettingType::Text,
        "",
        "directory or s3://bucket/prefix for backups; all members must share it",
    ),
    flag("backup-interval", SettingType::Period, "5m0s", "time between backups"),
    flag(
        "backup-keep-for",
        SettingType::Period,
        "168h0m0s",
        "retention period for point-in-time restores",
    ),
    flag(
        "backup-encrypt-to",
        SettingType::Text,
        "",
        "comma-separated age public keys that encrypt the backups",
    ),
    flag(
        "backup-spill-dir",
        SettingType::Text,
        "",
        "directory for a backup's temporary files if the data directory lacks the space",
    ),
];

pub(super) const RECOVERY: &[FlagDefinition] = &[
    flag(
        "corrupt-check-time",
        SettingType::Duration,
        "0s",
        "interval of corruption checks; 0 disables them",
    ),
    flag(
        "compact-hash-check-time",
        SettingType::Duration,
        "1m0s",
        "interval of compaction hash checks, with the CompactHashCheck feature gate",
    ),
    flag(
        "auto-repair",
        SettingType::Bool,
        "false",
        "replace damaged, missing or diverged data with a copy that a majority confirms",
    ),
    flag(
        "force-new-cluster",
        SettingType::Bool,
        "false",
        "after a lost quorum, make this member the only voter; this can lose writes",
    ),
    flag(
        "force-new-cluster-on",
        SettingType::Text,
        "",
        "force the member NAME only, and raise its revision; NAME@ID acts once for each ID",
    ),
    flag(
        "force-new-cluster-again",
        SettingType::Text,
        "",
        "token from the log that lets a repeated --force-new-cluster act at once",
    ),
];

pub(super) const COMPONENTS: &[FlagDefinition] = &[
    flag(
        "backend",
        SettingType::Text,
        "",
        "storage engine, if compiled in: lsm (default), fjall, redb, rocksdb, sled or memory",
    ),
    flag(
        "raft-log",
        SettingType::Text,
        "",
        "Raft log, if compiled in: wal (default), rocksdb, sled or memory",
    ),
    flag(
        "peer-transport",
        SettingType::Text,
        "",
        "peer transport, if compiled in: grpc or quic; if empty, the peer URLs decide",
    ),
    flag(
        "consensus",
        SettingType::Text,
        "",
        "consensus, if compiled in: raft (default), raftrs, solo, or journal for PostgreSQL",
    ),
    flag(
        "journal",
        SettingType::Text,
        "",
        "database for --consensus=journal, as in postgres://USER@HOST:5432/DATABASE",
    ),
    flag(
        "journal-cluster",
        SettingType::Text,
        "",
        "name of the cluster in the database; the first member creates it",
    ),
    flag("journal-password-file", SettingType::Text, "", "file with the database password"),
    flag(
        "journal-checkpoint-bytes",
        SettingType::Uint,
        "33554432",
        "store a checkpoint when the journal's entries exceed this size and half of the state",
    ),
];

pub(super) const UNSAFE: &[FlagDefinition] = &[
    flag(
        "unsafe-no-fsync",
        SettingType::Bool,
        "false",
        "do not sync the Raft log; a crash can destroy it",
    ),
    flag(
        "unsafe-allow-outdated-etcd",
        SettingType::Bool,
        "false",
        "serve alongside an etcd that lacks some RBAC checks; the members' data can then diverge",
    ),
];
