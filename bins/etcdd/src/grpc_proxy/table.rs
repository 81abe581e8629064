//! The flags of `grpc-proxy start`. Their names, defaults and texts are etcd's.

use cmdline::flags::{Flag, FlagType};

use crate::command::{ADDRESS, ENDPOINTS, LISTEN_ADDR};
use crate::discovery;

pub(super) static FLAGS: [Flag; 39] = [
    Flag::new(
        "advertise-client-url",
        FlagType::String,
        "advertise address to register (must be reachable by client)",
    )
    .default(ADDRESS),
    Flag::new("auto-tls", FlagType::Bool, "proxy TLS using generated certificates"),
    Flag::new(
        "cacert",
        FlagType::String,
        "verify certificates of TLS-enabled secure etcd servers using this CA bundle",
    ),
    Flag::new(
        "cert",
        FlagType::String,
        "identify secure connections with etcd servers using this TLS certificate file",
    ),
    Flag::new(
        "cert-file",
        FlagType::String,
        "identify secure connections to the proxy using this TLS certificate file",
    ),
    Flag::new(
        "client-crl-file",
        FlagType::String,
        "proxy client certificate revocation list file.",
    ),
    Flag::new("data-dir", FlagType::String, "Data directory for persistent data")
        .default("default.proxy"),
    Flag::new("debug", FlagType::Bool, "Enable debug-level logging for grpc-proxy."),
    Flag::new(
        "dial-keepalive-time",
        FlagType::Duration,
        "keepalive time for client(grpc-proxy) connections (at least 10s).",
    ),
    Flag::new(
        "dial-keepalive-timeout",
        FlagType::Duration,
        "keepalive timeout for client(grpc-proxy) connections.",
    )
    .default("20s"),
    Flag::new(
        "discovery-srv",
        FlagType::String,
        "domain name to query for SRV records describing cluster endpoints",
    ),
    discovery::SRV_NAME,
    Flag::new(
        "enable-pprof",
        FlagType::Bool,
        "Enable runtime profiling data via HTTP server. Address is at client URL + \
         \"/debug/pprof/\"",
    ),
    ENDPOINTS,
    Flag::new(
        "endpoints-auto-sync-interval",
        FlagType::Duration,
        "etcd endpoints auto sync interval (disabled by default)",
    ),
    Flag::new(
        "experimental-enable-grpc-logging",
        FlagType::Bool,
        "logging all grpc calls, without their messages",
    ),
    Flag::new(
        "experimental-leasing-prefix",
        FlagType::String,
        "leasing metadata prefix for linearized reads from memory.",
    ),
    Flag::new(
        "experimental-serializable-ordering",
        FlagType::Bool,
        "Ensure serializable reads have monotonically increasing store revisions across \
         endpoints.",
    ),
    Flag::new(
        "grpc-keepalive-interval",
        FlagType::Duration,
        "Frequency duration of server-to-client ping to check if a connection is alive (0 to \
         disable).",
    )
    .default("2h0m0s"),
    Flag::new(
        "grpc-keepalive-min-time",
        FlagType::Duration,
        "no effect: Minimum interval duration that a client should wait before pinging \
         proxy.",
    )
    .default("5s"),
    Flag::new(
        "grpc-keepalive-timeout",
        FlagType::Duration,
        "Additional duration of wait before closing a non-responsive connection (0 to \
         disable).",
    )
    .default("20s"),
    discovery::INSECURE,
    Flag::new(
        "insecure-skip-tls-verify",
        FlagType::Bool,
        "skip authentication of etcd server TLS certificates (CAUTION: this option should be \
         enabled only for testing purposes)",
    ),
    Flag::new(
        "key",
        FlagType::String,
        "identify secure connections with etcd servers using this TLS key file",
    ),
    Flag::new(
        "key-file",
        FlagType::String,
        "identify secure connections to the proxy using this TLS key file",
    ),
    LISTEN_ADDR,
    Flag::new(
        "listen-cipher-suites",
        FlagType::Strings,
        "Comma-separated list of supported TLS cipher suites between client/proxy (empty \
         will be auto-populated by Go).",
    ),
    Flag::new(
        "max-concurrent-streams",
        FlagType::Int,
        "Maximum concurrent streams that each client can open at a time.",
    )
    .default("4294967295"),
    Flag::new(
        "max-recv-bytes",
        FlagType::Int,
        "message receive limits in bytes (default value is math.MaxInt32)",
    )
    .default("2147483647"),
    Flag::new(
        "max-send-bytes",
        FlagType::Int,
        "message send limits in bytes (default value is 1.5 MiB)",
    )
    .default("1572864"),
    Flag::new(
        "metrics-addr",
        FlagType::String,
        "listen for endpoint /metrics requests on an additional interface",
    ),
    Flag::new(
        "namespace",
        FlagType::String,
        "string to prefix to all keys for namespacing requests",
    ),
    Flag::new(
        "permit-without-stream",
        FlagType::Bool,
        "no effect: Enable client(grpc-proxy) to send keepalive pings even with no active \
         RPCs.",
    ),
    Flag::new(
        "resolver-prefix",
        FlagType::String,
        "prefix to use for registering proxy (must be shared with other grpc-proxy members)",
    ),
    Flag::new(
        "resolver-ttl",
        FlagType::Int,
        "specify TTL, in seconds, when registering proxy endpoints",
    ),
    Flag::new(
        "self-signed-cert-validity",
        FlagType::Int,
        "The validity period of the proxy certificates, unit is year",
    )
    .default("1"),
    Flag::new(
        "tls-max-version",
        FlagType::String,
        "Maximum TLS version supported by grpc proxy. Possible values: TLS1.2, TLS1.3 (empty \
         defers to Go).",
    ),
    Flag::new(
        "tls-min-version",
        FlagType::String,
        "Minimum TLS version supported by grpc proxy. Possible values: TLS1.2, TLS1.3.",
    )
    .default("TLS1.2"),
    Flag::new(
        "trusted-ca-file",
        FlagType::String,
        "verify certificates of TLS-enabled secure proxy using this CA bundle",
    ),
];
