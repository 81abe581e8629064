//! Runs a real Prometheus that scrapes all members and evaluates the alerts of etcd's monitoring
//! mixin, which many operators use.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;

use integration::{Client, Cluster, Process, Tools, WAIT_MAX, eventually, free_address};
use serde_json::{Value, json};

const ALERTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/alerts.yml");

/// The alerts for lost members. Whether the other alerts fire depends on the speed of the machine.
const LOST_MEMBER_ALERTS: [&str; 3] =
    ["etcdMembersDown", "etcdInsufficientMembers", "etcdNoLeader"];

/// The series that the panels of etcd's Grafana dashboard read.
const DASHBOARD_SERIES: [&str; 17] = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_handled_total{grpc_type="unary",grpc_code="Unavailable"}"#,
    r#"grpc_server_started_total{grpc_type="unary"}"#,
    "process_resident_memory_bytes",
];

/// How long to wait for every alert expression to have a value. etcd measures peer round trips
/// every 30 s, and a rate needs two samples.
const VALUES_TIMEOUT: Duration = WAIT_MAX.saturating_mul(3);

#[test]
fn alerts_have_values_and_report_lost_members() {
    // With this flag, members also export gRPC latency histograms.
    let mut cluster = Cluster::start_with(3, &["--metrics=extensive"]);
    for member in &cluster.members {
        check_format(&cluster, &member.client());
    }
    let prometheus = Prometheus::start(&cluster);
    let mut clients: Vec<Client> = cluster.members.iter().map(|member| member.client()).collect();
    // With small values, members would postpone syncing their engines for minutes.
    let value = "v".repeat(16 << 10);
    for rule in eventually(WAIT_MAX, "evaluated rules", || prometheus.rules()) {
        for comparison in rule.query.split(" and ") {
            let values = eventually(VALUES_TIMEOUT, comparison, || {
                for client in &mut clients {
                    client.put("key", &value).map_err(|failure| failure.to_string())?;
                }
                prometheus.compare(comparison, clients.len())
            });
            println!("{}: {values:?} in {comparison}", rule.alert);
        }
    }
    for series in DASHBOARD_SERIES {
        eventually(WAIT_MAX, series, || {
            prometheus.compare(&format!("{series} >= 0"), clients.len())
        });
    }

    let expect = |expected: &[&str]| {
        eventually(WAIT_MAX, "the alerts for lost members", || {
            let rules = prometheus.rules()?;
            let holds =
                |alert: &&str| rules.iter().any(|rule| rule.alert == *alert && rule.is_active);
            let found: Vec<&str> = LOST_MEMBER_ALERTS.into_iter().filter(holds).collect();
            if found == expected { Ok(()) } else { Err(format!("{found:?}, not {expected:?}")) }
        });
    };
    expect(&[]);
    cluster.kill_leader();
    expect(&LOST_MEMBER_ALERTS[..1]);
    cluster.kill_leader();
    expect(&LOST_MEMBER_ALERTS);
}

#[test]
fn the_packaged_alerts_report_old_and_missing_backups() {
    let cases = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/backup_alerts.yml");
    let mut promtool = Command::new(Tools::installed().prometheus().join("promtool"));
    integration::succeed(promtool.args(["test", "rules", cases]));
}

/// Checks the format of a member's metrics with `promtool`.
fn check_format(cluster: &Cluster, client: &Client) {
    let (code, text) = client.http_get("metrics").expect("the member answers");
    assert_eq!(code, 200, "{text}");
    let path = cluster.path().join("metrics.txt");
    fs::write(&path, &text).expect("the folder of the cluster is writable");
    let mut promtool = Command::new(Tools::installed().prometheus().join("promtool"));
    promtool.args(["check", "metrics"]).stdin(File::open(&path).expect("the file was written"));
    let output = promtool.stderr(Stdio::piped()).output().expect("promtool can be started");
    // The exit code is 3 if the format is valid but some names violate Prometheus' conventions, as
    // many of etcd's metric names do.
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(0 | 3)), "{}: {printed}\n{text}", output.status);
}

