//! Every flag of etcd 3.7: by its flag, by its variable, and by its key in a configuration file.
//!
//! A member starts with all flags. It must warn of those that `etcdd --help` marks as without
//! effect, so no flag is ignored silently.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{PATIENCE, Process, Server, eventually, free_address};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};

/// A flag with a value that is not its default.
struct Row {
    flag: &'static str,
    value: &'static str,
    /// The key in a configuration file, and its sections before dots. Empty if the flag has none.
    key: &'static str,
    /// The value in a configuration file.
    written: &'static str,
    /// What the line `starting an etcd server` contains then. Empty if it does not show the flag.
    shown: &'static str,
}

impl Row {
    const fn showing(self, shown: &'static str) -> Self {
        Self { shown, ..self }
    }
}

/// A flag whose value is the same in a configuration file.
const fn same(flag: &'static str, value: &'static str, shown: &'static str) -> Row {
    Row { flag, value, key: flag, written: value, shown }
}

/// A flag whose value has another type in a configuration file: a duration, a list or a text that
/// looks like a number.
const fn typed(
    flag: &'static str,
    value: &'static str,
    written: &'static str,
    shown: &'static str,
) -> Row {
    Row { flag, value, key: flag, written, shown }
}

/// A flag whose key is in a section.
const fn inside(
    flag: &'static str,
    value: &'static str,
    key: &'static str,
    written: &'static str,
) -> Row {
    Row { flag, value, key, written, shown: "" }
}

/// A flag whose key is in a section, and whose value is the same there.
const fn moved(flag: &'static str, value: &'static str, key: &'static str) -> Row {
    inside(flag, value, key, value)
}

/// A flag without a key.
const fn keyless(flag: &'static str, value: &'static str) -> Row {
    Row { flag, value, key: "", written: "", shown: "" }
}

