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
fn a_rolled_back_disk_gets_a_hold_after_many_backups_to_other_targets() {
    for (previous_identity, reason) in [(1, "another writer"), (0, "may not continue")] {
        let (mut cluster, etcdctl, target) = start_with_backup();
        let save = ["backup", "save", &target, "--keep=1"];
        roll_back_disk(&mut cluster.members[0], &etcdctl, || drop(etcdctl.run(&save)));
        write_and_compact(&etcdctl);
        fill_ledger(&cluster, previous_identity);
        let output = etcdctl.run(&save);
        assert!(output.contains(reason) && output.contains("Deleted backups: 0"), "{output}");
    }
}

#[test]
fn a_moved_cluster_needs_no_hold_after_many_backups_to_other_targets() {
    // After a compaction, only the identity shows that the backup is the cluster's own.
    for (previous_identity, compacts) in [(1, true), (0, false)] {
        let (mut original, _, target) = start_with_backup();
        let mut moved = stop_and_clone(&mut original);
        moved.start_all();
        let etcdctl = moved.own_etcdctl().with_long_timeout();
        etcdctl.run(&["put", "second", ""]);
        if compacts {
            etcdctl.run(&["compaction", "3"]);
        }
        fill_ledger(&moved, previous_identity);
        let expected = if compacts { "compacted" } else { "changes" };
        assert_eq!(etcdctl.json(&["backup", "save", &target])["kind"], expected);
    }
}

#[test]
fn a_cluster_that_was_reopened_for_etcd_needs_no_hold() {
    let (_cluster, etcdctl, target) = start_with_backup();
    for step in ["reopen", "finish"] {
        eventually(WAIT_MAX, step, || etcdctl.try_run(&["migrate", step]));
    }
    wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
    assert_ne!(etcdctl.json(&["backup", "save", &target])["kind"], "new_history");
}

#[test]
fn a_copy_from_before_the_first_backup_of_a_target_is_a_second_writer() {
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
        assert!(error.contains("two clusters have saved"), "{error}");
    }
}
