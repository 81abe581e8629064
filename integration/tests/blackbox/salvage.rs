//! Tests `etcdutl snapshot salvage`, which saves the intact data of a damaged member to a snapshot
//! file. A member that cannot start prints this command in its error message.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Member, Server, succeed};

use crate::migration::put;
use crate::stale_logs::{copy, wal_directory};

/// Damages a member whose storage engine has 10 keys, and whose Raft log has 10 more. Salvages and
/// restores its data, and returns the salvage report and the number of recovered keys.
fn salvage_after(damage: impl Fn(&Member)) -> (String, u64) {
    let mut cluster = Cluster::start(1);
    let [old_engine, before] = ["engine", "before"].map(|name| cluster.path().join(name));
    let directory = cluster.path().to_owned();
    let etcdutl = Server::under_test().sibling("etcdutl");
    let member = &mut cluster.members[0];
    let engine = member.data_dir.join("member/lsm");
    (0..10).for_each(|number| put(member, &format!("key-{number:02}")));
    member.terminate();
    copy(&engine, &old_engine);
    member.start();
    (10..20).for_each(|number| put(member, &format!("key-{number:02}")));
    // Starting raises the high-water mark, the index that the log is required to reach.
    member.terminate();
    member.start();
    member.kill();
    copy(&old_engine, &engine);

    damage(member);
    let command = format!("snapshot salvage --data-dir {} salvaged.db", member.data_dir.display());
    member.fail_to_start(&[&format!("etcdutl {command}")]);
    copy(&member.data_dir, &before);
    let report = succeed(Command::new(&etcdutl).args(command.split(' ')).current_dir(&directory));
    succeed(Command::new("diff").arg("-r").args([&member.data_dir, &before]));

    member.wipe();
    succeed(&mut member.restore_command(
        &etcdutl,
        &directory.join("salvaged.db"),
        &member.initial_cluster_entry(),
    ));
    member.start();
    let keys = cluster.own_etcdctl().json(&["get", "--prefix", "key-"])["count"].as_u64();
    (report, keys.expect("it is a number"))
}

/// Flips a bit in the first occurrence of `text` in each file below `directory`.
fn flip_bit(directory: &Path, text: &str) {
    for path in succeed(Command::new("grep").args(["-rl", text]).arg(directory)).lines() {
        let mut bytes = fs::read(path).expect("it is readable");
        let at = bytes.windows(text.len()).position(|found| found == text.as_bytes());
        bytes[at.expect("grep has found it")] ^= 1;
        fs::write(path, bytes).expect("it is writable");
    }
}

#[test]
fn salvage_recovers_the_engine_if_the_log_is_missing() {
    let (report, keys) =
        salvage_after(|member| fs::remove_dir_all(wal_directory(member)).expect("it exists"));
    assert!(report.contains("Revision: 11 ") && report.contains("Missing: at least"), "{report}");
    assert_eq!(keys, 10);
}

#[test]
fn salvage_replays_a_damaged_log_up_to_the_damage() {
    for (damaged, expected) in [("key-03", 10), ("key-15", 15)] {
        let (report, keys) = salvage_after(|member| flip_bit(&wal_directory(member), damaged));
        assert!(report.contains("member/wal/") && report.contains("is damaged"), "{report}");
        assert_eq!(keys, expected, "{report}");
    }
}

#[test]
fn a_complete_log_replaces_a_missing_or_damaged_engine() {
    let engine = |member: &Member| member.data_dir.join("member/lsm");
    let missing = salvage_after(|member| fs::remove_dir_all(engine(member)).expect("it exists"));
    let damaged = salvage_after(|member| flip_bit(&engine(member), "key-0"));
    for (report, keys) in [missing, damaged] {
        assert!(keys == 20 && report.contains("May be missing"), "{keys} keys: {report}");
    }
}

