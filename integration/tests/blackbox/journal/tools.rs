//! Tests the operator's tools on a journal cluster: snapshot restore and save, backups, `doctor`,
//! the web console and metrics.

use integration::postgres::{PASSWORD, Postgres};
use integration::{Cluster, Etcdctl, Server, Tools, WAIT_MAX, eventually, retry_if_flaky, succeed};
use serde_json::Value;

use super::{etcdctl_at, metric, put, restore_command};
use crate::gateway::{connect, exchange};

#[test]
fn an_etcd_snapshot_moves_into_a_journal_and_back() {
    let etcd = Server::at(Tools::installed().etcd_3_7());
    retry_if_flaky(|| {
        let source = Cluster::start_server(&etcd, 1, &[]);
        let ctl = source.etcdctl("3.7");
        let file = source.path().join("in.db");
        let lease = ctl.json(&["lease", "grant", "600"])["ID"].as_i64().expect("a lease has an id");
        let lease = format!("{lease:x}");
        run_all(&ctl, &format!("put a 1; put a 2; put b 1 --lease={lease}; del a; user add ann:a"));
        ctl.run(&["snapshot", "save", &file.to_string_lossy()]);

        let database = Postgres::start();
        succeed(&mut restore_command(&file, &database, "test"));
        let again = restore_command(&file, &database, "test").output().expect("etcdutl runs");
        let message = String::from_utf8_lossy(&again.stderr);
        assert!(!again.status.success() && message.contains("already has a cluster"), "{message}");
        assert!(!message.contains(PASSWORD), "{message}");
        let mut cluster = Cluster::start_journaled(&database.url(), 2, &[]);
        let follower = 1 - cluster.leader();
        let journaled = etcdctl_at(&cluster, follower);
        assert_eq!(state(&journaled), state(&ctl));
        assert_eq!(journaled.run(&["member", "list"]).lines().count(), 2);

        let file = cluster.path().join("out.db");
        run_all(&journaled, "put c 1; compaction --physical 3; put c 2");
        journaled.run(&["snapshot", "save", &file.to_string_lossy()]);
        let mut back = Cluster::prepare(&etcd, 1, &[]);
        let etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
        succeed(&mut back.members[0].restore_command(&etcdutl, &file, &back.initial_cluster()));
        back.start_all();
        let ctl = back.etcdctl("3.7");
        assert_eq!(state(&ctl), state(&journaled));
        assert_eq!(ctl.run(&["user", "list"]), "ann\n");
        assert!(ctl.run(&["lease", "timetolive", "--keys", &lease]).contains("[b]"));
    });
}

#[test]
fn a_backup_is_restored_as_another_cluster_in_the_same_database() {
    retry_if_flaky(|| {
        let database = Postgres::start();
        let mut cluster = Cluster::start_journaled(&database.url(), 1, &[]);
        let ctl = cluster.own_etcdctl();
        let file = cluster.path().join("restored.db");
        let target = cluster.path().join("backups").display().to_string();
        run_all(&ctl, "put a 1; put b 1");
        assert_eq!(ctl.json(&["backup", "save", &target])["kind"], "first");
        // After a restart, the member has a new ID, but the cluster ID stays the same.
        cluster.members[0].restart();
        run_all(&ctl, "put a 2; del b");
        assert_eq!(ctl.json(&["backup", "save", &target])["kind"], "changes");
        assert_eq!(ctl.json(&["backup", "verify", &target])["hash_compared"], true);

        ctl.run(&["backup", "restore", &target, &file.to_string_lossy()]);
        succeed(restore_command(&file, &database, "copy").arg("--bump-revision=0"));
        let copy = Cluster::start_journaled(&database.url(), 1, &["--journal-cluster=copy"]);
        assert_eq!(state(&copy.own_etcdctl()), state(&ctl));
    });
}

#[test]
fn doctor_the_console_and_the_metrics_show_a_healthy_journal() {
    let database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 2, &["--enable-console"]);
    eventually(WAIT_MAX, "a report without quorums", || {
        let output = cluster.own_etcdctl().output(&["doctor", "--interval=100ms"], "");
        let report = String::from_utf8_lossy(&output.stdout).into_owned();
        let is_right = report.contains("a journal orders the entries of 2 available members")
            && !["quorum", "voter"].iter().any(|word| report.contains(word));
        if is_right { Ok(()) } else { Err(report) }
    });
    eventually(WAIT_MAX, "the console's survey", || {
        let cluster_report = cluster_report(&cluster.members[0].client_url)?;
        assert!(!cluster_report.to_string().contains(PASSWORD), "{cluster_report}");
        let members = cluster_report["members"].as_array().map(Vec::len);
        if cluster_report["has_journal"] == true && members == Some(2) {
            Ok(())
        } else {
            Err(cluster_report.to_string())
        }
    });
    // A follower queries the journal only if it misses messages from the leader.
    eventually(WAIT_MAX, "writes without calls of the follower", || {
        let leader = cluster.leader();
        let follower = &cluster.members[1 - leader];
        let leader = &cluster.members[leader];
        let counts = || {
            let appends =
                metric(leader, "etcdd_journal_calls_total{call=\"append\",outcome=\"done\"}");
            (appends, metric(follower, "etcdd_journal_calls_total"))
        };
        let before = counts();
        (0..10).for_each(|_| put(follower, "key"));
        let after = counts();
        let values = ["healthy", "bytes", "append_duration_seconds_count"]
            .map(|name| metric(leader, &format!("etcdd_journal_{name}")));
        let is_right = after.0 >= before.0 + 10.0
            && after.1 <= before.1
            && values.iter().all(|value| *value > 0.0);
        if is_right { Ok(()) } else { Err(format!("{before:?}, {after:?}, {values:?}")) }
    });
}

/// Runs commands that are separated by semicolons.
#[track_caller]
fn run_all(ctl: &Etcdctl, commands: &str) {
    for command in commands.split(';') {
        ctl.run(&Vec::from_iter(command.split_whitespace()));
    }
}

/// Returns the first endpoint's revision, compacted revision and KV hash.
fn state(ctl: &Etcdctl) -> [Value; 3] {
    let response = &ctl.json(&["endpoint", "hashkv"])[0]["HashKV"];
    assert!(response["hash"].is_u64(), "{response}");
    [&response["header"]["revision"], &response["compact_revision"], &response["hash"]]
        .map(Value::clone)
}

/// Fetches the data that the web console displays on its cluster page.
fn cluster_report(url: &str) -> Result<Value, String> {
    let host = url.trim_start_matches("http://");
    // With HTTP/1.0, the response body is not chunked.
    let request = format!(
        "POST /console/api/survey HTTP/1.0\r\nHost: {host}\r\nOrigin: {url}\r\nX-Console: 1\r\n\
         Content-Length: 2\r\n\r\n{{}}"
    );
    let response = exchange(connect(url), &request);
    let (_, body) = response.split_once("\r\n\r\n").expect("a body follows the head");
    serde_json::from_str(body).map_err(|error| format!("{error}: {response}"))
}
