//! etcd flags that etcdd accepts, but that have no effect.

use super::row::{FlagDefinition, no_effect};
use crate::value::SettingType;

/// Obsolete flags that etcd itself ignores with a warning. They do not appear in `--help`.
pub(crate) const IGNORED: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "vv",
];

/// Flags that work in etcd but have no effect in etcdd, each with the reason.
pub(super) const WITHOUT_EFFECT: &[FlagDefinition] = &[
    no_effect(
        "backend-batch-limit",
        SettingType::Int,
        "0",
        "the changes of all entries that wait are written in one batch",
    ),
    no_effect("backend-bbolt-freelist-type", SettingType::Text, "", "there is no bbolt database"),
    no_effect(
        "client-cert-file",
        SettingType::Text,
        "",
        "the member does not connect to its own client URLs; the files are only checked",
    ),
    no_effect(
        "client-key-file",
        SettingType::Text,
        "",
        "the member does not connect to its own client URLs; the files are only checked",
    ),
    no_effect(
        "grpc-keepalive-min-time",
        SettingType::Duration,
        "5s",
        "clients that ping often are not disconnected",
    ),
    no_effect("max-snapshots", SettingType::Uint, "5", "there are no .snap files"),
    no_effect(
        "max-wals",
        SettingType::Uint,
        "5",
        "files of the raft log are deleted as soon as they are not needed",
    ),
    no_effect("memory-mlock", SettingType::Bool, "false", "the database is not mapped into memory"),
    no_effect(
        "raft-read-timeout",
        SettingType::Duration,
        "5s",
        "a peer that does not answer is always noticed within five seconds",
    ),
    no_effect(
        "raft-write-timeout",
        SettingType::Duration,
        "5s",
        "a peer that does not answer is always noticed within five seconds",
    ),
    no_effect(
        "socket-reuse-address",
        SettingType::Bool,
        "false",
        "the option is always set, as in etcd on Linux",
    ),
    no_effect(
        "v2-deprecation",
        SettingType::SomeOf(&[
            "write-only",
            "write-only-skip-check",
            "write-only-drop-data",
            "gone",
        ]),
        "",
        "only enable-v2 decides whether the v2 API is served",
    ),
];