/// Neither opening the engine nor replaying the log reads this value.
#[test]
fn a_complete_log_replaces_an_engine_with_a_damaged_value() {
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    let file = cluster.path().join("salvaged.db");
    for key in ["a", "b", "c", "d", "e"] {
        etcdctl.run(&["put", key, &format!("value-of-{key}{}", "x".repeat(8_000))]);
    }
    cluster.terminate(0);
    let data_dir = &cluster.members[0].data_dir;
    flip_bit(&data_dir.join("member/lsm"), "value-of-c");
    let mut salvage = Command::new(Server::under_test().sibling("etcdutl"));
    let report =
        succeed(salvage.args(["snapshot", "salvage", "--data-dir"]).args([data_dir, &file]));
    assert!(report.contains("Revision: 6 ") && report.contains("May be missing"), "{report}");
}

#[test]
fn a_damaged_engine_still_shows_that_a_stale_log_lacks_writes() {
    let mut cluster = Cluster::start(1);
    let [old_log, file] = ["old-log", "salvaged.db"].map(|name| cluster.path().join(name));
    let etcdctl = cluster.own_etcdctl();
    let member = &mut cluster.members[0];
    put(member, "first");
    member.terminate();
    copy(&wal_directory(member), &old_log);
    let mark = member.data_dir.join("member/high-water-mark");
    let old_mark = fs::read(&mark).expect("it exists");
    member.start();
    for key in ["a", "b", "c", "d", "e"] {
        etcdctl.run(&["put", key, &format!("value-of-{key}{}", "x".repeat(8_000))]);
    }
    member.terminate();
    copy(&old_log, &wal_directory(member));
    fs::write(mark, old_mark).expect("it is writable");
    flip_bit(&member.data_dir.join("member/lsm"), "value-of-c");
    let mut salvage = Command::new(Server::under_test().sibling("etcdutl"));
    let report = succeed(
        salvage.args(["snapshot", "salvage", "--data-dir"]).args([&member.data_dir, &file]),
    );
    assert!(report.contains("Revision: 2 ") && report.contains("Missing: at least"), "{report}");
}

#[test]
fn the_log_of_another_cluster_is_not_applied() {
    let [own, other] = [1, 5].map(|keys| {
        let mut cluster = Cluster::start(1);
        (0..keys).for_each(|number| put(&cluster.members[0], &format!("key-{number}")));
        cluster.terminate(0);
        cluster
    });
    let check_refused = |action: &str| {
        let mut command = Command::new(Server::under_test().sibling("etcdutl"));
        command.args(["snapshot", action, "mixed.db", "--data-dir"]).arg(&own.members[0].data_dir);
        let output = command.current_dir(own.path()).output().expect("it starts");
        assert!(String::from_utf8_lossy(&output.stderr).contains("another cluster"), "{output:?}");
        assert!(!own.path().join("mixed.db").exists());
    };
    let log = wal_directory(&own.members[0]);
    copy(&wal_directory(&other.members[0]), &log);
    check_refused("save");
    check_refused("salvage");
    flip_bit(&log, "key-3");
    check_refused("salvage");
}

/// Returns a single-member cluster that was killed while its engine had the key `recent` only in
/// the redo file, which holds the incremental syncs since the last flush.
fn killed_with_redo_file() -> Cluster {
    let mut cluster = Cluster::start_server(Server::under_test(), 1, &[]);
    let member = &mut cluster.members[0];
    member.restart_as(Server::under_test());
    let redo = member.data_dir.join("member/lsm/tree-1/redo");
    // The first sync after a start is a full flush, so a single put would not reach the redo file.
    harness::until("an incremental sync", || {
        put(member, "early");
        fs::metadata(&redo).is_ok_and(|file| file.len() > 0)
    });
    put(member, "recent");
    harness::until("the next one", || {
        fs::read(&redo).expect("it exists").windows(6).any(|found| found == b"recent")
    });
    member.kill();
    cluster
}

#[test]
fn a_single_member_that_loses_its_log_keeps_its_incremental_syncs() {
    let cluster = killed_with_redo_file();
    let member = &cluster.members[0];
    let file = cluster.path().join("salvaged.db");
    fs::remove_dir_all(wal_directory(member)).expect("it exists");
    let mut salvage = Command::new(Server::under_test().sibling("etcdutl"));
    succeed(salvage.args(["snapshot", "salvage", "--data-dir"]).args([&member.data_dir, &file]));
    let mut get = Command::new(Server::under_test().sibling("etcdctl"));
    assert!(succeed(get.args(["get", "recent", "--snapshot"]).arg(file)).contains("recent"));
}
