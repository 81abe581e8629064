//! Tests that a three-member cluster keeps every acknowledged write while members are killed.

use integration::{Cluster, Consistency, Load};

use crate::retry;

/// The number of writes before and after each fault.
const WRITES: u64 = 50;

#[test]
fn a_write_is_readable_at_every_member() {
    let cluster = Cluster::start(3);
    let etcdctl_for =
        |member: usize| cluster.own_etcdctl().to(&cluster.endpoints()[member..=member]);
    for (member, key) in ["a", "b", "c"].into_iter().enumerate() {
        retry(&etcdctl_for(member), &["put", key, "1"]);
        assert_eq!(retry(&etcdctl_for((member + 1) % 3), &["get", key]), format!("{key}\n1\n"));
    }
}

#[test]
fn writes_continue_after_kill_9_of_the_leader() {
    under_load(&[], |cluster, load| {
        cluster.kill_leader();
        load.wait_for_more(WRITES);
    });
}

#[test]
fn kill_9_of_all_members_loses_no_write() {
    under_load(&[], |cluster, _| cluster.members.iter_mut().for_each(|member| member.kill()));
}

#[test]
fn a_lagging_member_catches_up_from_a_snapshot() {
    under_load(&["--snapshot-count=10", "--snapshot-catchup-entries=5"], |cluster, load| {
        // Retry, because the other members trim their Raft logs in the background, and a snapshot
        // is sent only after that.
        harness::until("a snapshot", || {
            cluster.members[2].kill();
            load.wait_for_more(10 * WRITES);
            cluster.members[2].start();
            cluster.members[2].snapshots_applied() > 0
        });
    });
}

#[test]
fn a_minority_serves_only_serializable_reads() {
    let mut cluster = Cluster::start(3);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    retry(&etcdctl, &["put", "key", "old"]);
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    etcdctl.try_run(&["put", "key", "new", "--command-timeout=1s"]).expect_err("no quorum");
    etcdctl.try_run(&["get", "key", "--command-timeout=1s"]).expect_err("no quorum");
    assert_eq!(retry(&etcdctl, &["get", "key", "--consistency=s"]), "key\nold\n");
}

/// Injects a fault while clients write, restarts the killed members, and checks each one's data.
fn under_load(flags: &[&str], fault: impl FnOnce(&mut Cluster, &Load)) {
    let mut cluster = Cluster::start_with(3, flags);
    let load = Load::start("load", cluster.endpoints(), 2);
    load.wait_for_more(WRITES);
    fault(&mut cluster, &load);
    cluster.start_all();
    load.wait_for_more(WRITES);
    let ledger = load.finish();
    cluster.wait_for_same_hashes();
    for member in &cluster.members {
        ledger.check_exclusive("load/", &mut member.client(), Consistency::Serializable);
    }
}
