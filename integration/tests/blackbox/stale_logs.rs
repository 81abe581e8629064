//! Tests members whose Raft log or whole data directory is replaced with a copy from another time.
//!
//! A member detects a stale log by its high-water mark, a file with a committed index that the log
//! must contain. It then refuses to start, instead of serving the old data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{Cluster, JoinMode, Member, Server, WAIT_MAX, eventually, succeed};

use crate::migration::put;
use crate::remedies::check_has_key;

const SALVAGE: &str = "etcdutl snapshot salvage";

pub(crate) fn wal_directory(member: &Member) -> PathBuf {
    member.data_dir.join("member/wal")
}

pub(crate) fn copy(from: &Path, to: &Path) {
    succeed(Command::new("rm").arg("-rf").arg(to));
    succeed(Command::new("cp").arg("-r").args([from, to]));
}

/// Reads the member's high-water mark, which is the greater of the two indexes in its file.
fn high_water_mark(member: &Member) -> u64 {
    let bytes = fs::read(member.data_dir.join("member/high-water-mark")).expect("it exists");
    let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("it fits"));
    number(0).max(number(4096))
}

/// Returns a cluster of three killed members. Each has a copy of its log from before the key `new`
/// in `DATA_DIR.old`, and only its high-water mark shows that this copy is stale.
fn cluster_with_old_logs() -> Cluster {
    let mut cluster = Cluster::start(3);
    // The entries that a start or an election appends trigger an engine sync instead of raising the
    // high-water mark, so keep writing until the mark has advanced.
    let write_until_marked = |cluster: &Cluster, key: &str| {
        put(&cluster.members[0], key);
        let status = cluster.own_etcdctl().json(&["endpoint", "status"]);
        let index = status[0]["Status"]["raftIndex"].as_u64().expect("it is a number");
        eventually(WAIT_MAX, "the marks", || {
            put(&cluster.members[0], key);
            let lowest = cluster.members.iter().map(high_water_mark).min();
            if lowest >= Some(index) { Ok(()) } else { Err(format!("{lowest:?} of {index}")) }
        });
    };
    write_until_marked(&cluster, "old");
    for member in &cluster.members {
        copy(&wal_directory(member), &member.data_dir.with_extension("old"));
    }
    write_until_marked(&cluster, "new");
    cluster.members.iter_mut().for_each(Member::kill);
    cluster
}

fn roll_back_log(member: &Member) {
    copy(&wal_directory(member), &member.data_dir.with_extension("new"));
    copy(&member.data_dir.with_extension("old"), &wal_directory(member));
}

#[test]
fn a_stale_log_is_refused_until_it_is_replaced_or_repaired() {
    let mut cluster = cluster_with_old_logs();
    for member in &mut cluster.members {
        roll_back_log(member);
        member.fail_to_start(&["this member had synced index", SALVAGE]);
    }
    for member in &cluster.members[..2] {
        copy(&member.data_dir.with_extension("new"), &wal_directory(member));
    }
    // Data directories of earlier releases have no high-water mark.
    fs::remove_file(cluster.members[0].data_dir.join("member/high-water-mark")).expect("it exists");
    cluster.start_members(&[0, 1]);
    cluster.members[2].add_flag("--auto-repair".to_owned());
    cluster.members[2].start();
    cluster.members.iter().for_each(|member| check_has_key(member, "new"));
}

#[test]
fn an_interrupted_repair_does_not_stop_a_member_whose_log_is_restored() {
    let mut cluster = cluster_with_old_logs();
    let member = &mut cluster.members[0];
    roll_back_log(member);
    member.add_flag("--auto-repair".to_owned());
    member.spawn();
    member.wait_for_log(&["starting a repair"]);
    member.kill();
    copy(&member.data_dir.with_extension("new"), &wal_directory(member));
    cluster.start_members(&[0, 1]);
    check_has_key(&cluster.members[0], "new");
}

#[test]
fn forcing_a_new_cluster_accepts_a_stale_log_and_resets_the_mark() {
    let mut cluster = cluster_with_old_logs();
    let member = &mut cluster.members[0];
    roll_back_log(member);
    member.add_flag("--force-new-cluster".to_owned());
    member.start();
    member.remove_flags("--force-new-cluster");
    member.restart();
    check_has_key(member, "old");
}

