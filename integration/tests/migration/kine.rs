//! Tests the migration from kine that `docs/guide/postgres.md` describes.

use std::process::Command;

use harness::installed;
use integration::postgres::Postgres;
use integration::{Cluster, Etcdctl, Process, Server, WAIT_MAX, free_address, succeed};

#[test]
fn keys_and_leases_migrate_from_kine_and_the_revision_does_not_decrease() {
    let database = Postgres::start();
    let address = free_address();
    let mut command = Command::new(installed("kine-0.17.8/kine"));
    command.arg(format!("--endpoint={}?sslmode=disable", database.url()));
    command.args(["--metrics-bind-address=0", "--listen-address", &address]);
    let server = Process::spawn(&mut command, None);
    server.wait_for_line("Kine available at", WAIT_MAX).expect("kine starts");
    let interim = Cluster::start(1);
    let kine: Etcdctl = interim.own_etcdctl().to(&[format!("http://{address}")]);
    // kine accepts only the kinds of transaction that Kubernetes sends. The lease has a TTL of
    // 0x258 seconds.
    for put in ["/registry/a 1", "/registry/b 2 --lease=258", "other 3"] {
        let key = put.split(' ').next().unwrap_or_default();
        kine.run_with_input(&["txn"], &format!("mod(\"{key}\") = \"0\"\n\nput {put}\n\n\n"));
    }
    let path = |name: &str| interim.path().join(name).display().to_string();
    let revision = kine.json(&["get", "other"])["header"]["revision"].as_i64().expect("a number");

    kine.run(&["export", "-o", &path("keys")]);
    assert_eq!(kine.run(&["export", &format!("--rev={revision}")]), kine.run(&["export"]));
    interim.own_etcdctl().run(&["import", &path("keys"), "--allow-lower-revision"]);
    interim.own_etcdctl().run(&["snapshot", "save", &path("snapshot")]);
    let mut restore = Command::new(Server::under_test().sibling("etcdutl"));
    restore.args(["snapshot", "restore", &path("snapshot"), "--mark-compacted"]);
    restore.args(["--journal", &database.url(), "--journal-cluster=moved"]);
    succeed(restore.arg(format!("--bump-revision={revision}")));

    let cluster = Cluster::start_journaled(&database.url(), 1, &["--journal-cluster=moved"]);
    let etcdctl = cluster.own_etcdctl();
    let exported = etcdctl.run(&["export"]);
    for line in [r#""/registry/a""#, r#""ttl":600"#, r#""other""#] {
        assert!(exported.contains(line), "{exported}");
    }
    assert!(etcdctl.json(&["get", "other"])["header"]["revision"].as_i64() > Some(revision));
}
