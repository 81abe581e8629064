//! The flags of `grpc-proxy start`. Their names and defaults match etcd's.

use cmdline::flags::{Flag, FlagType};

use crate::command::{DEFAULT_LISTEN_ADDR, ENDPOINTS, LISTEN_ADDR};
use crate::discovery;

pub(super) static FLAGS: [Flag; 39] = [
    Flag::new("advertise-client-url", FlagType::String, "address of this proxy in the member list")
        .default(DEFAULT_LISTEN_ADDR),
    Flag::new("auto-tls", FlagType::Bool, "generate a self-signed server certificate"),
    Flag::new("cacert", FlagType::String, "CA bundle that verifies the members"),
    Flag::new(
        "cert",
        FlagType::String,
        "client certificate for the members, without a common name",
    ),
    Flag::new("cert-file", FlagType::String, "server certificate for the proxy's clients"),
    Flag::new("client-crl-file", FlagType::String, "certificate revocation list (CRL) for clients"),
    Flag::new("data-dir", FlagType::String, "directory for the files of --auto-tls")
        .default("default.proxy"),
    Flag::new("debug", FlagType::Bool, "log at the debug level"),
    Flag::new(
        "dial-keepalive-time",
        FlagType::Duration,
        "interval of pings to members; at least 10s",
    ),
    Flag::new(
        "dial-keepalive-timeout",
        FlagType::Duration,
        "time to wait for a member's ping response",
    )
    .default("20s"),
    Flag::new("discovery-srv", FlagType::String, "domain whose DNS SRV records list the members"),
    discovery::SRV_NAME,
    Flag::new("enable-pprof", FlagType::Bool, "serve profiles at /debug/pprof/"),
    ENDPOINTS,
    Flag::new(
        "endpoints-auto-sync-interval",
        FlagType::Duration,
        "how often to refresh the endpoints from the member list; 0 means never",
    ),
    Flag::new(
        "experimental-enable-grpc-logging",
        FlagType::Bool,
        "log each call, without its messages",
    ),
    Flag::new(
        "experimental-leasing-prefix",
        FlagType::String,
        "prefix of leasing keys; enables linearizable reads from memory",
    ),
    Flag::new(
        "experimental-serializable-ordering",
        FlagType::Bool,
        "never serve a read that is older than an earlier response",
    ),
    Flag::new(
        "grpc-keepalive-interval",
        FlagType::Duration,
        "interval of pings to clients; 0 disables them",
    )
    .default("2h0m0s"),
    Flag::new(
        "grpc-keepalive-min-time",
        FlagType::Duration,
        "no effect: clients that ping often are not disconnected",
    )
    .default("5s"),
    Flag::new(
        "grpc-keepalive-timeout",
        FlagType::Duration,
        "time to wait for a client's ping response; 0 disables pings",
    )
    .default("20s"),
    discovery::INSECURE,
    Flag::new(
        "insecure-skip-tls-verify",
        FlagType::Bool,
        "accept any certificate from members; only for tests",
    ),
    Flag::new("key", FlagType::String, "key for --cert"),
    Flag::new("key-file", FlagType::String, "key for --cert-file"),
    LISTEN_ADDR,
    Flag::new(
        "listen-cipher-suites",
        FlagType::Strings,
        "comma-separated TLS cipher suites for clients",
    ),
    Flag::new(
        "max-concurrent-streams",
        FlagType::Int,
        "maximum HTTP/2 streams per client connection",
    )
    .default("4294967295"),
    Flag::new("max-recv-bytes", FlagType::Int, "maximum size of a response from a member")
        .default("2147483647"),
    Flag::new("max-send-bytes", FlagType::Int, "maximum size of a request to a member")
        .default("1572864"),
    Flag::new("metrics-addr", FlagType::String, "additional URL for metrics and health checks"),
    Flag::new("namespace", FlagType::String, "prefix to add to all keys"),
    Flag::new(
        "permit-without-stream",
        FlagType::Bool,
        "no effect: only members with open calls are pinged",
    ),
    Flag::new(
        "resolver-prefix",
        FlagType::String,
        "prefix under which proxies register and find each other",
    ),
    Flag::new("resolver-ttl", FlagType::Int, "TTL of the registration, in seconds"),
    Flag::new(
        "self-signed-cert-validity",
        FlagType::Int,
        "lifetime of the --auto-tls certificate, in years",
    )
    .default("1"),
    Flag::new("tls-max-version", FlagType::String, "maximum TLS version: TLS1.2 or TLS1.3"),
    Flag::new("tls-min-version", FlagType::String, "minimum TLS version: TLS1.2 or TLS1.3")
        .default("TLS1.2"),
    Flag::new(
        "trusted-ca-file",
        FlagType::String,
        "CA bundle that verifies client certificates (mTLS)",
    ),
];
