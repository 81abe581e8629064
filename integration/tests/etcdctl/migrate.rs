//! The commands of `migrate` against one member.

use std::process::Command;

use harness::{PATIENCE, eventually, installed};
use serde_json::Value;

use crate::program::{Member, Outcome};

#[track_caller]
fn assert_fails(outcome: &Outcome, code: i32, words: &str) {
    let printed = format!("{}{}", String::from_utf8_lossy(&outcome.out), outcome.err);
    assert!(outcome.code == Some(code) && printed.contains(words), "{words}: {printed}");
}

#[test]
fn a_cluster_of_etcd_is_examined_and_cannot_be_closed() {
    let member = Member::start();
    member.out(&["put", "k", "v"]);
    let folder = tempfile::tempdir().expect("there is room for a folder");
    let checked = member.out(&["migrate", "check", "--data-dir", &folder.path().to_string_lossy()]);
    assert!(checked.contains("ok: each member needs "), "{checked}");
    assert!(checked.contains("ok: no etcd serves the v2 API"), "{checked}");
    assert!(checked.ends_with("\nready to migrate\n"), "{checked}");
    // etcd 3.5.1 refuses to hash the compacted revision by its number.
    member.out(&["compaction", "--physical", "2"]);
    let status = member.out(&["migrate", "status"]);
    assert!(status.contains(" etcd 3.5.1 "), "{status}");
    assert!(status.contains("cluster: only etcd\nhashes: equal at revision 2\nnext: "), "{status}");
    let status = member.out(&["migrate", "status", "-w", "json"]);
    let status: Value = serde_json::from_str(&status).expect("it is JSON");
    assert!(status["open"].is_null() && status["members"][0]["hash"].is_u64(), "{status}");
    assert_fails(&member.ours(&["migrate", "finish"]), 1, "cannot finish: each voter runs etcd");
    assert_fails(&member.ours(&["migrate", "reopen"]), 1, "cannot reopen: each voter runs etcd");
    assert_fails(&member.ours(&["migrate", "finish", "x"]), 128, "accept no arguments");
    assert_fails(&member.ours(&["migrate", "status", "-w", "fields"]), 4, "print only");
    assert_fails(&member.ours(&["migrate", "check", "--data-dir="]), 128, "--data-dir");
}

#[test]
fn an_outdated_release_with_authentication_is_a_problem_and_v2_keys_are_not() {
    let member = Member::start_with("http", &["--enable-v2".to_owned()]);
    let mut set = Command::new(installed("etcd-3.5.1/bin/etcdctl"));
    set.env_clear().env("ETCDCTL_API", "2").arg(format!("--endpoints=http://{}", member.endpoint));
    set.args(["--timeout=1m", "--total-timeout=1m", "set", "k", "v"]);
    assert!(harness::output(&mut set, "", PATIENCE).status.success());
    member.out(&["user", "add", "root:secret"]);
    member.out(&["auth", "enable"]);
    let outcome = member.ours(&["migrate", "check", "--user=root:secret"]);
    for words in ["has v2 keys", "upgrade to 3.5.30", "\nnot ready: 1 problem"] {
        assert_fails(&outcome, 1, words);
    }
}

#[test]
fn a_cluster_of_etcdd_is_reopened_and_closed() {
    let member = Member::start_etcdd();
    let shows = |words: &str| {
        let status = member.out(&["migrate", "status"]);
        assert!(status.contains(" etcdd ") && status.contains(words), "{status}");
    };
    shows("cluster: closed\n");
    assert_fails(&member.ours(&["migrate", "reopen", "--etcd-version=x"]), 1, "look like 3.6");
    assert_fails(&member.ours(&["migrate", "reopen", "--etcd-version=3.3"]), 1, "cannot reopen: ");
    let opened = eventually(PATIENCE, "the level that can be reopened", || {
        let outcome = member.ours(&["migrate", "reopen", "--etcd-version=3.5"]);
        if outcome.code == Some(0) { Ok(outcome.out) } else { Err(outcome.err) }
    });
    assert_eq!(opened, b"the cluster is open for etcd 3.5\n");
    shows("cluster: open for etcd 3.5\n");
    shows(" migrate finish`; until then");
    assert_eq!(member.out(&["migrate", "finish"]), "the cluster is closed\n");
    shows("cluster: closed\n");
}
