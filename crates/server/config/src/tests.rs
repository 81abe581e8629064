//! Tests for building and validating a [`Config`], and helpers that the other tests share.

use std::path::Path;
use std::time::Duration;

use listen::Keepalive;

use crate::{AutoCompaction, Config, Invocation, LeaseCheckpoints, RawSettings, parse};

pub(crate) fn settings(arguments: &[&str]) -> RawSettings {
    match parse(arguments.iter().map(|text| (*text).to_owned()), []) {
        Ok(Invocation::Run(settings)) => settings,
        other => panic!("{arguments:?}: {other:?}"),
    }
}

pub(crate) fn config(arguments: &[&str]) -> Config {
    let config = Config::from_flags(arguments.iter().copied());
    config.unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
}

/// Asserts that each argument list is rejected with the expected message.
pub(crate) fn assert_rejected(cases: &[(&[&str], &str)]) {
    for (arguments, message) in cases {
        let error = Config::from_flags(arguments.iter().copied()).expect_err(message);
        assert_eq!(error.to_string(), *message, "{arguments:?}");
    }
}

#[test]
fn the_default_is_a_single_member_on_the_standard_ports() {
    let config = config(&[]);
    assert_eq!(config.storage.data_dir, Path::new("default.etcd"));
    assert_eq!(config.clients.listen_urls.to_string(), "http://localhost:2379");
    assert_eq!(config.cluster.initial_members["default"].to_string(), "http://localhost:2380");
    assert_eq!(config.keyspace.quota_bytes, Some(2 << 30));
    assert_eq!(config.request_timeout(), Duration::from_secs(7));
    assert_eq!(config.keyspace.watch_progress_interval, Duration::from_secs(600));
}

#[test]
fn a_name_without_initial_cluster_creates_a_single_member_cluster() {
    let config = config(&["--name=a", "--initial-advertise-peer-urls=http://10.0.0.1:2380"]);
    assert_eq!(config.cluster.initial_members["a"].to_string(), "http://10.0.0.1:2380");
    assert_eq!(config.storage.data_dir, Path::new("a.etcd"));
}

