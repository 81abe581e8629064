//! Smoke tests of the client API, against a single member.

use integration::{Etcdctl, WAIT_MAX};

use crate::single_member;

#[test]
fn keys_are_written_listed_and_deleted() {
    let (_cluster, etcdctl) = single_member();
    for key in ["app/b", "app/a", "other"] {
        assert_eq!(etcdctl.run(&["put", key, "1"]), "OK\n");
    }
    assert_eq!(etcdctl.run(&["get", "--prefix", "app/"]), "app/a\n1\napp/b\n1\n");
    assert_eq!(etcdctl.run(&["del", "--prefix", "app/"]), "2\n");
    assert_eq!(etcdctl.run(&["get", "--prefix", ""]), "other\n1\n");
}

#[test]
fn a_transaction_runs_the_branch_that_its_comparison_selects() {
    let (_cluster, etcdctl) = single_member();
    let create = "version(\"key\") = \"0\"\n\nput key new\n\nget key\n\n";
    assert_eq!(etcdctl.run_with_input(&["txn"], create), "SUCCESS\n\nOK\n");
    assert_eq!(etcdctl.run_with_input(&["txn"], create), "FAILURE\n\nkey\nnew\n");
}

#[test]
fn compaction_and_defragmentation_remove_only_history() {
    let (_cluster, etcdctl) = single_member();
    etcdctl.run(&["put", "key", "old"]);
    etcdctl.run(&["put", "key", "new"]);
    assert_eq!(etcdctl.run(&["get", "key", "--rev=2"]), "key\nold\n");
    etcdctl.run(&["compaction", "--physical", "3"]);
    etcdctl.run(&["defrag"]);
    etcdctl.wait_for_rejection(&["get", "key", "--rev=2"], "has been compacted");
    assert_eq!(etcdctl.run(&["get", "key"]), "key\nnew\n");
}

#[test]
fn a_watch_receives_past_and_live_events() {
    let (_cluster, etcdctl) = single_member();
    etcdctl.run(&["put", "key", "past"]);
    let watch = etcdctl.spawn(&["watch", "key", "--rev=1"]);
    assert_eq!(watch.next_lines(3), ["PUT", "key", "past"]);
    etcdctl.run(&["put", "other", "ignored"]);
    etcdctl.run(&["del", "key"]);
    assert_eq!(watch.next_lines(2), ["DELETE", "key"]);
}

#[test]
fn a_lease_is_renewed_and_revoked_with_its_keys() {
    let (_cluster, etcdctl) = single_member();
    let lease = grant(&etcdctl, "3600");
    etcdctl.run(&["put", "key", "leased", "--lease", &lease]);
    assert!(etcdctl.run(&["lease", "keep-alive", "--once", &lease]).contains("TTL(3600)"));
    assert_eq!(etcdctl.run(&["get", "key"]), "key\nleased\n");
    etcdctl.run(&["lease", "revoke", &lease]);
    assert_eq!(etcdctl.run(&["get", "key"]), "");
}

#[test]
fn an_expired_lease_deletes_its_keys() {
    let (_cluster, etcdctl) = single_member();
    // On a slow machine, the lease can expire before the put.
    integration::eventually(WAIT_MAX, "a put with a short lease", || {
        etcdctl.try_run(&["put", "key", "leased", "--lease", &grant(&etcdctl, "2")])
    });
    let watch = etcdctl.spawn(&["watch", "key", "--rev=1"]);
    assert_eq!(watch.next_lines(5), ["PUT", "key", "leased", "DELETE", "key"]);
}

#[test]
fn a_released_lock_passes_to_the_waiting_client() {
    let (_cluster, etcdctl) = single_member();
    let holder = etcdctl.spawn(&["lock", "mutex", "--ttl=3600"]);
    let first = holder.wait_for_line("mutex/", WAIT_MAX).expect("the lock is free");
    let waiter = etcdctl.spawn(&["lock", "mutex", "--ttl=3600"]);
    harness::until("a waiter", || etcdctl.json(&["get", "--prefix", "mutex/"])["count"] == 2);
    assert_eq!(waiter.lines(), [""; 0]);
    holder.terminate();
    assert_ne!(waiter.wait_for_line("mutex/", WAIT_MAX).expect("the lock is released"), first);
}

#[test]
fn health_and_metrics_are_served() {
    let (cluster, _) = single_member();
    for (path, text) in [("health", r#""health":"true""#), ("metrics", "etcd_server_has_leader 1")]
    {
        let response = cluster.members[0].client().http_get(path);
        assert!(matches!(&response, Ok((200, body)) if body.contains(text)), "{response:?}");
    }
}

/// Grants a lease, and returns its ID in hexadecimal.
fn grant(etcdctl: &Etcdctl, ttl: &str) -> String {
    format!("{:x}", etcdctl.json(&["lease", "grant", ttl])["ID"].as_i64().expect("an ID"))
}

#[test]
fn every_command_has_valid_examples() {
    for command in ["init", "join", "move", "verify", "gateway start", "grpc-proxy start"] {
        harness::docs::assert_valid_examples(env!("CARGO_BIN_EXE_etcdd").as_ref(), command);
    }
}
