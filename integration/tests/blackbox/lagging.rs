//! Tests that stopped, paused and new members catch up: from the leader's Raft log if it still has
//! the entries, and otherwise from a snapshot.

use integration::{Cluster, Consistency, JoinMode, Load, Server, retry_if_flaky};

/// The log message of a member that has applied a snapshot from the leader.
const SNAPSHOT_APPLIED: &str = "\"applied snapshot\"";

#[test]
fn members_catch_up_from_the_log() {
    let mut cluster = Cluster::start(3);
    let stopped = (cluster.leader() + 1) % 3;
    let load = Load::start("load", cluster.endpoints(), 4);
    cluster.members[stopped].kill();
    load.wait_for_more(500);
    cluster.members[stopped].start();
    load.wait_for_more(50);

    let paused = (cluster.leader() + 1) % 3;
    cluster.members[paused].pause();
    load.wait_for_more(500);
    cluster.members[paused].resume();
    load.wait_for_more(50);

    let ledger = load.finish();
    cluster.check_only_writes(&ledger);
    for member in &mut cluster.members {
        let has_received =
            member.process().lines().iter().any(|line| line.contains(SNAPSHOT_APPLIED));
        assert!(!has_received, "{} needed a snapshot", member.name);
    }
    println!("by log: killed and started, paused and resumed; {} writes", ledger.len());
}

#[test]
fn members_catch_up_by_snapshot() {
    retry_if_flaky(catch_up_by_snapshot);
}

fn catch_up_by_snapshot() {
    // The member must miss more entries than the log keeps behind a snapshot. etcd before 3.6 has
    // no flag for that number.
    let (flags, missed_writes): (&[&str], u64) = if Server::under_test().version < (3, 6, 0) {
        (&["--snapshot-count=100"], 5_500)
    } else {
        (&["--snapshot-count=100", "--snapshot-catchup-entries=50"], 1_000)
    };
    let mut cluster = Cluster::start_with(3, flags);
    let stopped = (cluster.leader() + 1) % 3;
    let load = Load::start("load", cluster.endpoints(), 32);
    load.wait_for_more(100);

    // Besides puts, the member misses a delete, a lease grant and a compaction.
    cluster.members[stopped].kill();
    let etcdctl = cluster.etcdctl("3.5.1").to(&cluster.running_endpoints());
    let lease =
        etcdctl.json(&["lease", "grant", "1000"])["ID"].as_i64().expect("a lease has an id");
    etcdctl.run(&["put", "other/leased", "here", &format!("--lease={lease:x}")]);
    etcdctl.run(&["put", "other/deleted", "gone"]);
    etcdctl.run(&["del", "other/deleted"]);
    load.wait_for_more(missed_writes);
    let revision = etcdctl.json(&["get", "other/leased"])["header"]["revision"].to_string();
    etcdctl.run(&["compaction", &revision]);
    load.wait_for_more(100);
    cluster.members[stopped].start();
    cluster.members[stopped].wait_for_log(&[SNAPSHOT_APPLIED]);
    load.wait_for_more(50);

    // A paused member may need no snapshot, because many of the messages that it missed are still
    // in its socket buffers. The end of this test checks that it has caught up.
    let paused = (cluster.leader() + 1) % 3;
    cluster.members[paused].pause();
    load.wait_for_more(missed_writes);
    cluster.members[paused].resume();

    // A new member always needs a snapshot here, because the log has been trimmed.
    let learner = cluster.add_and_start(JoinMode::AsLearner);
    cluster.members[learner].wait_for_log(&[SNAPSHOT_APPLIED]);
    cluster.promote(learner);
    load.wait_for_more(50);

    let ledger = load.finish();
    cluster.check_same_data();
    for member in &cluster.members {
        let mut client = member.client();
        ledger.check("load/", &mut client, Consistency::Serializable);
        let leased = client.get("other/leased", Consistency::Serializable);
        assert!(matches!(leased, Ok(Some(_))), "{}: {leased:?}", member.name);
        let own = cluster.etcdctl("3.5.1").to(std::slice::from_ref(&member.client_url));
        let response = own.run(&["lease", "timetolive", &format!("{lease:x}"), "--keys"]);
        assert!(
            response.ends_with("attached keys([other/leased])\n"),
            "{}: {response}",
            member.name
        );
    }
    // A member that has applied a snapshot can be restarted.
    cluster.members[stopped].restart();
    cluster.check_same_data();
    println!("by snapshot: killed and started, paused and resumed, new; {} writes", ledger.len());
}
