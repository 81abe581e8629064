//! Tests backup chains (a full backup and the incremental backups after it) with damaged files,
//! wrong clocks, full targets, and clusters whose history has diverged from the backups.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{Cluster, Etcdctl, Member, Server};
use jiff::Timestamp;
use serde_json::Value;
use tempfile::TempDir;

use super::{RECIPIENT, identity_files, put_and_wait_for_backup, wait_for_line};
use crate::backup::{files_below, manifest_path};
use crate::disk_full::Disk;
use crate::doctor::Report;
use crate::doctor::members::set_faults;
use crate::inspect::recorded_time;
use crate::stale_logs::copy;
use crate::timelines::{force_new_cluster, wait_for_timeline};

/// Starts one member that saves an encrypted backup every second, and waits for a backup.
fn start_with_backups(target: &str, flags: &[&str]) -> (Cluster, Etcdctl) {
    let own = ["--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", RECIPIENT];
    let cluster = Cluster::start_with(1, &[&own, flags].concat());
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
    put_and_wait_for_backup(&etcdctl, "first", target);
    (cluster, etcdctl)
}

fn files(target: &Path, extension: &str) -> Vec<PathBuf> {
    let mut paths = files_below(target);
    paths.retain(|it| it.extension() == Some(extension.as_ref()));
    paths.retain(|it| !it.ends_with("backup-9999999999.json"));
    paths
}

/// Makes 20 writes, and compacts only the start of the history. The cluster's hashes can then not
/// be compared with those of earlier backups.
pub(super) fn write_and_compact(etcdctl: &Etcdctl) {
    (0..20).for_each(|_| drop(etcdctl.run(&["put", "filler", ""])));
    etcdctl.run(&["compaction", "--physical", "2"]);
}

/// Makes two writes and calls `save`. Then rolls the member's data directory back to before those
/// writes.
pub(crate) fn roll_back_disk(member: &mut Member, etcdctl: &Etcdctl, save: impl FnOnce()) {
    let old = member.data_dir.with_extension("old");
    member.kill();
    copy(&member.data_dir, &old);
    member.start();
    (0..2).for_each(|_| drop(etcdctl.run(&["put", "filler", "lost"])));
    save();
    member.kill();
    copy(&old, &member.data_dir);
    member.start();
}

#[test]
fn a_forced_cluster_that_lacks_a_backup_makes_a_second_tip() {
    let mut cluster = Cluster::start(3);
    wait_for_timeline(&mut cluster);
    cluster.make_leader(0);
    let [first, last] = [0, 2]
        .map(|at| cluster.own_etcdctl().to(&cluster.endpoints()[at..=at]).with_long_timeout());
    let target = cluster.path().join("backups").display().to_string();
    let [key, _] = identity_files(cluster.path());
    let save = ["backup", "save", &target, "--encrypt-to", RECIPIENT];
    first.run(&save);
    last.run(&["put", "deleted", "precious"]);
    cluster.members[2].kill();
    first.run(&["del", "deleted"]);
    first.run(&save);
    cluster.members.iter_mut().for_each(Member::kill);

    force_new_cluster(&mut cluster.members[2]);
    write_and_compact(&last);
    let report = Report::wait_for(&last, &["--backup", &target], &["backup-missing"]);
    report.check_mentions("backup-missing", "another timeline");
    assert_eq!(last.json(&save)["kind"], "new_history");
    last.wait_for_rejection(&["backup", "verify", &target], "has several tips");
    last.run(&[&save[..], &["--new-cluster"]].concat());
    let mut read = Command::new(&last.path);
    read.args(["get", "deleted", "--snapshot", &target, "--identity-file", &key]);
    assert!(integration::succeed(&mut read).contains("precious"));
    fs::write(&key, b"age-encryption.org/v1\n-> scrypt \xff").unwrap();
    assert!(String::from_utf8_lossy(&read.output().unwrap().stderr).contains("passphrase"));
}

