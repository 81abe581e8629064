//! Tests that `etcdctl doctor` reports nothing for a cluster that is set up for production, until
//! its certificates or backups get old.

use integration::{Cluster, Etcdctl, Server, Tools, WAIT_MAX, eventually};
use serde_json::Value;

use super::{INTERVAL, Report};
use crate::secured::{Certificates, prepare_with_server};

/// Other tests share the disk and CPUs, so the timeouts allow for slow fsyncs and round trips.
const FLAGS: [&str; 3] =
    ["--auto-compaction-retention=1h", "--heartbeat-interval=500", "--election-timeout=2500"];

/// Other tests can also stall the disk, and fill most of it.
const SHARED_DISK: &str = "--threshold=sync-time=4s,disk-free=1MB";

/// Test certificates are valid for only one day.
const SHORT_LIFE: &str = "--threshold=certificate-life=1h";

#[test]
fn a_healthy_cluster_has_no_finding_until_its_backup_or_certificates_are_old() {
    let certificates = Certificates::new();
    let (cluster, etcdctl) = start(Server::under_test(), &certificates);
    let target = cluster.path().join("backups").display().to_string();
    let backup = format!("--backup={target}");
    Report::wait_for(&etcdctl, &[SHORT_LIFE, &backup], &["backup-missing"]);
    etcdctl.run(&["backup", "save", &target]);

    let report = check_healthy_and_unchanged(&etcdctl, &[SHORT_LIFE, &backup]);
    assert_eq!(unchecked_count(&report), 0, "{:#}", report.0);

    let flags = [&*backup, "--threshold=backup-age=1ms"];
    Report::wait_for(&etcdctl, &flags, &["backup-old", "!backup-missing", "certificate-expiry"]);
    let output = etcdctl.output(&["doctor", INTERVAL], "");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("certificate-expiry"), "{output:?}");
    check_healthy_and_unchanged(&etcdctl, &["--ignore=certificate-expiry"]);

    // A check that the user lacks permission for is listed as unchecked, and is not a finding.
    etcdctl.run(&["user", "revoke-role", "client", "root"]);
    eventually(WAIT_MAX, "omitted checks", || {
        let report = without_findings(&etcdctl, &[SHORT_LIFE, &backup])?;
        if unchecked_count(&report) > 0 { Ok(()) } else { Err(format!("{:#}", report.0)) }
    });
}

#[test]
fn a_healthy_etcd_cluster_has_no_finding() {
    let certificates = Certificates::new();
    let (_cluster, etcdctl) = start(&Server::at(Tools::installed().etcd("3.7")), &certificates);
    check_healthy_and_unchanged(&etcdctl, &[SHORT_LIFE]);
    Report::wait_for(&etcdctl, &[], &["certificate-expiry"]);
}

/// Starts three members with TLS and authentication. The returned `etcdctl` has one member as its
/// endpoint, and a user with the `root` role. It authenticates with a certificate, because a
/// password login would append a Raft entry.
fn start(server: &Server, certificates: &Certificates) -> (Cluster, Etcdctl) {
    let mut cluster = prepare_with_server(server, certificates, 3, &FLAGS);
    cluster.start_all();
    let mut etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    etcdctl.flags = certificates.client_flags("client");
    etcdctl.run(&["put", "app/key", "value"]);
    etcdctl.run(&["role", "add", "root"]);
    for user in ["root", "client"] {
        etcdctl.run(&["user", "add", user, "--no-password"]);
        etcdctl.run(&["user", "grant-role", user, "root"]);
    }
    etcdctl.run(&["auth", "enable"]);
    (cluster, etcdctl)
}

/// Waits for a run of `doctor` that has no findings, and changes neither the revision nor the Raft
/// log. This may take several runs, because a new cluster writes some entries by itself.
#[track_caller]
fn check_healthy_and_unchanged(etcdctl: &Etcdctl, flags: &[&str]) -> Report {
    eventually(WAIT_MAX, "a run without findings and changes", || {
        let before = revision_and_index(etcdctl);
        let report = without_findings(etcdctl, flags)?;
        let after = revision_and_index(etcdctl);
        if before == after { Ok(report) } else { Err(format!("{before:?} became {after:?}")) }
    })
}

fn without_findings(etcdctl: &Etcdctl, flags: &[&str]) -> Result<Report, String> {
    let report = Report::run(etcdctl, &[&[SHARED_DISK], flags].concat())?;
    if report.findings().is_empty() { Ok(report) } else { Err(format!("{:#}", report.0)) }
}

/// Returns the endpoint's revision and Raft index.
fn revision_and_index(etcdctl: &Etcdctl) -> [u64; 2] {
    let status = &etcdctl.json(&["endpoint", "status"])[0]["Status"];
    let number = |value: &Value| value.as_u64().unwrap_or_else(|| panic!("{status}"));
    [number(&status["header"]["revision"]), number(&status["raftIndex"])]
}

fn unchecked_count(report: &Report) -> usize {
    report.0["unchecked"].as_array().expect("the omitted checks are a list").len()
}
