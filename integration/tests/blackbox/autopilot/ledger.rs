//! Tests backups to a target whose identities may have left the cluster's ledger.

use integration::{Cluster, Etcdctl, WAIT_MAX, eventually};
use prost::Message;
use proto::autopilotpb::BackupFactsRequest;

use super::chains::{roll_back_disk, write_and_compact};
use super::wait_for_line;
use super::writers::stop_and_clone;

/// Starts a member, and saves its first backup. Also returns the backup target.
fn start_with_backup() -> (Cluster, Etcdctl, String) {
    let cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let target = cluster.path().join("backups").display().to_string();
    wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
    etcdctl.run(&["put", "first", ""]);
    etcdctl.run(&["backup", "save", &target]);
    (cluster, etcdctl, target)
}

/// Commits more identities than the ledger holds, as backups to one other target would. With a
/// `previous_identity` of 0, each is for a new target instead.
fn fill_ledger(cluster: &Cluster, previous_identity: u64) {
    let request = proto::message!(BackupFactsRequest {
        commits_identity: true,
        previous_identity: previous_identity,
    });
    let mut client = cluster.members[0].client();
    for _ in 0..1_030 {
        let path = "/etcdd.autopilot.v1.Autopilot/BackupFacts";
        eventually(WAIT_MAX, "a commit", || client.send(path, &request.encode_to_vec()));
    }
}

#[test]
fn a_rolled_back_disk_makes_a_second_tip_after_many_backups_to_other_targets() {
    for previous_identity in [1 << 48, 0] {
        let (mut cluster, etcdctl, target) = start_with_backup();
        let save = ["backup", "save", &target, "--keep=1"];
        roll_back_disk(&mut cluster.members[0], &etcdctl, || drop(etcdctl.run(&save)));
        write_and_compact(&etcdctl);
        fill_ledger(&cluster, previous_identity);
        assert!(etcdctl.run(&save).contains("Deleted backups: 0"));
        etcdctl.wait_for_rejection(&["backup", "verify", &target], "has several tips");
    }
}

#[test]
fn a_moved_cluster_continues_its_chain_after_many_backups_to_another_target() {
    let (mut original, etcdctl, target) = start_with_backup();
    let name = etcdctl.json(&["backup", "list", &target])["name"].as_str().unwrap().to_owned();
    let identity = u64::from_str_radix(&name["1-".len()..], 16).unwrap();
    let mut moved = stop_and_clone(&mut original);
    moved.start_all();
    let etcdctl = moved.own_etcdctl().with_long_timeout();
    etcdctl.run(&["put", "second", ""]);
    fill_ledger(&moved, !identity);
    assert_eq!(etcdctl.json(&["backup", "save", &target])["kind"], "changes");
}

#[test]
fn the_copy_of_a_target_is_continued_after_many_backups_to_the_original() {
    let (cluster, etcdctl, target) = start_with_backup();
    let copy = format!("{target}-copy");
    crate::stale_logs::copy(target.as_ref(), copy.as_ref());
    etcdctl.run(&["backup", "save", &copy]);
    let name = etcdctl.json(&["backup", "save", &target])["name"].as_str().unwrap().to_owned();
    fill_ledger(&cluster, u64::from_str_radix(&name["2-".len()..], 16).unwrap());
    assert_eq!(etcdctl.json(&["backup", "save", &copy])["kind"], "changes");
}

#[test]
fn a_cluster_continues_its_chain_after_many_saves_that_have_failed_after_their_commit() {
    let (cluster, etcdctl, target) = start_with_backup();
    let name = etcdctl.json(&["backup", "list", &target])["name"].as_str().unwrap().to_owned();
    fill_ledger(&cluster, u64::from_str_radix(&name["1-".len()..], 16).unwrap());
    assert_eq!(etcdctl.json(&["backup", "save", &target])["kind"], "changes");
}

#[test]
fn a_cluster_that_is_reopened_for_etcd_continues_its_line() {
    let (_cluster, etcdctl, target) = start_with_backup();
    for step in ["reopen", "finish"] {
        eventually(WAIT_MAX, step, || etcdctl.try_run(&["migrate", step]));
        assert_ne!(etcdctl.json(&["backup", "save", &target])["kind"], "new_history");
    }
    wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
    etcdctl.run(&["backup", "save", &target]);
    etcdctl.run(&["backup", "verify", &target]);
}

#[test]
fn a_copy_from_before_the_first_backup_of_a_target_makes_a_second_tip() {
    // The copy lacks either a user, or a key that it can no longer compare.
    for (change, compacts) in [(["user", "add", "lost:p"], false), (["put", "lost", ""], true)] {
        let (mut original, etcdctl, first_target) = start_with_backup();
        let mut clone = stop_and_clone(&mut original);
        original.members[0].start();
        let [target, file] = ["-new", "-file"].map(|suffix| format!("{first_target}{suffix}"));
        etcdctl.run(&change);
        etcdctl.run(&["backup", "save", &target]);

        clone.start_all();
        let etcdctl = clone.own_etcdctl().with_long_timeout();
        (0..20).for_each(|_| drop(etcdctl.run(&["put", "of-the-copy", ""])));
        if compacts {
            etcdctl.run(&["compaction", "10"]);
        }
        assert_eq!(etcdctl.json(&["backup", "save", &target])["kind"], "new_history");
        let error = etcdctl.try_run(&["backup", "restore", &target, &file]).unwrap_err();
        assert!(error.contains("has several tips"), "{error}");
    }
}