#[test]
fn a_rolled_back_member_does_not_displace_its_backups_after_a_compaction() {
    let mut cluster = Cluster::start(1);
    wait_for_timeline(&mut cluster);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let target = cluster.path().join("backups").display().to_string();
    let save = ["backup", "save", &target, "--keep=1", "--encrypt-to", RECIPIENT];
    roll_back_disk(&mut cluster.members[0], &etcdctl, || drop(etcdctl.run(&save)));
    let output = etcdctl.run(&save);
    assert!(output.contains("restored or replaced"), "{output}");
    assert!(output.contains("Deleted backups: 0"), "{output}");
    write_and_compact(&etcdctl);
    assert!(etcdctl.run(&[&save[..], &["--full"]].concat()).contains("Deleted backups: 1"));
    assert!(etcdctl.run(&["backup", "list", &target]).starts_with("backup 1:"));
}

#[test]
fn pruning_does_not_make_a_revision_or_a_time_select_the_abandoned_history() {
    let mut cluster = Cluster::start(1);
    wait_for_timeline(&mut cluster);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let [target, file] =
        ["backups", "file"].map(|it| cluster.path().join(it).display().to_string());
    let save = ["backup", "save", &target, "--full", "--keep=1"];
    roll_back_disk(&mut cluster.members[0], &etcdctl, || drop(etcdctl.run(&save)));
    force_new_cluster(&mut cluster.members[0]);
    (0..2).for_each(|_| drop(etcdctl.run(&["put", "filler", "current"])));
    recorded_time(&etcdctl);
    let saved = etcdctl.json(&["backup", "save", &target, "--new-cluster"]);
    let time = format!("--time={}", saved["time"].as_str().unwrap());
    assert!(etcdctl.run(&save).contains("Deleted backups: 1"));
    for (point, file) in [(&*time, format!("{file}-time")), ("--rev=3", format!("{file}-rev"))] {
        assert!(etcdctl.run(&["backup", "restore", &target, &file, point]).contains("backup 3"));
    }
}

#[test]
fn a_time_before_a_forced_start_finds_the_writes_that_the_survivor_lost() {
    let mut cluster = Cluster::start(1);
    wait_for_timeline(&mut cluster);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let [target, file] =
        ["backups", "file"].map(|it| cluster.path().join(it).display().to_string());
    let save = ["backup", "save", &target];
    let mut time = String::new();
    recorded_time(&etcdctl);
    roll_back_disk(&mut cluster.members[0], &etcdctl, || {
        time = format!("--time={}", etcdctl.json(&save)["time"].as_str().unwrap());
    });
    force_new_cluster(&mut cluster.members[0]);
    recorded_time(&etcdctl);
    etcdctl.run(&save);

    etcdctl.wait_for_rejection(&["backup", "restore", &target, &file], "has several tips");
    etcdctl.run(&[&save[..], &["--new-cluster"]].concat());
    let error = etcdctl.try_run(&["backup", "verify", &target, &time]).unwrap_err();
    let command = crate::doctor::commands_in(&error).find(|it| it.contains("--number=1-"));
    let verified = crate::doctor::run_in_shell(command.expect(&error));
    assert!(verified.contains("backup 1: revision 3"), "{verified}");
}

#[test]
fn a_rollback_by_time_finds_the_writes_that_a_disk_has_lost() {
    for is_forced in [false, true] {
        let mut cluster = Cluster::start(1);
        wait_for_timeline(&mut cluster);
        let etcdctl = cluster.own_etcdctl().with_long_timeout();
        let [target, plan] =
            ["backups", "plan"].map(|it| cluster.path().join(it).display().to_string());
        let save = ["backup", "save", &target];
        let mut time = String::new();
        recorded_time(&etcdctl);
        roll_back_disk(&mut cluster.members[0], &etcdctl, || {
            time = recorded_time(&etcdctl);
            harness::until("the second has ended", || recorded_time(&etcdctl) > time);
            etcdctl.run(&save);
        });
        if is_forced {
            force_new_cluster(&mut cluster.members[0]);
        }
        recorded_time(&etcdctl);
        (0..3).for_each(|_| drop(etcdctl.run(&["put", "filler", "later"])));
        etcdctl.run(&[&save[..], &["--new-cluster"]].concat());

        let rollback =
            ["rollback", "filler", "-y", "--from-backup", &target, "--time", &time, "--plan-file"];
        let rollback = [&rollback[..], &[&plan, "--exact", "--number=1"]].concat();
        assert!(etcdctl.try_run(&rollback).unwrap_err().contains("pass --other-history"));
        etcdctl.run(&[&rollback[..], &["--other-history"]].concat());
        assert_eq!(etcdctl.run(&["get", "filler"]), "filler\nlost\n");
    }
}

