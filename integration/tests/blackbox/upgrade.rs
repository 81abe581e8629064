//! Tests rolling upgrades from each earlier release, and rollbacks, while clients write.

use integration::{Cluster, Load, Release, Server, WAIT_MAX, eventually};

use crate::doctor::Report;
use crate::exchange::has_placeholder;

/// The number of writes before, between and after the steps.
const WRITES: u64 = 100;

#[test]
fn a_cluster_of_release_0_1_0_is_upgraded_under_load() {
    upgrade(Release::V0_1_0);
}

#[test]
fn a_cluster_of_release_0_1_1_is_upgraded_under_load() {
    upgrade(Release::V0_1_1);
}

#[test]
fn a_cluster_of_release_0_1_2_is_upgraded_under_load() {
    upgrade(Release::V0_1_2);
}

#[test]
fn a_cluster_of_release_0_1_3_is_upgraded_under_load() {
    upgrade(Release::V0_1_3);
}

#[test]
fn a_cluster_of_release_0_1_4_is_upgraded_under_load() {
    upgrade(Release::V0_1_4);
}

#[test]
fn a_cluster_of_release_0_1_5_is_upgraded_under_load() {
    // A member can be rolled back until `etcdctl upgrade finish`.
    let (old, current) = (Server::of_release(Release::V0_1_5), Server::under_test());
    let mut cluster = Cluster::start_server(&old, 3, &["--snapshot-count=200"]);
    let load = Load::start("load", cluster.endpoints(), 4);
    rolling_restart([current, &old, current], &mut cluster, &load);
    cluster.own_etcdctl().with_long_timeout().run(&["upgrade", "finish"]);
    assert!(cluster.own_etcdctl().run(&["upgrade", "status"]).contains("next: nothing"));
    load.wait_for_more(WRITES);
    cluster.check_only_writes(&load.finish());
}

/// Does one rolling restart for each of `servers`. Each member is made the leader before its
/// restart.
fn rolling_restart<const N: usize>(servers: [&Server; N], cluster: &mut Cluster, load: &Load) {
    for server in servers {
        for position in 0..3 {
            cluster.make_leader(position);
            load.wait_for_more(WRITES);
            cluster.members[position].restart_as(server);
            cluster.check_same_data_so_far();
        }
    }
}

fn upgrade(release: Release) {
    let old = Server::of_release(release);
    let current = Server::under_test();
    // With a low snapshot count the log is often trimmed, so members also exchange snapshots.
    let mut cluster = Cluster::start_server(&old, 3, &["--snapshot-count=200"]);
    let load = Load::start("load", cluster.endpoints(), 4);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    for position in 0..3 {
        load.wait_for_more(WRITES);
        // The second member is killed, and the others are stopped with SIGTERM.
        if position == 1 {
            cluster.members[position].kill();
        } else {
            cluster.terminate(position);
        }
        load.wait_for_more(WRITES);
        cluster.members[position].replace_binary(current);
        cluster.members[position].start();
        cluster.check_same_data_so_far();
        if position == 0 {
            let refusal = etcdctl.try_run(&["upgrade", "finish"]).expect_err("two members are old");
            assert!(refusal.contains("runs an older release"), "{refusal}");
            // The upgraded member serves this call, regardless of which endpoint is tried first.
            let all = cluster.own_etcdctl();
            (0..4).for_each(|_| assert!(all.run(&["upgrade", "status"]).contains("upgrade it")));
        }
    }
    let status = etcdctl.run(&["upgrade", "status"]);
    assert!(
        status.contains("waiting: ") && status.contains("next: `etcdctl upgrade finish`"),
        "{status}"
    );
    if matches!(release, Release::V0_1_0 | Release::V0_1_1) {
        etcdctl.wait_for_rejection(&["quota", "set", "a", "--keys=1"], "etcdctl upgrade finish");
    }
    rolling_restart([&old, current], &mut cluster, &load);
    Report::wait_for(&etcdctl, &[], &["upgrade-unfinished"]).follow("upgrade-unfinished", "finish");
    for member in &mut cluster.members {
        let is_protected = || has_placeholder(&member.data_dir).then_some(()).ok_or("no file");
        eventually(WAIT_MAX, "the placeholder", is_protected);
        member.wait_for_log(&["updated command level"]);
    }
    load.wait_for_more(WRITES);
    let ledger = load.finish();
    cluster.check_only_writes(&ledger);
    cluster.terminate(0);
    cluster.members[0].replace_binary(&old);
    // The old release would skip commands that it does not know, so it must not start.
    cluster.members[0].fail_to_start(&[]);
    cluster.members[0].replace_binary(current);
    cluster.members[0].start();
    cluster.check_same_data();
}

/// Release 0.1.2 computes a different hash at a revision that deletes all keys and recreates one.
#[test]
fn the_corrected_hash_raises_no_alarm_and_continues_backups() {
    let old = Server::of_release(Release::V0_1_2);
    let mut cluster = Cluster::start_server(&old, 2, &["--corrupt-check-time=100ms"]);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    crate::beside::delete_all_and_put_one(&etcdctl);
    let (hash, target) = (|| etcdctl.run(&["endpoint", "hashkv"]), cluster.path().join("backups"));
    let (old_hash, target) = (hash(), target.to_str().expect("the path is text"));
    etcdctl.run(&["backup", "save", target]);
    cluster.members[0].restart_as(Server::under_test());
    cluster.make_leader(0);
    cluster.members[0].wait_for_log(&["finished peer corruption check", r#"checked":1"#]);
    assert_eq!((hash(), etcdctl.run(&["alarm", "list"])), (old_hash.clone(), String::new()));

    cluster.members[1].restart_as(Server::under_test());
    eventually(WAIT_MAX, "the end of the upgrade", || etcdctl.try_run(&["upgrade", "finish"]));
    assert_ne!(hash(), old_hash);
    etcdctl.run(&["backup", "verify", target]);
    etcdctl.run(&["put", "later", ""]);
    etcdctl.run(&["backup", "save", target]);
    assert!(etcdctl.run(&["backup", "list", target]).contains("changes"));
}