/// A Prometheus server that scrapes a cluster every second.
struct Prometheus {
    client: Client,
    _process: Process,
}

/// An alerting rule, which fires if its expression holds for some minutes.
struct AlertRule {
    alert: String,
    /// The expression in one line, as Prometheus prints it.
    query: String,
    /// Whether the expression holds for at least one member or cluster.
    is_active: bool,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> Self {
        let targets = cluster.endpoints();
        let targets: Vec<&str> =
            targets.iter().map(|url| url.trim_start_matches("http://")).collect();
        let settings = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": [ALERTS],
            "scrape_configs": [{ "job_name": "etcd", "static_configs": [{ "targets": targets }] }],
        });
        let path = cluster.path().join("prometheus.yml");
        // Every JSON document is also a YAML document.
        fs::write(&path, settings.to_string()).expect("the folder of the cluster is writable");
        let address = free_address();
        let mut command = Command::new(Tools::installed().prometheus().join("prometheus"));
        command
            .arg(format!("--config.file={}", path.display()))
            .arg(format!("--storage.tsdb.path={}", cluster.path().join("prometheus").display()))
            .arg(format!("--web.listen-address={address}"));
        let process = Process::spawn(&mut command, Some(&cluster.path().join("prometheus.log")));
        if let Err(reason) = process.wait_for_line("ready to receive web requests", WAIT_MAX) {
            panic!("Prometheus: {reason}");
        }
        Self { client: Client::new(vec![format!("http://{address}")]), _process: process }
    }

    /// Sends a request to Prometheus' HTTP API, and returns the response's `data` field.
    fn call_api(&self, path: &str) -> Result<Value, String> {
        let (_, text) = self.client.http_get(path).map_err(|failure| failure.to_string())?;
        let mut response: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        if response["status"] == "success" { Ok(response["data"].take()) } else { Err(text) }
    }

    /// Returns all rules, or an error if Prometheus has not evaluated them yet.
    fn rules(&self) -> Result<Vec<AlertRule>, String> {
        let data = self.call_api("api/v1/rules")?;
        let rules = data["groups"][0]["rules"].as_array().ok_or("no rules")?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let read = |rule: &Value| match rule["health"].as_str() {
            Some("ok") => Ok(AlertRule {
                alert: text(&rule["name"]),
                query: text(&rule["query"]),
                is_active: rule["state"] != "inactive",
            }),
            _ => Err(format!("not evaluated: {rule}")),
        };
        rules.iter().map(read).collect()
    }

    /// Returns by how much the left side of a comparison exceeds the right side, for each member or
    /// for the cluster.
    ///
    /// # Errors
    ///
    /// Returns an error if either side has no value, or lacks a value for some member.
    fn compare(&self, comparison: &str, members: usize) -> Result<Vec<f64>, String> {
        let operators = [" > ", " < ", " >= ", " == "];
        let sides = operators.iter().filter_map(|operator| comparison.rsplit_once(operator));
        // Split at the last operator, which is the outermost one. Any others are inside its left
        // side.
        let (left, right) = sides.max_by_key(|(left, _)| left.len()).ok_or("no comparison")?;
        let query = format!("({left}) - ({right})");
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.call_api(&format!("api/v1/query?query={encoded}"))?;
        let mut found = Vec::new();
        let mut instances = BTreeSet::new();
        for series in data["result"].as_array().into_iter().flatten() {
            let value = series["value"][1].as_str().and_then(|text| text.parse::<f64>().ok());
            // A rate has no value for methods that were never called.
            if let Some(value) = value.filter(|value| value.is_finite()) {
                found.push(value);
                instances.insert(series["metric"]["instance"].as_str());
            }
        }
        if instances.len() == members || instances.contains(&None) {
            Ok(found)
        } else {
            Err(format!("{} members have values: {data}", instances.len()))
        }
    }
}