#[test]
fn a_restore_by_time_avoids_a_member_with_a_wrong_clock_or_fails() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    set_faults(&mut cluster, 0, &["FAULT_CLOCK_AHEAD_S=-600"]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    for (member, ahead_s) in [(0, "-600"), (1, "0")] {
        let [target, file] = ["backups", "file"]
            .map(|it| cluster.path().join(format!("{it}-{member}")).display().to_string());
        let endpoint = format!("--endpoints={}", cluster.members[member].client_url);
        // Give `etcdctl` the same clock as the member, as in a backup that the member saves itself.
        // Only the peers' clocks can then reveal a wrong time.
        let mut save = Command::new(&etcdctl.path);
        save.env("LD_PRELOAD", cluster.path().join("machine.so"));
        save.env("FAULT_CLOCK_AHEAD_S", ahead_s).args(["backup", "save", &target, &endpoint]);
        let saved: Value = integration::succeed(save.arg("-wjson")).parse().unwrap();
        let time = saved["time"].as_str().unwrap();
        let restore = ["backup", "restore", &target, &file, "--time", time];
        let restored = etcdctl.try_run(&restore);
        if member == 0 {
            assert!(restored.unwrap_err().contains("s behind other machines"));
            etcdctl.run(&[&restore[..], &["--number=1"]].concat());
        } else {
            restored.unwrap();
        }
    }

    let target = &cluster.path().join("backups-1").display().to_string();
    let [wrong, right] = [0, 1].map(|at| Etcdctl {
        endpoints: vec![cluster.members[at].client_url.clone()],
        ..etcdctl.clone()
    });
    right.run(&["put", "k", "good"]);
    let time = recorded_time(&right);
    harness::until("the second has ended", || recorded_time(&right) > time);
    for member in [&right, &wrong, &wrong] {
        member.run(&["put", "k", "bad"]);
        recorded_time(&right);
        member.run(&["backup", "save", target]);
    }
    let verified = right.run(&["backup", "verify", target, "--time", &time]);
    assert!(verified.contains(": revision 2"), "{verified}");
}

#[test]
fn a_time_that_a_retired_line_has_too_needs_a_name() {
    let [mut production, mut drill] = [(); 2].map(|()| Cluster::start(1));
    wait_for_timeline(&mut production);
    production.members[0].terminate();
    drill.members[0].kill();
    copy(&production.members[0].data_dir, &drill.members[0].data_dir);
    force_new_cluster(&mut drill.members[0]);
    production.members[0].start();
    let [target, file] = ["backups", "file"].map(|it| drill.path().join(it).display().to_string());
    let times = [&production, &drill, &drill, &production].map(|cluster| {
        let etcdctl = cluster.own_etcdctl().with_long_timeout();
        let revision = etcdctl.json(&["put", "key", "value"])["header"]["revision"].to_string();
        etcdctl.run(&["compaction", &revision]);
        let saved = etcdctl.json(&["backup", "save", &target, "--new-cluster"]);
        saved["time"].as_str().unwrap().parse::<Timestamp>().unwrap()
    });
    let restore = |time: Timestamp, flags: &[&str]| {
        let restore = ["backup", "restore", &target, &file, &format!("--time={time}")];
        drill.own_etcdctl().try_run(&[&restore, flags].concat())
    };
    let error = restore(times[2], &[]).unwrap_err();
    assert!(error.contains(&format!("from {}: run `", drill.members[0].peer_url)), "{error}");
    assert!(restore(times[2], &["--number=9"]).unwrap_err().contains("has no backup 9"));
    assert!(restore(times[2], &["--number=3"]).unwrap().contains("from backup 3"));
}

