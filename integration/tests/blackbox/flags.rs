//! Tests every flag of etcd 3.7 on the command line, as an environment variable, and as a key in a
//! configuration file.
//!
//! A member starts with all flags set. It must warn about each one that `etcdd --help` marks as
//! having no effect, so that no flag is ignored silently.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Process, Server, WAIT_MAX, eventually, free_address};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};

/// A flag with a value that is not its default.
struct FlagCase {
    flag: &'static str,
    value: &'static str,
    /// The flag's key in a configuration file, as a dotted path. Empty if the flag has no key.
    key: &'static str,
    /// The value in a configuration file.
    file_value: &'static str,
    /// Text that the log line `starting an etcd server` must contain. Empty if that line does not
    /// include the flag.
    logged: &'static str,
}

impl FlagCase {
    const fn logged_as(self, logged: &'static str) -> Self {
        Self { logged, ..self }
    }
}

/// A flag that has the same name and value in a configuration file.
const fn same(flag: &'static str, value: &'static str, logged: &'static str) -> FlagCase {
    FlagCase { flag, value, key: flag, file_value: value, logged }
}

/// A flag whose value is written differently in a configuration file: a duration, a list, or a
/// string that looks like a number.
const fn typed(
    flag: &'static str,
    value: &'static str,
    file_value: &'static str,
    logged: &'static str,
) -> FlagCase {
    FlagCase { flag, value, key: flag, file_value, logged }
}

/// A flag whose key is nested in a section, and whose value is written differently there.
const fn nested_typed(
    flag: &'static str,
    value: &'static str,
    key: &'static str,
    file_value: &'static str,
) -> FlagCase {
    FlagCase { flag, value, key, file_value, logged: "" }
}

/// A flag whose key is nested in a section, and whose value is the same there.
const fn nested(flag: &'static str, value: &'static str, key: &'static str) -> FlagCase {
    nested_typed(flag, value, key, value)
}

/// A flag that a configuration file cannot set.
const fn keyless(flag: &'static str, value: &'static str) -> FlagCase {
    FlagCase { flag, value, key: "", file_value: "", logged: "" }
}