#[test]
fn a_log_that_is_lost_right_after_the_first_start_is_detected() {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    let wal_dir = cluster.path().join("wal");
    let member = &mut cluster.members[0];
    member.add_flag(format!("--wal-dir={}", wal_dir.display()));
    member.start();
    put(member, "key");
    member.kill();
    fs::remove_dir_all(&wal_dir).expect("it exists");
    member.fail_to_start(&["is missing", SALVAGE]);
}

/// Copies with `cp -a`, without deleting the files that exist only in the destination.
fn copy_over(from: &Path, to: &Path) {
    succeed(Command::new("cp").arg("-aT").args([from, to]));
}

fn fill(member: &Member, megabytes: usize) {
    let mut client = member.client();
    let value = "x".repeat(500_000);
    (0..2 * megabytes)
        .for_each(|_| _ = eventually(WAIT_MAX, "a put", || client.put("filler", &value)));
}

#[test]
fn a_member_starts_from_a_data_dir_copied_over_an_older_one() {
    let mut cluster =
        Cluster::start_with(1, &["--snapshot-count=5", "--snapshot-catchup-entries=5"]);
    let member = &mut cluster.members[0];
    let second = member.data_dir.with_extension("second");
    fill(member, 10);
    member.pause();
    copy_over(&member.data_dir, &second);
    member.resume();
    fill(member, 12);
    let first_segment =
        fs::read_dir(wal_directory(member)).expect("it exists").flatten().map(|it| it.path());
    let mut first_segment =
        first_segment.filter(|it| it.to_string_lossy().contains("0000000000000001-"));
    let stale = first_segment.next();
    eventually(WAIT_MAX, "a trim", || {
        put(member, "last");
        stale.as_ref().is_none_or(|it| !it.exists()).then_some(()).ok_or("the segment exists")
    });
    member.terminate();
    copy_over(&member.data_dir, &second);
    member.data_dir = second;
    member.start();
    check_has_key(member, "last");
}

#[test]
fn a_whole_data_dir_can_be_copied_over_a_newer_one_but_its_log_alone_cannot() {
    // A few writes leave a redo file behind, and many writes leave WAL segments.
    for megabytes in [0, 10] {
        let mut cluster = Cluster::start(1);
        let member = &mut cluster.members[0];
        let old = member.data_dir.with_extension("old");
        put(member, "old");
        member.terminate();
        copy_over(&member.data_dir, &old);
        member.start();
        fill(member, megabytes);
        let redo = member.data_dir.join("member/lsm/tree-1/redo");
        eventually(WAIT_MAX, "a redo record", || {
            put(member, "new");
            let is_written = megabytes > 0 || redo.metadata().is_ok_and(|it| it.len() > 0);
            is_written.then_some(()).ok_or("it is empty")
        });
        member.kill();
        copy_over(&old.join("member/wal"), &wal_directory(member));
        member.fail_to_start(&[SALVAGE]);
        copy_over(&old, &member.data_dir);
        member.start();
        assert_eq!(
            cluster.own_etcdctl().run(&["get", "", "--prefix", "--keys-only"]).trim(),
            "old"
        );
    }
}

#[test]
fn copying_a_killed_data_dir_over_a_cleanly_stopped_one_loses_no_writes() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    let [stopped, killed] = ["stopped", "killed"].map(|it| member.data_dir.with_extension(it));
    put(member, "first");
    member.terminate();
    copy_over(&member.data_dir, &stopped);
    member.start();
    fill(member, 2);
    put(member, "last");
    member.kill();
    copy_over(&member.data_dir, &killed);
    copy_over(&killed, &stopped);
    assert_eq!(fs::read(stopped.join("member/stopped")).expect("it exists"), b"");
    member.data_dir = stopped;
    member.start();
    check_has_key(member, "last");
}