#[test]
fn a_backup_from_a_slow_clock_needs_its_number_and_does_not_affect_retention() {
    let mut cluster = Cluster::start(1);
    set_faults(&mut cluster, 0, &[]);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let target = &cluster.path().join("backups").display().to_string();
    recorded_time(&etcdctl);
    etcdctl.run(&["backup", "save", target]);
    etcdctl.run(&["put", "k", "good"]);
    let time = recorded_time(&etcdctl);
    let later = || recorded_time(&etcdctl) > time;
    harness::until("the second has ended", later);
    etcdctl.run(&["put", "k", "bad"]);
    let mut save = Command::new(&etcdctl.path);
    save.env("LD_PRELOAD", cluster.path().join("machine.so"));
    save.env("FAULT_CLOCK_AHEAD_S", "-2592000").args(["backup", "save", target, "--full"]);
    integration::succeed(save.arg(format!("--endpoints={}", etcdctl.endpoints[0])));

    let error = etcdctl.try_run(&["backup", "verify", target, "--time", &time]).unwrap_err();
    assert!(error.contains("ahead of other") && error.contains("--rev=2`"), "{error}");
    assert_eq!(etcdctl.run(&["backup", "prune", target, "--keep-for=7d"]), "Deleted backups: 0\n");
}

#[test]
fn a_clock_that_is_ten_days_ahead_deletes_nothing() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let (mut cluster, etcdctl) = start_with_backups(target, &[]);
    etcdctl.run(&["backup", "save", target, "--full", "--encrypt-to", RECIPIENT]);
    put_and_wait_for_backup(&etcdctl, "second", target);
    let before = files(backups.path(), "json");
    for fault in ["FAULT_CLOCK_AHEAD_S=864000", "FAULT_CLOCK_AHEAD_S=0"] {
        set_faults(&mut cluster, 0, &[fault]);
        cluster.members[0].restart();
        (0..2).for_each(|_| _ = put_and_wait_for_backup(&etcdctl, "later", target));
    }
    assert!(before.iter().all(|manifest| manifest.exists()));
    let file = format!("{target}/restored");
    let error = etcdctl
        .try_run(&["backup", "restore", target, &file, "--time=2999-01-01T00:00:00Z"])
        .unwrap_err();
    assert!(error.contains("out of order") && error.contains("  backup "), "{error}");
}

#[test]
fn backups_expire_although_the_member_restarts_before_each() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let flags = ["--backup-target", target, "--backup-interval=1h", "--backup-keep-for=2h"];
    let mut cluster = Cluster::start_with(1, &flags);
    for hours in [2, 4, 6, 8, 10] {
        cluster.members[0].wait_for_log(&["saved a backup", &format!("\"number\":{}", hours / 2)]);
        cluster.members[0].terminate();
        set_faults(&mut cluster, 0, &[&format!("FAULT_CLOCK_AHEAD_S={}", hours * 3_600)]);
        cluster.members[0].start();
    }
    harness::until("the first backup has expired", || manifest_path(target, 1).is_none());
}

#[test]
fn scheduled_backups_keep_every_revision_across_compactions_and_full_backups() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    // With this retention, a full backup is due every few seconds.
    let (cluster, etcdctl) = start_with_backups(target, &["--backup-keep-for=3s"]);
    let mut client = cluster.members[0].client();
    let mut ranges = BTreeSet::new();
    harness::until("three more chains have started", || {
        client.put("key", "").unwrap();
        let revision = etcdctl.json(&["put", "key", ""])["header"]["revision"].to_string();
        etcdctl.run(&["compaction", &revision]);
        let listed = etcdctl.output(&["backup", "list", target, "-wjson"], "").stdout;
        for line in String::from_utf8(listed).unwrap().lines() {
            let backup: Value = line.parse().unwrap();
            let [number, first, last] =
                ["number", "oldest_revision", "revision"].map(|it| backup[it].as_i64().unwrap());
            ranges.insert((number, first, last, backup["kind"].to_string()));
        }
        ranges.iter().filter(|it| it.3 == "\"due\"").count() >= 3
    });
    assert!(ranges.iter().all(|it| it.3 != "\"compacted\""), "{ranges:?}");
    let newest = ranges.last().unwrap().2;
    let is_saved = |revision| ranges.iter().any(|it| (it.1..=it.2).contains(&revision));
    assert!((2..=newest).all(is_saved), "{ranges:?}");
}

#[test]
fn a_shorter_retention_flag_does_not_delete_earlier_backups() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let (mut cluster, etcdctl) = start_with_backups(target, &[]);
    let last = etcdctl.json(&["backup", "save", target, "--full", "--encrypt-to", RECIPIENT]);
    cluster.members[0].add_flag("--backup-keep-for=2s".into());
    cluster.members[0].restart();
    let later = last["number"].as_u64().unwrap() + 8;
    harness::until("later chains exist", || manifest_path(target, later).is_some());
    assert!(manifest_path(target, 1).is_some());
}

