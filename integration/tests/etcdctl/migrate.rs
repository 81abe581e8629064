//! Tests of the `migrate` commands against a single member.
//!
//! In their output, a cluster is "open" while etcd members may join it, and "closed" when it is
//! etcdd-only.

use std::process::Command;

use harness::{WAIT_MAX, eventually, installed};
use serde_json::Value;

use crate::process::{Member, Outcome};

#[track_caller]
fn assert_fails(outcome: &Outcome, code: i32, text: &str) {
    let printed = format!("{}{}", String::from_utf8_lossy(&outcome.out), outcome.err);
    assert!(outcome.code == Some(code) && printed.contains(text), "{text}: {printed}");
}

#[test]
fn an_etcd_cluster_passes_the_check_but_cannot_finish_a_migration() {
    let member = Member::start();
    member.stdout_of(&["put", "k", "v"]);
    let directory = tempfile::tempdir().expect("there is room for a folder");
    let checked =
        member.stdout_of(&["migrate", "check", "--data-dir", &directory.path().to_string_lossy()]);
    assert!(checked.contains("ok: each member needs "), "{checked}");
    assert!(checked.contains("ok: no etcd serves the v2 API"), "{checked}");
    assert!(checked.ends_with("\nready to migrate\n"), "{checked}");
    // etcd 3.5.1 refuses to hash the compacted revision if it is requested explicitly.
    member.stdout_of(&["compaction", "--physical", "2"]);
    let status = member.stdout_of(&["migrate", "status"]);
    assert!(status.contains(" etcd 3.5.1 "), "{status}");
    assert!(status.contains("cluster: only etcd\nhashes: equal at revision 2\nnext: "), "{status}");
    let status = member.stdout_of(&["migrate", "status", "-w", "json"]);
    let status: Value = serde_json::from_str(&status).expect("it is JSON");
    assert!(status["open"].is_null() && status["members"][0]["hash"].is_u64(), "{status}");
    assert_fails(
        &member.run_etcdctl(&["migrate", "finish"]),
        1,
        "cannot finish: each voter runs etcd",
    );
    assert_fails(
        &member.run_etcdctl(&["migrate", "reopen"]),
        1,
        "cannot reopen: each voter runs etcd",
    );
    assert_fails(&member.run_etcdctl(&["migrate", "finish", "x"]), 128, "accept no arguments");
    assert_fails(&member.run_etcdctl(&["migrate", "status", "-w", "fields"]), 4, "print only");
    assert_fails(&member.run_etcdctl(&["migrate", "check", "--data-dir="]), 128, "--data-dir");
}

#[test]
fn an_outdated_release_with_authentication_is_a_problem_and_v2_keys_are_not() {
    let member = Member::start_with("http", &["--enable-v2".to_owned()]);
    let mut set = Command::new(installed("etcd-3.5.1/bin/etcdctl"));
    set.env_clear().env("ETCDCTL_API", "2").arg(format!("--endpoints=http://{}", member.endpoint));
    set.args(["--timeout=1m", "--total-timeout=1m", "set", "k", "v"]);
    assert!(harness::output(&mut set, "", WAIT_MAX).status.success());
    member.stdout_of(&["user", "add", "root:secret"]);
    member.stdout_of(&["auth", "enable"]);
    let outcome = member.run_etcdctl(&["migrate", "check", "--user=root:secret"]);
    for text in ["has v2 keys", "upgrade to 3.5.30", "\nnot ready: 1 problem"] {
        assert_fails(&outcome, 1, text);
    }
}

#[test]
fn an_etcdd_cluster_can_reopen_and_finish_a_migration() {
    let member = Member::start_etcdd();
    let assert_status_contains = |text: &str| {
        let status = member.stdout_of(&["migrate", "status"]);
        assert!(status.contains(" etcdd ") && status.contains(text), "{status}");
    };
    assert_status_contains("cluster: closed\n");
    assert_fails(
        &member.run_etcdctl(&["migrate", "reopen", "--etcd-version=x"]),
        1,
        "look like 3.6",
    );
    assert_fails(
        &member.run_etcdctl(&["migrate", "reopen", "--etcd-version=3.3"]),
        1,
        "cannot reopen: ",
    );
    let opened = eventually(WAIT_MAX, "the level that can be reopened", || {
        let outcome = member.run_etcdctl(&["migrate", "reopen", "--etcd-version=3.5"]);
        if outcome.code == Some(0) { Ok(outcome.out) } else { Err(outcome.err) }
    });
    assert_eq!(opened, b"the cluster is open for etcd 3.5\n");
    assert_status_contains("cluster: open for etcd 3.5\n");
    assert_status_contains(" migrate finish`; to go back to etcd instead");
    assert_eq!(member.stdout_of(&["migrate", "finish"]), "the cluster is closed\n");
    assert_status_contains("cluster: closed\n");
}

#[test]
fn a_snapshot_with_a_prefix_quota_passes_the_check() {
    let member = Member::start_etcdd();
    eventually(WAIT_MAX, "the level that has quotas", || {
        let outcome = member.run_etcdctl(&["quota", "set", "/a/", "--keys=5"]);
        if outcome.code == Some(0) { Ok(()) } else { Err(outcome.err) }
    });
    let checked = member.stdout_of(&["migrate", "check"]);
    assert!(checked.ends_with("ready to migrate\n"), "{checked}");
}