#[test]
fn invalid_discovery_and_check_flags_are_rejected() {
    assert_rejected(&[
        (&["--compact-hash-check-time=0"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (&["--corrupt-check-time=-1m"], "--corrupt-check-time must be >0 (set to -1m0s)"),
        (&["--discovery-token=a"], "both --discovery-token and --discovery-endpoints must be set"),
        (&["--discovery-srv-name=a"], "--discovery-srv-name needs --discovery-srv"),
        (
            &["--discovery-token=a", "--discovery-endpoints=a:1,"],
            "--discovery-endpoints must not contain empty endpoints",
        ),
        (
            &["--discovery-fallback=proxy"],
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ),
    ]);
}

#[test]
fn srv_discovery_verifies_the_domain_unless_a_peer_ca_is_set() {
    let name = |flags: &[&str]| config(flags).peers.tls.server_name;
    assert_eq!(name(&["--discovery-srv=a.test"]).as_deref(), Some("a.test"));
    assert_eq!(name(&["--discovery-srv=a.test", "--peer-trusted-ca-file=ca.pem"]), None);
    assert_eq!(name(&[]), None);
}

#[test]
fn invalid_settings_get_etcds_errors() {
    assert_rejected(&[
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--election-timeout=0"], "--election-timeout must be >0 (set to 0ms)"),
        (
            &["--election-timeout=300"],
            "--election-timeout[300ms] should be at least as 5 times as \
             --heartbeat-interval[100ms]",
        ),
        (
            &["--election-timeout=60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (
            &["--listen-client-urls=http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--listen-peer-urls=http://example.com:2380"],
            "expected IP in URL for binding (http://example.com:2380)",
        ),
        (
            &["--initial-advertise-peer-urls=http://:2380"],
            "--initial-advertise-peer-urls \"http://:2380\" must be \"host:port\" \
             (unexpected empty host (http://:2380))",
        ),
        (
            &["--initial-cluster=a=b"],
            "error setting up initial cluster: \
             URL scheme must be http, https, unix, or unixs: b",
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:2380"],
            "cannot listen on TLS for 127.0.0.1:2380: KeyFile and CertFile are not presented",
        ),
        (&["--max-learners=-1"], "membership: too many learner members in cluster"),
        (
            &["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=http://a:1"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url \
             https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            &["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
             LeaseCheckpoint",
        ),
        (
            &["--advertise-client-urls=http://:1"],
            "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \
             \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" \
             (unexpected empty host (http://:1))",
        ),
        (
            &["--listen-client-urls=unixs://x", "--advertise-client-urls=http://a:1"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url \
             unixs://x with HTTPS scheme",
        ),
        (
            &["--listen-client-urls=quic://127.0.0.1:1", "--advertise-client-urls=http://a:1"],
            "URL quic://127.0.0.1:1: its scheme is not supported by this version of etcdd",
        ),
    ]);
}

#[test]
fn edge_case_values_are_interpreted_as_in_etcd() {
    let config = config(&[
        "--quota-backend-bytes=-1",
        "--max-txn-ops=0",
        "--max-learners=0",
        "--max-request-bytes=18446744073709551615",
        "--grpc-keepalive-interval=0s",
        "--initial-cluster-token=",
        "--watch-progress-notify-interval=200ms",
        "--listen-client-urls=unix:///run/etcd.sock",
        "--advertise-client-urls=unix:/run/etcd.sock",
    ]);
    assert_eq!(config.keyspace.quota_bytes, None);
    assert_eq!((config.keyspace.txn_ops_max, config.cluster.learners_max), (0, 0));
    assert_eq!(config.keyspace.watch_progress_interval, Duration::from_millis(200));
}

#[test]
fn the_autopilot_enables_each_corruption_check_that_no_flag_disables() {
    let checks = |flags: &[&str]| {
        let config = config(&[&["--autopilot", "--autopilot-peers=http://a:2380"], flags].concat());
        let is_hourly = config.recovery.corrupt_check_interval == Some(Duration::from_secs(3_600));
        [config.recovery.initial_corrupt_check, config.recovery.compact_hash_check, is_hourly]
    };
    assert_eq!(checks(&[]), [true; 3]);
    assert_eq!(checks(&["--feature-gates=LeaseCheckpoint=true"]), [true; 3]);
    assert_eq!(checks(&["--feature-gates=InitialCorruptCheck=false"]), [false, true, true]);
    assert_eq!(checks(&["--corrupt-check-time=0"]), [true, true, false]);
}

#[test]
fn the_watch_progress_interval_has_etcds_minimum() {
    let config = config(&["--watch-progress-notify-interval=1ms"]);
    assert_eq!(config.keyspace.watch_progress_interval, Duration::from_millis(100));
}

#[test]
fn keepalive_settings_follow_grpc_go() {
    let keepalive = |interval: &str, timeout: &str| {
        let config = config(&[
            &format!("--grpc-keepalive-interval={interval}"),
            &format!("--grpc-keepalive-timeout={timeout}"),
        ]);
        let Keepalive { interval, timeout } = config.clients.keepalive;
        (interval.as_secs(), timeout.as_millis())
    };
    assert_eq!(keepalive("10s", "3s"), (10, 3_000));
    assert_eq!(keepalive("10ms", "10ms"), (1, 10));
    for (interval, timeout) in [("0s", "3s"), ("10s", "0"), ("-1s", "-1s")] {
        assert_eq!(keepalive(interval, timeout), (7_200, 20_000));
    }
}

#[test]
fn compaction_retention_accepts_hours_durations_and_revisions() {
    use AutoCompaction::{Periodic, Revision};
    let hour = Duration::from_secs(3_600);
    let none = Duration::ZERO;
    for (mode, retention, compaction, logged) in [
        ("periodic", "", Periodic(none), "0s"),
        ("periodic", "0", Periodic(none), "0s"),
        ("periodic", "24", Periodic(24 * hour), "24h0m0s"),
        ("periodic", "+1", Periodic(hour), "1h0m0s"),
        ("periodic", "1m30s", Periodic(Duration::from_secs(90)), "1m30s"),
        ("revision", "0", Revision(0), "0s"),
        ("revision", "1000", Revision(1_000), "1µs"),
        ("revision", "2us", Revision(2_000), "2µs"),
    ] {
        let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let variables = [
            variable("ETCD_AUTO_COMPACTION_MODE", mode),
            variable("ETCD_AUTO_COMPACTION_RETENTION", retention),
        ];
        let Ok(Invocation::Run(settings)) = parse([], variables) else { panic!("{retention}") };
        let config = Config::from_settings(&settings).expect("the variables are valid");
        assert_eq!(config.keyspace.auto_compaction, compaction);
        let fields = config.startup_log_fields(false, "0.1.3");
        let field = |name| {
            &fields.iter().find(|(field_name, _)| *field_name == name).expect("it is shown").1
        };
        assert_eq!(field("auto-compaction-mode"), mode);
        assert_eq!(field("auto-compaction-retention"), logged);
    }
}

#[test]
fn invalid_compaction_settings_are_rejected() {
    assert_rejected(&[
        (&["--auto-compaction-mode="], "undefined auto-compaction-mode"),
        (&["--auto-compaction-mode=Periodic"], "unknown auto-compaction-mode \"Periodic\""),
        (
            &["--auto-compaction-retention=1 h"],
            "error parsing CompactionRetention: time: unknown unit \" h\" in duration \"1 h\"",
        ),
        (
            &["--auto-compaction-retention=-1"],
            "error parsing CompactionRetention: time: missing unit in duration \"-1\"",
        ),
        (
            &["--auto-compaction-retention=-1h"],
            "error parsing CompactionRetention: -1h is negative",
        ),
    ]);
}

#[test]
fn feature_gates_select_the_lease_checkpoint_mode() {
    let checkpoints =
        |gates: &str| config(&[&format!("--feature-gates={gates}")]).keyspace.lease_checkpoints;
    assert_eq!(checkpoints(""), LeaseCheckpoints::Never);
    assert_eq!(checkpoints("LeaseCheckpoint=true"), LeaseCheckpoints::Noted);
    let both = "LeaseCheckpoint=true,LeaseCheckpointPersist=true";
    assert_eq!(checkpoints(both), LeaseCheckpoints::Stored);
}

#[test]
fn the_local_address_is_the_first_routable_advertised_ip() {
    let local = |gate: &str, urls: &str| {
        let gate = format!("--feature-gates=SetMemberLocalAddr={gate}");
        let urls = format!("--initial-advertise-peer-urls={urls}");
        config(&[&gate, &urls]).local_address().map(|address| address.to_string())
    };
    // The cases from etcd's own test, plus IPv6.
    let several = "https://127.0.0.1:2380,https://192.168.100.110:2380";
    for (urls, address) in [
        ("https://192.168.100.110:2380", Some("192.168.100.110")),
        ("https://123.123.123.123:2380", Some("123.123.123.123")),
        (several, Some("192.168.100.110")),
        ("https://[fd00::1]:2380", Some("fd00::1")),
        ("https://127.0.0.1:2380", None),
        ("https://[::1]:2380,https://[::ffff:127.0.0.1]:2380", None),
        ("https://0.0.0.0:2380,https://[::]:2380", None),
        ("https://example.com:2380", None),
    ] {
        assert_eq!(local("true", urls).as_deref(), address, "{urls}");
        assert_eq!(local("false", urls), None, "{urls}");
    }
}

#[test]
fn http_flags_are_parsed_and_validated() {
    let defaults = config(&[]).clients.http;
    assert_eq!([defaults.cors, defaults.host_whitelist], [[].into(), ["*".to_owned()].into()]);
    assert_eq!(config(&["--cors=*"]).clients.http.cors, ["*".to_owned()].into());
    let custom = config(&["--cors=http://b:80,http://a:80", "--host-whitelist=b,a,b"]).clients.http;
    assert_eq!(custom.cors, ["http://a:80", "http://b:80"].map(String::from).into());
    assert_eq!(custom.host_whitelist, ["a", "b"].map(String::from).into());
    assert_rejected(&[(
        &["--listen-client-http-urls=http://localhost:2379"],
        "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
         http://localhost:2379",
    )]);
}

#[test]
fn the_startup_log_line_has_etcds_fields() {
    // The fields of etcd 3.7's `starting an etcd server` log line, in order.
    let names = "etcd-version git-sha go-version go-os go-arch max-cpu-set max-cpu-available \
        member-initialized name data-dir wal-dir wal-dir-dedicated member-dir force-new-cluster \
        heartbeat-interval election-timeout initial-election-tick-advance snapshot-count \
        max-wals max-snapshots snapshot-catchup-entries initial-advertise-peer-urls \
        listen-peer-urls advertise-client-urls listen-client-urls listen-metrics-urls \
        local-address cors host-whitelist initial-cluster initial-cluster-state \
        initial-cluster-token quota-backend-bytes max-request-bytes max-concurrent-streams \
        pre-vote feature-gates initial-corrupt-check corrupt-check-time-interval \
        compact-check-time-interval auto-compaction-mode auto-compaction-retention \
        auto-compaction-interval discovery-token discovery-endpoints discovery-dial-timeout \
        discovery-request-timeout discovery-keepalive-time discovery-keepalive-timeout \
        discovery-insecure-transport discovery-insecure-skip-tls-verify discovery-cert \
        discovery-key discovery-cacert discovery-user downgrade-check-interval max-learners \
        v2-deprecation";
    let config = config(&[
        "--name=a",
        "--initial-advertise-peer-urls=HTTP://10.0.0.1:2380",
        "--snapshot-catchup-entries=1000",
        "--max-wals=7",
        "--quota-backend-bytes=-1",
        "--feature-gates=SetMemberLocalAddr=true,FastLeaseKeepAlive=false",
    ]);
    let fields = config.startup_log_fields(false, "0.1.3");
    assert_eq!(fields.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" "), names);
    let logged = |fields: &[(&str, serde_json::Value)], name: &str| {
        let field = fields.iter().find(|(field_name, _)| *field_name == name);
        field.map(|(_, value)| value.to_string())
    };
    for (name, value) in [
        ("git-sha", "\"etcdd-0.1.3\""),
        ("name", "\"a\""),
        ("data-dir", "\"a.etcd\""),
        ("member-dir", "\"a.etcd/member\""),
        ("heartbeat-interval", "\"100ms\""),
        ("election-timeout", "\"1s\""),
        ("snapshot-catchup-entries", "1000"),
        ("max-wals", "7"),
        ("local-address", "\"10.0.0.1\""),
        ("initial-cluster", "\"a=http://10.0.0.1:2380\""),
        ("initial-cluster-token", "\"etcd-cluster\""),
        ("quota-backend-bytes", "-1"),
        ("feature-gates", "\"FastLeaseKeepAlive=false,SetMemberLocalAddr=true\""),
    ] {
        assert_eq!(logged(&fields, name).as_deref(), Some(value), "{name}");
    }
    assert_eq!(
        logged(&config.startup_log_fields(true, "0.1.3"), "initial-cluster").as_deref(),
        Some("\"\"")
    );
}

#[test]
fn force_new_cluster_on_applies_only_to_the_named_member() {
    let is_forced =
        |name| Config::from_flags([name, "--force-new-cluster-on=b"]).unwrap().recovery.force_new;
    assert_eq!(["--name=a", "--name=b"].map(is_forced), [false, true]);
}