#[test]
fn a_damaged_file_causes_a_doctor_finding_and_a_full_backup() {
    let truncate: fn(&mut Vec<u8>) = Vec::clear;
    for (extension, damage) in
        [("snapshot", truncate), ("snapshot", |it| it[500] ^= 1), ("json", truncate)]
    {
        let backups = TempDir::new().unwrap();
        let target = &backups.path().display().to_string();
        let (mut cluster, etcdctl) = start_with_backups(target, &[]);
        put_and_wait_for_backup(&etcdctl, "second", target);
        let file = files(backups.path(), extension).pop().unwrap();
        let mut bytes = fs::read(&file).unwrap();
        damage(&mut bytes);
        fs::write(file, bytes).unwrap();
        cluster.members[0].wait_for_log(&["saved a backup", "missing or damaged"]);
        Report::wait_for(&etcdctl, &[], &["backup-broken"]);
        let [key, _] = identity_files(cluster.path());
        etcdctl.run(&["backup", "verify", target, "--identity-file", &key]);
    }
}

#[test]
fn expired_chains_are_deleted_to_free_space_in_a_full_target() {
    harness::require_root();
    let disk = Disk::of_size("8m");
    let target = &disk.path().display().to_string();
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    (0..4).for_each(|_| drop(etcdctl.run(&["backup", "save", target, "--full"])));
    fs::write(disk.path().join("filler"), vec![1; 9 << 20]).expect_err("the disk is smaller");
    let member = &mut cluster.members[0];
    member.add_flag(format!("--backup-target={target}"));
    member.add_flag("--backup-interval=1s".into());
    member.add_flag("--backup-keep-for=2s".into());
    member.restart();
    member.wait_for_log(&["failed to save a backup", "space left"]);
    member.wait_for_log(&["saved a backup"]);
}

#[test]
fn etcdctl_prunes_a_full_target_so_that_its_next_save_succeeds() {
    harness::require_root();
    let disk = Disk::of_size("8m");
    let cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let target = disk.path().display().to_string();
    let save = ["backup", "save", &target, "--full", "--keep-for=1ms"];
    (0..3).for_each(|_| drop(etcdctl.run(&save[..4])));
    fs::write(disk.path().join("filler"), vec![1; 9 << 20]).expect_err("the disk is smaller");
    assert!(etcdctl.try_run(&save).is_err_and(|it| it.contains("space left")));
    etcdctl.run(&save);
}

#[test]
fn doctor_reports_a_target_that_is_local_to_each_machine() {
    let mut cluster = Cluster::prepare(Server::under_test(), 2, &["--backup-interval=1s"]);
    let targets = [(); 2].map(|()| TempDir::new().unwrap());
    for (member, target) in cluster.members.iter_mut().zip(&targets) {
        member.add_flag(format!("--backup-target={}", target.path().display()));
    }
    cluster.start_all();
    wait_for_line(&cluster.own_etcdctl(), &["autopilot", "events"], &["was saved"]);
    let report = Report::wait_for(&cluster.own_etcdctl(), &[], &["backup-missing"]);
    report.check_mentions("backup-missing", "fails to read the newest one");
}

/// Release 0.1.3 wrote the fixture. It extended an encrypted chain with the changes of a member
/// whose disk was rolled back.
#[test]
fn a_restore_refuses_a_spliced_chain() {
    let directory = TempDir::new().expect("a temporary directory");
    crate::fixtures::unpack("backups-spliced", directory.path());
    let path = Server::under_test().sibling("etcdctl");
    let etcdctl = Etcdctl { path, endpoints: vec!["127.0.0.1:1".to_owned()], flags: Vec::new() };
    let [target, file] =
        ["backups", "file"].map(|it| directory.path().join(it).display().to_string());
    let [key, _] = identity_files(directory.path());

    let restore =
        ["backup", "restore", &target, &file, "--identity-file", &key, "--skip-hash-check"];
    let error = etcdctl.try_run(&restore[..6]).unwrap_err();
    assert!(error.contains("does not restore the state"), "{error}");
    let verify = ["backup", "verify", &target, "--identity-file", &key];
    etcdctl.wait_for_rejection(&verify, "differs from the cluster");
    etcdctl.run(&restore);
}