/// `{…}` is a placeholder for an address or a directory.
const FLAGS: [FlagCase; 111] = [
    same("advertise-client-urls", "{client}", r#""advertise-client-urls":["{client}"]"#),
    same("auth-token", "simple", ""),
    same("auth-token-ttl", "200", ""),
    same("auto-compaction-mode", "revision", r#""auto-compaction-mode":"revision""#),
    typed("auto-compaction-retention", "1000", "'1000'", ""),
    nested("auto-tls", "true", "client-transport-security.auto-tls"),
    typed("backend-batch-interval", "1s", "1000000000", ""),
    same("backend-batch-limit", "100", ""),
    same("backend-bbolt-freelist-type", "map", ""),
    same("bcrypt-cost", "5", ""),
    same("bootstrap-defrag-threshold-megabytes", "100", ""),
    nested("cert-file", "{dir}/m.pem", "client-transport-security.cert-file"),
    typed("cipher-suites", SUITE, "[TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256]", ""),
    nested_typed(
        "client-cert-allowed-hostname",
        "a.example,b.example",
        "client-transport-security.allowed-hostname",
        "[a.example, b.example]",
    ),
    nested("client-cert-auth", "true", "client-transport-security.client-cert-auth"),
    nested("client-cert-file", "{dir}/m.pem", "client-transport-security.client-cert-file"),
    keyless("client-crl-file", "{dir}/none.crl"),
    nested("client-key-file", "{dir}/m-key.pem", "client-transport-security.client-key-file"),
    typed("compact-hash-check-time", "2m", "120000000000", r#"time-interval":"2m0s""#),
    same("compaction-batch-limit", "100", ""),
    typed("compaction-sleep-interval", "1s", "1000000000", ""),
    typed("corrupt-check-time", "1h", "3600000000000", r#"time-interval":"1h0m0s""#),
    same("cors", "http://a.example:80", r#""cors":["http://a.example:80"]"#),
    same("data-dir", "{dir}/data", r#""data-dir":"{dir}/data""#),
    nested("discovery-cacert", "ca.pem", "discovery-config.client.secure.cacert")
        .logged_as(r#""discovery-cacert":"ca.pem""#),
    nested("discovery-cert", "m.pem", "discovery-config.client.secure.cert")
        .logged_as(r#""discovery-cert":"m.pem""#),
    nested_typed(
        "discovery-dial-timeout",
        "7s",
        "discovery-config.client.dial-timeout",
        "7000000000",
    )
    .logged_as(r#""discovery-dial-timeout":"7s""#),
    nested_typed(
        "discovery-endpoints",
        "{client}",
        "discovery-config.client.endpoints",
        "['{client}']",
    ),
    // This is the default, because the only other value is rejected.
    keyless("discovery-fallback", "exit"),
    nested(
        "discovery-insecure-skip-tls-verify",
        "true",
        "discovery-config.client.secure.insecure-skip-tls-verify",
    )
    .logged_as(r#""discovery-insecure-skip-tls-verify":true"#),
    nested(
        "discovery-insecure-transport",
        "false",
        "discovery-config.client.secure.insecure-transport",
    )
    .logged_as(r#""discovery-insecure-transport":false"#),
    nested_typed(
        "discovery-keepalive-time",
        "8s",
        "discovery-config.client.keepalive-time",
        "8000000000",
    )
    .logged_as(r#""discovery-keepalive-time":"8s""#),
    nested_typed(
        "discovery-keepalive-timeout",
        "9s",
        "discovery-config.client.keepalive-timeout",
        "9000000000",
    )
    .logged_as(r#""discovery-keepalive-timeout":"9s""#),
    nested("discovery-key", "m-key.pem", "discovery-config.client.secure.key")
        .logged_as(r#""discovery-key":"m-key.pem""#),
    nested("discovery-password", "b", "discovery-config.client.auth.password"),
    nested_typed(
        "discovery-request-timeout",
        "4s",
        "discovery-config.client.request-timeout",
        "4000000000",
    )
    .logged_as(r#""discovery-request-timeout":"4s""#),
    same("discovery-srv", "a.example", ""),
    same("discovery-srv-name", "a", ""),
    nested("discovery-token", "a", "discovery-config.token"),
    nested("discovery-user", "a", "discovery-config.client.auth.username")
        .logged_as(r#""discovery-user":"a""#),
    same("distributed-tracing-address", "{collector}", ""),
    same("distributed-tracing-instance-id", "a", ""),
    same("distributed-tracing-sampling-rate", "7", ""),
    same("distributed-tracing-service-name", "a", ""),
    typed("downgrade-check-time", "7s", "7000000000", r#""downgrade-check-interval":"7s""#),
    same("election-timeout", "1500", r#""election-timeout":"1.5s""#),
    same("enable-distributed-tracing", "true", ""),
    same("enable-grpc-gateway", "false", ""),
    same("enable-log-rotation", "true", ""),
    same("enable-pprof", "true", ""),
    same(
        "feature-gates",
        "PriorityRequest=true,StopGRPCServiceOnDefrag=true",
        r#""feature-gates":"PriorityRequest=true"#,
    ),
    same("force-new-cluster", "true", r#""force-new-cluster":true"#),
    typed("grpc-keepalive-interval", "1m", "60000000000", ""),
    typed("grpc-keepalive-min-time", "1s", "1000000000", ""),
    typed("grpc-keepalive-timeout", "7s", "7000000000", ""),
    same("heartbeat-interval", "150", r#""heartbeat-interval":"150ms""#),
    same("host-whitelist", "a.example", r#""host-whitelist":["a.example"]"#),
    same("initial-advertise-peer-urls", "{peer}", r#""initial-advertise-peer-urls":["{peer}"]"#),
    same("initial-cluster", "m={peer}", r#""initial-cluster":"m={peer}""#),
    // This is the default, because `existing` needs a running cluster.
    same("initial-cluster-state", "new", r#""initial-cluster-state":"new""#),
    same("initial-cluster-token", "a", r#""initial-cluster-token":"a""#),
    same("initial-election-tick-advance", "false", r#""initial-election-tick-advance":false"#),
    nested("key-file", "{dir}/m-key.pem", "client-transport-security.key-file"),
    same("listen-client-http-urls", "{http}", ""),
    same("listen-client-urls", "{client}", r#""listen-client-urls":["{client}"]"#),
    same("listen-metrics-urls", "{metrics}", r#""listen-metrics-urls":["{metrics}"]"#),
    same("listen-peer-urls", "{peer}", r#""listen-peer-urls":["{peer}"]"#),
    same("log-format", "json", ""),
    same("log-level", "debug", ""),
    typed("log-outputs", "stderr,{dir}/etcd.log", "[stderr, '{dir}/etcd.log']", ""),
    typed("log-rotation-config-json", r#"{"maxsize": 1}"#, r#"'{"maxsize": 1}'"#, ""),
    same("logger", "zap", ""),
    same("max-concurrent-streams", "1000", r#""max-concurrent-streams":1000"#),
    same("max-learners", "2", r#""max-learners":2"#),
    same("max-request-bytes", "2000000", r#""max-request-bytes":2000000"#),
    same("max-snapshots", "3", r#""max-snapshots":3"#),
    same("max-txn-ops", "200", ""),
    same("max-wals", "4", r#""max-wals":4"#),
    same("memory-mlock", "true", ""),
    same("metrics", "extensive", ""),
    same("name", "m", r#""name":"m""#),
    nested("peer-auto-tls", "true", "peer-transport-security.auto-tls"),
    nested_typed("peer-cert-allowed-cn", "m,n", "peer-transport-security.allowed-cn", "[m, n]"),
    nested_typed(
        HOSTNAME_FLAG,
        "a.example",
        "peer-transport-security.allowed-hostname",
        "[a.example]",
    ),
    nested("peer-cert-file", "{dir}/m.pem", "peer-transport-security.cert-file"),
    nested("peer-client-cert-auth", "true", "peer-transport-security.client-cert-auth"),
    nested("peer-client-cert-file", "{dir}/m.pem", "peer-transport-security.client-cert-file"),
    nested("peer-client-key-file", "{dir}/m-key.pem", "peer-transport-security.client-key-file"),
    keyless("peer-crl-file", "{dir}/none.crl"),
    nested("peer-key-file", "{dir}/m-key.pem", "peer-transport-security.key-file"),
    nested(
        "peer-skip-client-san-verification",
        "true",
        "peer-transport-security.skip-client-san-verification",
    ),
    nested("peer-trusted-ca-file", "{dir}/ca.pem", "peer-transport-security.trusted-ca-file"),
    same("pre-vote", "false", r#""pre-vote":false"#),
    same("quota-backend-bytes", "3000000000", r#""quota-backend-bytes":3000000000"#),
    keyless("raft-read-timeout", "7s"),
    keyless("raft-write-timeout", "7s"),
    same("self-signed-cert-validity", "2", ""),
    same("snapshot-catchup-entries", "400", r#""snapshot-catchup-entries":400"#),
    same("snapshot-count", "500", r#""snapshot-count":500"#),
    nested("socket-reuse-address", "true", "socket-options.reuse-address"),
    nested("socket-reuse-port", "true", "socket-options.reuse-port"),
    same("strict-reconfig-check", "false", ""),
    same("tls-max-version", "TLS1.3", ""),
    same("tls-min-version", "TLS1.2", ""),
    nested("trusted-ca-file", "{dir}/ca.pem", "client-transport-security.trusted-ca-file"),
    same("unsafe-no-fsync", "true", ""),
    same("v2-deprecation", "gone", ""),
    same("wal-dir", "{dir}/wal", r#""wal-dir":"{dir}/wal""#),
    typed("warning-apply-duration", "1s", "1000000000", ""),
    typed("warning-unary-request-duration", "1s", "1000000000", ""),
    typed("watch-progress-notify-interval", "1m", "60000000000", ""),
];

const SUITE: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";

/// Flags that the table omits: one names the configuration file, and the other starts no member.
const UNLISTED_FLAGS: [&str; 2] = ["config-file", "version"];

/// This flag conflicts with `--peer-cert-allowed-cn`. The configuration file case sets only this
/// one, and the other cases set only the other.
const HOSTNAME_FLAG: &str = "peer-cert-allowed-hostname";
const CN_FLAG: &str = "peer-cert-allowed-cn";

/// Flags that conflict with `--initial-cluster`, each with the resulting error. `discovery.rs`
/// tests what they do.
const DISCOVERY: [(&str, &str); 3] = [
    ("discovery-endpoints", "multiple discovery or bootstrap flags are set"),
    ("discovery-srv", "multiple discovery or bootstrap flags are set"),
    ("discovery-token", "both --discovery-token and --discovery-endpoints must be set"),
];

/// How the settings are passed to the server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ConfigSource {
    File,
    Flags,
    Environment,
}

/// A member's temporary directory and addresses.
struct MemberSetup {
    dir: TempDir,
    placeholders: [(&'static str, String); 6],
}

impl MemberSetup {
    fn new() -> Self {
        let dir = TempDir::with_prefix("etcdd-flags-").expect("a temporary folder");
        let ca = Authority::new("an authority");
        fs::write(dir.path().join("ca.pem"), ca.certificate()).expect("it can be written");
        fs::write(dir.path().join("none.crl"), ca.revoke(&[])).expect("it can be written");
        ca.certify(Subject::here("m")).write(dir.path(), "m");
        let placeholders = [
            ("{dir}", dir.path().display().to_string()),
            ("{client}", format!("https://{}", free_address())),
            ("{collector}", free_address()),
            ("{http}", format!("https://{}", free_address())),
            ("{metrics}", format!("http://{}", free_address())),
            ("{peer}", format!("https://{}", free_address())),
        ];
        Self { dir, placeholders }
    }

    fn fill(&self, text: &str) -> String {
        let fill = |text: String, (name, value): &(&str, String)| text.replace(name, value);
        self.placeholders.iter().fold(text.to_owned(), fill)
    }

    /// Starts a server with these settings.
    fn start(&self, source: ConfigSource, rows: &[&FlagCase]) -> Process {
        let mut command = Command::new(&Server::under_test().path);
        command.current_dir(self.dir.path());
        // No setting may make the member query a real DNS server.
        command.env("ETCDD_DNS_SERVER", "none");
        match source {
            ConfigSource::Flags => {
                let flag = |row: &&FlagCase| format!("--{}={}", row.flag, self.fill(row.value));
                command.args(rows.iter().map(flag));
            }
            ConfigSource::Environment => {
                let name = |row: &FlagCase| row.flag.replace('-', "_").to_uppercase();
                let variable =
                    |row: &&FlagCase| (format!("ETCD_{}", name(row)), self.fill(row.value));
                command.envs(rows.iter().map(variable));
            }
            ConfigSource::File => {
                let path = self.dir.path().join("etcd.yml");
                fs::write(&path, self.fill(&config_file(rows))).expect("it can be written");
                command.arg("--config-file").arg(path);
                // With a configuration file, other flags are ignored, even invalid ones.
                command.arg("--heartbeat-interval=0");
            }
        }
        Process::spawn(&mut command, None)
    }
}

/// Renders a YAML configuration file, with Windows line endings and a byte-order mark.
fn config_file(rows: &[&FlagCase]) -> String {
    let mut text = "\u{feff}".to_owned();
    let keys: BTreeMap<Vec<&str>, &str> =
        rows.iter().map(|row| (row.key.split('.').collect(), row.file_value)).collect();
    let mut previous: &[&str] = &[];
    for (path, file_value) in &keys {
        let shared = path.iter().zip(previous).take_while(|(one, other)| one == other).count();
        for (depth, key) in path.iter().enumerate().skip(shared) {
            let value = if depth + 1 == path.len() { file_value } else { "" };
            text.push_str(&format!("{}{key}: {value} # a comment\r\n", "  ".repeat(depth)));
        }
        previous = path;
    }
    text
}

/// Returns a flag's two lines in the `--help` output: its name and default, and its description.
fn help_of<'a>(help: &'a str, flag: &str) -> (&'a str, &'a str) {
    let mut lines = help.lines();
    let prefix = format!("  --{flag} '");
    let line = lines.find(|line| line.starts_with(&prefix));
    (line.unwrap_or_else(|| panic!("--{flag} is not in the help")), lines.next().unwrap_or(""))
}

pub(crate) fn help() -> String {
    let mut command = Command::new(&Server::under_test().path);
    let mut process = Process::spawn(command.arg("--help"), None);
    process.wait(WAIT_MAX).expect("the server prints its help");
    process.lines().join("\n")
}

#[test]
fn every_etcd_flag_works_or_gets_a_warning() {
    let help = help();
    for flag in UNLISTED_FLAGS {
        help_of(&help, flag);
    }
    for source in [ConfigSource::Flags, ConfigSource::Environment, ConfigSource::File] {
        let excluded = if source == ConfigSource::File { CN_FLAG } else { HOSTNAME_FLAG };
        let rows = FLAGS.iter().filter(|row| row.flag != excluded);
        let rows = rows.filter(|row| DISCOVERY.iter().all(|(flag, _)| *flag != row.flag));
        let rows: Vec<&FlagCase> =
            rows.filter(|row| source != ConfigSource::File || !row.key.is_empty()).collect();
        check_member(source, &rows, &help);
    }
    println!("{} flags work in each way", FLAGS.len());
}

#[test]
fn discovery_flags_conflict_with_initial_cluster() {
    let setup = MemberSetup::new();
    for source in [ConfigSource::Flags, ConfigSource::Environment, ConfigSource::File] {
        for (flag, error) in DISCOVERY {
            let rows = FLAGS.iter().filter(|row| [flag, "initial-cluster"].contains(&row.flag));
            let process = setup.start(source, &rows.collect::<Vec<_>>());
            process
                .wait_for_line(error, WAIT_MAX)
                .unwrap_or_else(|why| panic!("{source:?}: {why}"));
        }
    }
}

/// Starts a member with these settings, and checks what it logs about them.
fn check_member(source: ConfigSource, rows: &[&FlagCase], help: &str) {
    let setup = MemberSetup::new();
    let process = setup.start(source, rows);
    let ready = Server::under_test().ready_line();
    process.wait_for_line(ready, WAIT_MAX).unwrap_or_else(|why| panic!("{source:?}: {why}"));
    let lines = process.lines();
    let line_with = |text: &str| lines.iter().find(|line| line.contains(text));
    let logged = line_with("starting an etcd server").expect("the member logs its settings");
    for row in rows {
        assert!(logged.contains(&setup.fill(row.logged)), "{source:?}, {}: {logged}", row.flag);
        if let Some(why) = help_of(help, row.flag).1.trim().strip_prefix("no effect: ") {
            let setting = match source {
                ConfigSource::File => format!("\"{} in --config-file\"", row.flag),
                ConfigSource::Flags => format!("\"--{}\"", row.flag),
                ConfigSource::Environment => {
                    format!("\"ETCD_{}\"", row.flag.replace('-', "_").to_uppercase())
                }
            };
            let warning = format!("\"setting\":{setting},\"reason\":\"{why}\"");
            assert!(line_with(&warning).is_some(), "{source:?}: no line has {warning}");
        }
    }
    let mut ignored = lines.iter().filter(|line| line.contains("this setting has no effect"));
    assert!(
        ignored.any(|line| line.contains("StopGRPCServiceOnDefrag=true")),
        "{source:?}: {lines:?}"
    );
    assert!(line_with("Skipping defragmentation").is_some(), "{source:?}: no space can be freed");
    check_log_file(&setup.dir.path().join("etcd.log"), ready);
}

/// Waits for a line in a log file, which can lag because the member writes to its other outputs
/// first.
fn check_log_file(path: &Path, line: &str) {
    eventually(WAIT_MAX, line, || {
        let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
        if text.contains(line) { Ok(()) } else { Err(text) }
    });
}
