//! Flags for the client API, monitoring and logging.

use super::row::{FlagDefinition, flag};
use crate::value::SettingType;

pub(super) const MONITORING: &[FlagDefinition] = &[
    flag(
        "listen-metrics-urls",
        SettingType::Urls,
        "",
        "additional URLs that serve only metrics and health checks",
    ),
    flag(
        "metrics",
        SettingType::Text,
        "basic",
        "basic, or extensive to add gRPC latency histograms",
    ),
    flag(
        "hide-tenant-metrics",
        SettingType::Bool,
        "false",
        "omit metrics that name users and prefixes; if not set, RBAC shows them only to root",
    ),
    flag(
        "enable-console",
        SettingType::Bool,
        "false",
        "serve the web console at /console/ on the client URLs",
    ),
    flag(
        "enable-pprof",
        SettingType::Bool,
        "false",
        "serve CPU and heap profiles at /debug/pprof/ on the client URLs",
    ),
    flag(
        "enable-distributed-tracing",
        SettingType::Bool,
        "false",
        "send OpenTelemetry traces over OTLP/gRPC",
    ),
    flag(
        "distributed-tracing-address",
        SettingType::Text,
        "localhost:4317",
        "address of the OpenTelemetry collector",
    ),
    flag(
        "distributed-tracing-sampling-rate",
        SettingType::Int,
        "0",
        "calls to trace per million; a client's traceparent header overrides it",
    ),
    flag(
        "distributed-tracing-service-name",
        SettingType::Text,
        "etcd",
        "service.name attribute of traces",
    ),
    flag(
        "distributed-tracing-instance-id",
        SettingType::Text,
        "",
        "service.instance.id attribute of traces",
    ),
];

pub(super) const LOGGING: &[FlagDefinition] = &[
    flag("log-level", SettingType::Text, "info", "debug, info, warn, error, panic or fatal"),
    flag("log-format", SettingType::Text, "json", "json or console"),
    flag(
        "log-outputs",
        SettingType::Text,
        "default",
        "comma-separated: default, stdout, stderr, systemd/journal or file paths",
    ),
    flag(
        "enable-log-rotation",
        SettingType::Bool,
        "false",
        "rotate the single file in --log-outputs, and the audit log files",
    ),
    flag(
        "log-rotation-config-json",
        SettingType::Text,
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \
         \"compress\": false}",
        "log rotation settings; maxsize is in MB, and maxage in days",
    ),
    flag(
        "audit-log-outputs",
        SettingType::Text,
        "",
        "enable the audit log; comma-separated: stdout, stderr, systemd/journal or file paths",
    ),
    flag("audit-log-reads", SettingType::Bool, "false", "also audit reads and watches"),
    flag(
        "audit-log-exclude-prefixes",
        SettingType::Text,
        "",
        "comma-separated key prefixes whose reads and writes are not audited",
    ),
    flag(
        "warning-apply-duration",
        SettingType::Duration,
        "100ms",
        "log requests that take longer than this to apply",
    ),
    flag(
        "warning-unary-request-duration",
        SettingType::Duration,
        "300ms",
        "log unary calls that take longer than this; 0 means 300ms",
    ),
    flag("logger", SettingType::Text, "zap", "only zap is supported"),
];

pub(super) const CLIENT_API: &[FlagDefinition] = &[
    flag(
        "memory-limit",
        SettingType::Text,
        "",
        "memory budget of 256MiB or more; if empty, at most 1/2 of the RAM and 3/4 of the cgroup",
    ),
    flag(
        "max-request-bytes",
        SettingType::Uint,
        "1572864",
        "maximum size of a write; a gRPC message may be 512 KiB larger",
    ),
    flag(
        "max-txn-ops",
        SettingType::Uint,
        "128",
        "maximum comparisons in a transaction, and operations in each branch",
    ),
    flag(
        "max-concurrent-streams",
        SettingType::Uint32,
        "4294967295",
        "maximum HTTP/2 streams per client connection",
    ),
    flag(
        "divert-clients",
        SettingType::Bool,
        "true",
        "make clients fail over while this member is partitioned, behind, stalled or full",
    ),
    flag("enable-grpc-gateway", SettingType::Bool, "true", "serve the JSON gateway at /v3/"),
    flag("enable-v2", SettingType::Bool, "false", "serve etcd 3.4's v2 API at /v2/"),
    flag(
        "listen-client-http-urls",
        SettingType::Urls,
        "",
        "separate URLs for HTTP; --listen-client-urls then serve only gRPC",
    ),
    flag(
        "watch-progress-notify-interval",
        SettingType::Duration,
        "0s",
        "interval of watch progress notifications; 0 means 10m",
    ),
    flag(
        "grpc-keepalive-interval",
        SettingType::Duration,
        "2h0m0s",
        "interval of pings to clients; 0 means 2h",
    ),
    flag(
        "grpc-keepalive-timeout",
        SettingType::Duration,
        "20s",
        "time to wait for a ping response; 0 means 20s, with an interval of 2h",
    ),
    flag("socket-reuse-port", SettingType::Bool, "false", "set SO_REUSEPORT on listeners"),
    flag(
        "feature-gates",
        SettingType::Gates,
        "",
        "comma-separated gates, such as InitialCorruptCheck=true,LeaseCheckpoint=true",
    ),
];
