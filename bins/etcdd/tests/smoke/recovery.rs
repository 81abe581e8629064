//! Smoke tests of restarts, snapshots and backups, against a single member.

use integration::{Member, Server, succeed};

use crate::single_member;

#[test]
fn data_survives_a_shutdown_and_kill_9() {
    let (mut cluster, etcdctl) = single_member();
    etcdctl.run(&["put", "a", "1"]);
    cluster.terminate(0);
    cluster.start_all();
    etcdctl.run(&["put", "b", "2"]);
    cluster.members[0].kill();
    cluster.start_all();
    assert_eq!(etcdctl.run(&["get", "--prefix", ""]), "a\n1\nb\n2\n");
}

#[test]
fn a_snapshot_restores_the_saved_state() {
    let (mut cluster, etcdctl) = single_member();
    let file = cluster.path().join("snapshot.db").display().to_string();
    etcdctl.run(&["put", "key", "saved"]);
    etcdctl.run(&["snapshot", "save", &file]);
    etcdctl.run(&["put", "key", "later"]);
    restore(&mut cluster.members[0], &file);
    assert_eq!(etcdctl.run(&["get", "key"]), "key\nsaved\n");
}

#[test]
fn an_incremental_backup_restores_puts_and_deletions() {
    let (mut cluster, etcdctl) = single_member();
    let path = |name: &str| cluster.path().join(name).display().to_string();
    let target = path("backups");
    let file = path("merged.db");
    // Wait until the new cluster has enabled all replicated features (its command level), which
    // happens shortly after startup.
    harness::until("the level", || etcdctl.run(&["upgrade", "status"]).contains("next: nothing"));
    etcdctl.run(&["put", "a", "1"]);
    etcdctl.run(&["put", "b", "2"]);
    etcdctl.run(&["backup", "save", &target]);
    etcdctl.run(&["del", "b"]);
    etcdctl.run(&["put", "c", "3"]);
    assert!(etcdctl.run(&["backup", "save", &target]).contains("changes"));
    etcdctl.run(&["backup", "restore", &target, &file]);
    restore(&mut cluster.members[0], &file);
    assert_eq!(etcdctl.run(&["get", "--prefix", ""]), "a\n1\nc\n3\n");
}

fn restore(member: &mut Member, snapshot: &str) {
    member.kill();
    member.wipe();
    let etcdutl = Server::under_test().sibling("etcdutl");
    succeed(&mut member.restore_command(
        &etcdutl,
        snapshot.as_ref(),
        &member.initial_cluster_entry(),
    ));
    member.start();
}