#[test]
fn a_restore_can_be_applied_and_undone_by_copying_over_the_data_dir() {
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    let listing = cluster.initial_cluster();
    let [file, old, restored] = ["snapshot", "old", "restored"].map(|it| cluster.path().join(it));
    let keys = || etcdctl.run(&["get", "", "--prefix", "--keys-only"]).replace("\n\n", " ");
    let member = &mut cluster.members[0];
    put(member, "saved");
    etcdctl.run(&["snapshot", "save", &file.to_string_lossy()]);
    (0..10).for_each(|_| put(member, "original"));
    member.terminate();
    copy_over(&member.data_dir, &old);
    let mut restore =
        member.restore_command(&Server::under_test().sibling("etcdutl"), &file, &listing);
    succeed(restore.arg("--data-dir").arg(&restored));
    copy_over(&restored, &member.data_dir);
    member.start();
    (0..30).for_each(|_| put(member, "abandoned"));
    assert_eq!(keys(), "abandoned saved ");
    member.terminate();
    copy_over(&old, &member.data_dir);
    member.start();
    assert_eq!(keys(), "original saved ");
}

#[test]
fn a_rolled_back_former_sole_voter_stops_and_refuses_to_restart() {
    roll_back_sole_voter(false);
}

/// The former learner accepts the rolled-back member as its leader, so the real cluster elects no
/// other leader.
#[test]
fn a_rolled_back_sole_voter_with_a_learner_stops_too() {
    roll_back_sole_voter(true);
}

fn roll_back_sole_voter(has_learner: bool) {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false", "--auto-repair"]);
    let old = cluster.path().join("old");
    let learner = has_learner.then(|| cluster.add_and_start(JoinMode::AsLearner));
    cluster.terminate(0);
    copy(&cluster.members[0].data_dir, &old);
    cluster.members[0].start();
    match learner {
        Some(learner) => cluster.promote(learner),
        None => _ = cluster.add_and_start(JoinMode::AsVoter),
    }
    cluster.add_and_start(JoinMode::AsVoter);
    (0..10).for_each(|_| put(&cluster.members[0], "of the cluster"));
    cluster.members.iter_mut().for_each(Member::kill);

    copy(&old, &cluster.members[0].data_dir);
    cluster.members[0].start();
    put(&cluster.members[0], "of the copy");
    cluster.start_members(&[1, 2]);
    check_has_key(&cluster.members[1], "of the cluster");
    let first = &mut cluster.members[0];
    first.wait_for_log(&["has run as the only voter"]);
    assert!(!first.wait_for_exit().success());

    cluster.members[1..].iter_mut().for_each(Member::kill);
    let first = &mut cluster.members[0];
    first.fail_to_start(&["has run as the only voter"]);
    first.add_flag("--force-new-cluster".to_owned());
    first.start();
    first.remove_flags("--force-new-cluster");
    first.restart();
    check_has_key(first, "of the copy");
}

#[test]
fn a_wiped_sole_bootstrap_member_is_not_repaired_once_it_has_stored_a_role() {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false", "--auto-repair"]);
    cluster.add_and_start(JoinMode::AsVoter);
    cluster.add_and_start(JoinMode::AsVoter);
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[0].wipe();
    cluster.members[0].start();
    cluster.own_etcdctl().to(&cluster.endpoints()[..1]).run(&["role", "add", "kept"]);
    cluster.start_members(&[1, 2]);
    cluster.members[0].wait_for_log(&["has run as the only voter"]);
    assert!(!cluster.members[0].wait_for_exit().success());
}

#[test]
fn the_leader_logs_a_snapshot_as_etcd_does() {
    let flags = ["--snapshot-count=10", "--snapshot-catchup-entries=10"];
    let mut cluster = Cluster::start_with(3, &flags);
    cluster.make_leader(0);
    cluster.terminate(2);
    (0..30).for_each(|_| put(&cluster.members[0], "key"));
    cluster.members[0].wait_for_log(&["saved snapshot", "snapshot-index"]);
}

#[test]
fn the_log_stays_short_across_frequent_restarts() {
    let mut cluster = Cluster::start_with(1, &["--snapshot-count=5"]);
    let member = &mut cluster.members[0];
    let first_segment = wal_directory(member).join("0000000000000000-0000000000000000.wal");
    // A single member retains 2 MiB. No run writes that much, but together they fill a segment.
    for _ in 0..12 {
        fill(member, 1);
        member.terminate();
        member.start();
    }
    harness::until("a trim", || !first_segment.exists());
}