/// `{…}` stands for an address or a folder.
const ROWS: [Row; 111] = [
    same("advertise-client-urls", "{client}", r#""advertise-client-urls":["{client}"]"#),
    same("auth-token", "simple", ""),
    same("auth-token-ttl", "200", ""),
    same("auto-compaction-mode", "revision", r#""auto-compaction-mode":"revision""#),
    typed("auto-compaction-retention", "1000", "'1000'", ""),
    moved("auto-tls", "true", "client-transport-security.auto-tls"),
    typed("backend-batch-interval", "1s", "1000000000", ""),
    same("backend-batch-limit", "100", ""),
    same("backend-bbolt-freelist-type", "map", ""),
    same("bcrypt-cost", "5", ""),
    same("bootstrap-defrag-threshold-megabytes", "100", ""),
    moved("cert-file", "{dir}/m.pem", "client-transport-security.cert-file"),
    typed("cipher-suites", SUITE, "[TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256]", ""),
    inside(
        "client-cert-allowed-hostname",
        "a.example,b.example",
        "client-transport-security.allowed-hostname",
        "[a.example, b.example]",
    ),
    moved("client-cert-auth", "true", "client-transport-security.client-cert-auth"),
    moved("client-cert-file", "{dir}/m.pem", "client-transport-security.client-cert-file"),
    keyless("client-crl-file", "{dir}/none.crl"),
    moved("client-key-file", "{dir}/m-key.pem", "client-transport-security.client-key-file"),
    typed("compact-hash-check-time", "2m", "120000000000", r#"time-interval":"2m0s""#),
    same("compaction-batch-limit", "100", ""),
    typed("compaction-sleep-interval", "1s", "1000000000", ""),
    typed("corrupt-check-time", "1h", "3600000000000", r#"time-interval":"1h0m0s""#),
    same("cors", "http://a.example:80", r#""cors":["http://a.example:80"]"#),
    same("data-dir", "{dir}/data", r#""data-dir":"{dir}/data""#),
    moved("discovery-cacert", "ca.pem", "discovery-config.client.secure.cacert")
        .showing(r#""discovery-cacert":"ca.pem""#),
    moved("discovery-cert", "m.pem", "discovery-config.client.secure.cert")
        .showing(r#""discovery-cert":"m.pem""#),
    inside("discovery-dial-timeout", "7s", "discovery-config.client.dial-timeout", "7000000000")
        .showing(r#""discovery-dial-timeout":"7s""#),
    inside("discovery-endpoints", "{client}", "discovery-config.client.endpoints", "['{client}']"),
    // Its other value is an error.
    keyless("discovery-fallback", "exit"),
    moved(
        "discovery-insecure-skip-tls-verify",
        "true",
        "discovery-config.client.secure.insecure-skip-tls-verify",
    )
    .showing(r#""discovery-insecure-skip-tls-verify":true"#),
    moved(
        "discovery-insecure-transport",
        "false",
        "discovery-config.client.secure.insecure-transport",
    )
    .showing(r#""discovery-insecure-transport":false"#),
    inside(
        "discovery-keepalive-time",
        "8s",
        "discovery-config.client.keepalive-time",
        "8000000000",
    )
    .showing(r#""discovery-keepalive-time":"8s""#),
    inside(
        "discovery-keepalive-timeout",
        "9s",
        "discovery-config.client.keepalive-timeout",
        "9000000000",
    )
    .showing(r#""discovery-keepalive-timeout":"9s""#),
    moved("discovery-key", "m-key.pem", "discovery-config.client.secure.key")
        .showing(r#""discovery-key":"m-key.pem""#),
    moved("discovery-password", "b", "discovery-config.client.auth.password"),
    inside(
        "discovery-request-timeout",
        "4s",
        "discovery-config.client.request-timeout",
        "4000000000",
    )
    .showing(r#""discovery-request-timeout":"4s""#),
    same("discovery-srv", "a.example", ""),
    same("discovery-srv-name", "a", ""),
    moved("discovery-token", "a", "discovery-config.token"),
    moved("discovery-user", "a", "discovery-config.client.auth.username")
        .showing(r#""discovery-user":"a""#),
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
    // Its other value needs a cluster that exists.
    same("initial-cluster-state", "new", r#""initial-cluster-state":"new""#),
    same("initial-cluster-token", "a", r#""initial-cluster-token":"a""#),
    same("initial-election-tick-advance", "false", r#""initial-election-tick-advance":false"#),
    moved("key-file", "{dir}/m-key.pem", "client-transport-security.key-file"),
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
    moved("peer-auto-tls", "true", "peer-transport-security.auto-tls"),
    inside("peer-cert-allowed-cn", "m,n", "peer-transport-security.allowed-cn", "[m, n]"),
    inside(HOST_NAME, "a.example", "peer-transport-security.allowed-hostname", "[a.example]"),
    moved("peer-cert-file", "{dir}/m.pem", "peer-transport-security.cert-file"),
    moved("peer-client-cert-auth", "true", "peer-transport-security.client-cert-auth"),
    moved("peer-client-cert-file", "{dir}/m.pem", "peer-transport-security.client-cert-file"),
    moved("peer-client-key-file", "{dir}/m-key.pem", "peer-transport-security.client-key-file"),
    keyless("peer-crl-file", "{dir}/none.crl"),
    moved("peer-key-file", "{dir}/m-key.pem", "peer-transport-security.key-file"),
    moved(
        "peer-skip-client-san-verification",
        "true",
        "peer-transport-security.skip-client-san-verification",
    ),
    moved("peer-trusted-ca-file", "{dir}/ca.pem", "peer-transport-security.trusted-ca-file"),
    same("pre-vote", "false", r#""pre-vote":false"#),
    same("quota-backend-bytes", "3000000000", r#""quota-backend-bytes":3000000000"#),
    keyless("raft-read-timeout", "7s"),
    keyless("raft-write-timeout", "7s"),
    same("self-signed-cert-validity", "2", ""),
    same("snapshot-catchup-entries", "400", r#""snapshot-catchup-entries":400"#),
    same("snapshot-count", "500", r#""snapshot-count":500"#),
    moved("socket-reuse-address", "true", "socket-options.reuse-address"),
    moved("socket-reuse-port", "true", "socket-options.reuse-port"),
    same("strict-reconfig-check", "false", ""),
    same("tls-max-version", "TLS1.3", ""),
    same("tls-min-version", "TLS1.2", ""),
    moved("trusted-ca-file", "{dir}/ca.pem", "client-transport-security.trusted-ca-file"),
    same("unsafe-no-fsync", "true", ""),
    same("v2-deprecation", "gone", ""),
    same("wal-dir", "{dir}/wal", r#""wal-dir":"{dir}/wal""#),
    typed("warning-apply-duration", "1s", "1000000000", ""),
    typed("warning-unary-request-duration", "1s", "1000000000", ""),
    typed("watch-progress-notify-interval", "1m", "60000000000", ""),
];

const SUITE: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";

/// Flags that this file does not list: the one for the file itself, and the one that starts no
/// member.
const OTHERS: [&str; 2] = ["config-file", "version"];

/// This flag excludes `--peer-cert-allowed-cn`, so the member that reads a file has only this one.
const HOST_NAME: &str = "peer-cert-allowed-hostname";
const COMMON_NAME: &str = "peer-cert-allowed-cn";

/// Flags that exclude `--initial-cluster`, and the error for both. `discovery.rs` uses them.
const DISCOVERY: [(&str, &str); 3] = [
    ("discovery-endpoints", "multiple discovery or bootstrap flags are set"),
    ("discovery-srv", "multiple discovery or bootstrap flags are set"),
    ("discovery-token", "both --discovery-token and --discovery-endpoints must be set"),
];

/// How a setting is given.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Way {
    File,
    Flags,
    Variables,
}

/// The folder and the addresses of a member.
struct MemberSetup {
    dir: TempDir,
    names: [(&'static str, String); 6],
}

impl MemberSetup {
    fn new() -> Self {
        let dir = TempDir::with_prefix("etcdd-flags-").expect("a temporary folder");
        let authority = Authority::new("an authority");
        fs::write(dir.path().join("ca.pem"), authority.certificate()).expect("it can be written");
        fs::write(dir.path().join("none.crl"), authority.revoke(&[])).expect("it can be written");
        authority.certify(Subject::here("m")).write(dir.path(), "m");
        let names = [
            ("{dir}", dir.path().display().to_string()),
            ("{client}", format!("https://{}", free_address())),
            ("{collector}", free_address()),
            ("{http}", format!("https://{}", free_address())),
            ("{metrics}", format!("http://{}", free_address())),
            ("{peer}", format!("https://{}", free_address())),
        ];
        Self { dir, names }
    }

    fn fill(&self, text: &str) -> String {
        let fill = |text: String, (name, value): &(&str, String)| text.replace(name, value);
        self.names.iter().fold(text.to_owned(), fill)
    }

    /// Starts a server with these settings.
    fn start(&self, way: Way, rows: &[&Row]) -> Process {
        let mut command = Command::new(&Server::under_test().path);
        command.current_dir(self.dir.path());
        // No setting may make the member ask a real name server.
        command.env("ETCDD_DNS_SERVER", "none");
        match way {
            Way::Flags => {
                let flag = |row: &&Row| format!("--{}={}", row.flag, self.fill(row.value));
                command.args(rows.iter().map(flag));
            }
            Way::Variables => {
                let name = |row: &Row| row.flag.replace('-', "_").to_uppercase();
                let variable = |row: &&Row| (format!("ETCD_{}", name(row)), self.fill(row.value));
                command.envs(rows.iter().map(variable));
            }
            Way::File => {
                let path = self.dir.path().join("etcd.yml");
                fs::write(&path, self.fill(&file(rows))).expect("it can be written");
                command.arg("--config-file").arg(path);
                // Other flags do not count then, not even wrong ones.
                command.arg("--heartbeat-interval=0");
            }
        }
        Process::spawn(&mut command, None)
    }
}

/// A configuration file with Windows line ends and a byte-order mark.
fn file(rows: &[&Row]) -> String {
    let mut text = "\u{feff}".to_owned();
    let keys: BTreeMap<Vec<&str>, &str> =
        rows.iter().map(|row| (row.key.split('.').collect(), row.written)).collect();
    let mut former: &[&str] = &[];
    for (path, written) in &keys {
        let shared = path.iter().zip(former).take_while(|(one, other)| one == other).count();
        for (depth, key) in path.iter().enumerate().skip(shared) {
            let value = if depth + 1 == path.len() { written } else { "" };
            text.push_str(&format!("{}{key}: {value} # a comment\r\n", "  ".repeat(depth)));
        }
        former = path;
    }
    text
}

/// What `--help` tells about a flag: the line with its name and default, and its meaning.
fn help_of<'a>(help: &'a str, flag: &str) -> (&'a str, &'a str) {
    let mut lines = help.lines();
    let beginning = format!("  --{flag} '");
    let line = lines.find(|line| line.starts_with(&beginning));
    (line.unwrap_or_else(|| panic!("--{flag} is not in the help")), lines.next().unwrap_or(""))
}

pub(crate) fn help() -> String {
    let mut command = Command::new(&Server::under_test().path);
    let mut process = Process::spawn(command.arg("--help"), None);
    process.wait(PATIENCE).expect("the server prints its help");
    process.lines().join("\n")
}

#[test]
fn every_flag_of_etcd_works_or_gets_a_warning() {
    let help = help();
    for flag in OTHERS {
        help_of(&help, flag);
    }
    for way in [Way::Flags, Way::Variables, Way::File] {
        let excluded = if way == Way::File { COMMON_NAME } else { HOST_NAME };
        let rows = ROWS.iter().filter(|row| row.flag != excluded);
        let rows = rows.filter(|row| DISCOVERY.iter().all(|(flag, _)| *flag != row.flag));
        let rows: Vec<&Row> = rows.filter(|row| way != Way::File || !row.key.is_empty()).collect();
        check_member(way, &rows, &help);
    }
    println!("{} flags work in each way", ROWS.len());
}

#[test]
fn discovery_excludes_a_list_of_members() {
    let place = MemberSetup::new();
    for way in [Way::Flags, Way::Variables, Way::File] {
        for (flag, error) in DISCOVERY {
            let rows = ROWS.iter().filter(|row| [flag, "initial-cluster"].contains(&row.flag));
            let process = place.start(way, &rows.collect::<Vec<_>>());
            process.wait_for_line(error, PATIENCE).unwrap_or_else(|why| panic!("{way:?}: {why}"));
        }
    }
}

/// Starts a member with these settings, and checks what it logs about them.
fn check_member(way: Way, rows: &[&Row], help: &str) {
    let place = MemberSetup::new();
    let process = place.start(way, rows);
    let ready = Server::under_test().ready_line();
    process.wait_for_line(ready, PATIENCE).unwrap_or_else(|why| panic!("{way:?}: {why}"));
    let lines = process.lines();
    let line_with = |text: &str| lines.iter().find(|line| line.contains(text));
    let shown = line_with("starting an etcd server").expect("the member logs its settings");
    for row in rows {
        assert!(shown.contains(&place.fill(row.shown)), "{way:?}, {}: {shown}", row.flag);
        if let Some(why) = help_of(help, row.flag).1.trim().strip_prefix("no effect: ") {
            let setting = match way {
                Way::File => format!("\"{} in --config-file\"", row.flag),
                Way::Flags => format!("\"--{}\"", row.flag),
                Way::Variables => {
                    format!("\"ETCD_{}\"", row.flag.replace('-', "_").to_uppercase())
                }
            };
            let warning = format!("\"setting\":{setting},\"reason\":\"{why}\"");
            assert!(line_with(&warning).is_some(), "{way:?}: no line has {warning}");
        }
    }
    let mut idle = lines.iter().filter(|line| line.contains("this setting has no effect"));
    assert!(idle.any(|line| line.contains("StopGRPCServiceOnDefrag=true")), "{way:?}: {lines:?}");
    assert!(line_with("Skipping defragmentation").is_some(), "{way:?}: no space can be freed");
    check_log_file(&place.dir.path().join("etcd.log"), ready);
}

/// Waits for a line in a log file. The member writes it to other outputs first.
fn check_log_file(path: &Path, line: &str) {
    eventually(PATIENCE, line, || {
        let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
        if text.contains(line) { Ok(()) } else { Err(text) }
    });
}
