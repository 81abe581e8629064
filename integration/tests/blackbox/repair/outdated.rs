//! Tests members that start with an empty data directory, or with an outdated copy of their own
//! directory.

use std::fs;
use std::process::Command;

use integration::{Cluster, Consistency, Member, Server, WAIT_MAX, eventually, succeed};

use super::{REPAIRED, value};

/// Only the leader that received an acknowledgement can detect that the member has lost the entry,
/// so a busy machine must not cause an election.
const LONG_ELECTION_TIMEOUT: &str = "--election-timeout=5000";

/// Writes through a member, so that the member has acknowledged this entry or a later one.
fn write(member: &Member, value: &str) {
    eventually(WAIT_MAX, "a put", || member.client().put("key", value));
    eventually(WAIT_MAX, "a read", || member.client().get("key", Consistency::Linearizable));
}

fn check_start_fails(member: &mut Member, reason: &str) {
    member.fail_to_start(&["fatal", reason, "--auto-repair"]);
}

fn check_repaired(member: &mut Member, expected: &str) {
    member.start();
    member.wait_for_log(&[REPAIRED]);
    assert_eq!(value(member), expected);
}

#[test]
fn a_wiped_member_exits_or_is_repaired() {
    let mut cluster = Cluster::start(3);
    let id = cluster.member_id(0);
    let member = &mut cluster.members[0];
    write(member, "1");
    member.terminate();
    member.wipe();
    member.remove_flags("--initial-cluster-state");
    member.add_flag("--initial-cluster-state=existing".to_owned());
    check_start_fails(member, "has already been bootstrapped");
    assert!(!member.data_dir.join("member/wal").exists());

    // The remaining member has no quorum without the wiped one, which must not help to form one.
    cluster.members[2].terminate();
    cluster.members[0].add_flag("--auto-repair".to_owned());
    cluster.members[0].spawn();
    cluster.members[0].wait_for_log(&["no majority"]);
    cluster.members[0].kill();
    cluster.members[2].start();
    check_repaired(&mut cluster.members[0], "1");
    assert_eq!(cluster.member_id(0), id);

    // The repaired member votes again: with another member down, this write needs it.
    cluster.members[1].terminate();
    write(&cluster.members[0], "2");
}

#[test]
fn a_member_with_an_old_copy_exits_or_is_repaired() {
    start_from_an_old_copy("--consensus=raft");
}

#[test]
fn a_member_with_an_old_copy_exits_or_is_repaired_with_raftrs() {
    start_from_an_old_copy("--consensus=raftrs");
}

fn start_from_an_old_copy(consensus: &str) {
    let mut cluster = Cluster::start_with(3, &[consensus, LONG_ELECTION_TIMEOUT]);
    let copy = cluster.path().join("copy");
    let leader = cluster.leader();
    let member = &mut cluster.members[(leader + 1) % 3];
    let revert_to_old_copy = |member: &mut Member, value| {
        member.terminate();
        succeed(Command::new("cp").arg("-r").args([&member.data_dir, &copy]));
        member.start();
        write(member, value);
        member.terminate();
        member.wipe();
        fs::rename(&copy, &member.data_dir).expect("the copy exists");
    };
    revert_to_old_copy(member, "1");
    check_start_fails(member, "the member failed");
    // The first start has recorded the problem on disk, so the second one fails without contacting
    // a leader.
    check_start_fails(member, "discovery failed");
    member.add_flag("--auto-repair".to_owned());
    check_repaired(member, "1");

    revert_to_old_copy(member, "2");
    check_repaired(member, "2");
    cluster.check_same_data();
}

#[test]
fn a_restored_member_is_not_repaired_from_the_old_cluster() {
    let mut cluster = Cluster::start_with(3, &[LONG_ELECTION_TIMEOUT, "--auto-repair"]);
    let file = cluster.path().join("saved.db");
    let leader = cluster.leader();
    write(&cluster.members[leader], "saved");
    let etcdctl = cluster.etcdctl("3.7").to(&cluster.endpoints()[leader..=leader]);
    etcdctl.run(&["snapshot", "save", file.to_str().unwrap()]);
    let etcdutl = Server::under_test().sibling("etcdutl");
    let listing = cluster.initial_cluster();
    let restore = |member: &mut Member| {
        member.kill();
        member.wipe();
        let mut restore = member.restore_command(&etcdutl, &file, &listing);
        succeed(restore.arg("--initial-cluster-token=integration"));
    };
    let first = &mut cluster.members[(leader + 1) % 3];
    write(first, "unwanted");
    restore(first);
    check_start_fails(first, "stop all members of the old cluster");
    [leader, (leader + 2) % 3].into_iter().for_each(|nth| restore(&mut cluster.members[nth]));
    cluster.start_all();
    for member in &cluster.members {
        eventually(WAIT_MAX, "a read", || member.client().get("key", Consistency::Linearizable));
        assert_eq!(value(member), "saved");
    }
}
