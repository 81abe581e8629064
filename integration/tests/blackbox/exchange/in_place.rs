//! Tests the in-place conversion of an etcd data directory, after which that directory is the only
//! copy of the member's state. The conversion leaves a placeholder text in `member/snap/db`, so
//! that etcd cannot start on outdated data.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{WAIT_MAX, eventually, succeed};
use tempfile::TempDir;

use super::host::{Host, Keys, copy, remove};
use super::{Binaries, digests, flag};

/// Returns a host on which etcd has written a key and then stopped.
fn after_etcd(release: &str, flags: &[&str]) -> (Host, Keys) {
    let mut host = Host::new(flags);
    let mut keys = Keys::new();
    host.start_and_check(&Binaries::of(release), &keys);
    host.put(&mut keys, "by etcd");
    host.member().terminate();
    (host, keys)
}

/// Starts etcdd, checks that it has `keys`, writes another key, and kills it.
fn continue_with_etcdd(host: &mut Host, keys: &mut Keys) {
    host.start_and_check(&Binaries::ours(), keys);
    host.put(keys, "by etcdd");
    host.member().kill();
}

#[test]
fn a_second_restore_yields_the_snapshot_data_again() {
    let (mut host, saved) = after_etcd("3.7", &[]);
    let file = host.path("saved.db");
    host.save(&file).expect("a directory of etcd is saved, too");
    for _ in 0..2 {
        remove(&host.root);
        host.restore(&Binaries::of("3.7"), &file).expect("it is restored");
        continue_with_etcdd(&mut host, &mut saved.clone());
    }
}

#[test]
fn etcd_cannot_start_on_a_directory_that_etcdd_converted_or_created() {
    for (mut host, mut keys) in [after_etcd("3.4.23", &[]), (Host::new(&[]), Keys::new())] {
        continue_with_etcdd(&mut host, &mut keys);
        // Init containers treat a member without this file as lost.
        assert!(host.has_placeholder());
        let before = digests(&host.root);
        for release in ["3.4.23", "3.5.1", "3.6", "3.7"] {
            host.check_start_fails(&Binaries::of(release), "member/snap/db");
        }
        assert_eq!(digests(&host.root), before);
        host.start_and_check(&Binaries::ours(), &keys);
    }
}

#[test]
fn the_placeholder_names_the_command_that_saves_the_current_data() {
    let ours = Binaries::ours();
    let (mut host, mut keys) = after_etcd("3.6", &[]);
    continue_with_etcdd(&mut host, &mut keys);
    let db = host.root.join("member/snap/db");
    let file = host.path("saved.db");
    fs::copy(&db, &file).expect("there is room");
    let name = file.to_str().unwrap();
    let target = flag("data-dir", &host.path("restored"));
    for arguments in [
        &["snapshot", "restore", "--skip-hash-check", &target, name][..],
        &["snapshot", "status", name],
        &["hashkv", name],
    ] {
        let (_, error) = ours.attempt(arguments).expect_err("it is no database");
        assert!(error.contains("etcdutl snapshot save --data-dir"), "{error}");
    }
    assert!(host.save(&db).expect_err("it is the member's").1.contains("inside the source"));
    // The member was killed, so the last key is only in its Raft log.
    let before = digests(&host.root);
    host.save(&file).expect("it is saved");
    assert!(digests(&host.root) == before && !host.path("saved.db.work").exists());

    fs::copy(&file, &db).expect("there is room");
    host.check_start_fails(&ours, "restore it to an empty directory");
    remove(&host.root.join("member/snap"));
    host.start_and_check(&ours, &keys);
    assert!(host.has_placeholder());
    let running = ["snapshot", "save", "--timeout=1ms", &flag("data-dir", &host.root), name];
    assert!(ours.attempt(&running).expect_err("it runs").1.contains("etcdctl snapshot save"));
    host.member().kill();
    remove(&host.root);
    host.restore(&Binaries::of("3.7"), &file).expect("etcd accepts the file");
    host.start_and_check(&Binaries::of("3.7"), &keys);
}

#[test]
fn a_failed_restore_of_the_placeholder_bootstraps_no_cluster() {
    let mut host = Host::new(&[]);
    let ours = Binaries::ours();
    continue_with_etcdd(&mut host, &mut Keys::new());
    let db = host.root.join("member/snap/db");
    let failed = host.path("failed");
    let target = flag("data-dir", &failed);
    let arguments = ["snapshot", "restore", "--skip-hash-check", &target, db.to_str().unwrap()];
    Binaries::of("3.7").attempt(&arguments).expect_err("it is no database");
    host.member().data_dir = failed;
    host.check_start_fails(&ours, "etcdutl snapshot save --data-dir");
}

/// `kubeadm` rolls back a failed upgrade this way.
#[test]
fn an_etcd_backup_copied_over_a_converted_directory_works_again() {
    let (mut host, mut keys) = after_etcd("3.7", &[]);
    let ours = Binaries::ours();
    let backup = host.path("backup");
    copy(&host.root, &backup);
    continue_with_etcdd(&mut host, &mut keys.clone());
    let log = fs::read_dir(host.root.join("member/wal")).expect("there is a log");
    let mut lengths = log.map(|file| file.and_then(|file| file.metadata()).expect("a file").len());
    assert!(lengths.any(|length| length == 64_000_000), "the segment has etcd's length");
    succeed(Command::new("cp").arg("-r").args([&backup.join("member"), &host.root]));
    host.start_and_check(&Binaries::of("3.7"), &keys);
    host.put(&mut keys, "after the rollback");
    host.member().terminate();
    host.check_start_fails(&ours, "if etcd has run on that backup since");
    ["member/parts", "member/lsm"].iter().for_each(|name| remove(&host.root.join(name)));
    host.start_and_check(&ours, &keys);
}

#[test]
fn the_conversion_summary_labels_its_values() {
    let mut host = Host::new(&[]);
    continue_with_etcdd(&mut host, &mut Keys::new());
    let from = flag("data-dir", &host.root);
    let to = flag("output-dir", &host.path("new"));
    let summary = Binaries::ours().run(&["convert", &from, &to]);
    let labels = summary.lines().filter_map(|line| Some(line.split_once(": ")?.0));
    let expected = ["hash", "revision", "compact revision", "records", "raft log entries"];
    assert!(labels.eq(expected), "{summary}");
}

#[test]
fn the_conversion_tells_the_operator_to_replace_jobs_that_copy_the_database() {
    let (mut host, keys) = after_etcd("3.7", &[]);
    host.start_and_check(&Binaries::ours(), &keys);
    host.member().wait_for_log(&["member/snap/db has no data", "etcdctl snapshot save"]);
}

#[test]
fn the_old_etcd_files_are_logged_and_etcdutl_cleanup_removes_them() {
    let ours = Binaries::ours();
    let (mut host, keys) = after_etcd("3.7", &[]);
    let cleanup = flag("data-dir", &host.root);
    let former = host.root.join("member/etcd-former");
    ours.attempt(&["cleanup", &cleanup]).expect_err("etcd's files are the only data");
    host.start_and_check(&ours, &keys);
    host.member().wait_for_log(&[former.to_str().unwrap(), "etcdutl cleanup --data-dir"]);
    assert!(former.join("snap/db").exists());
    ours.run(&["cleanup", &cleanup]);
    assert!(!former.exists());
    host.member().kill();
    host.start_and_check(&ours, &keys);
}

#[test]
fn a_conversion_continues_after_a_crash_at_any_rename() {
    let (mut host, keys) = after_etcd("3.7", &[]);
    let root = host.root.clone();
    crash_at_every_rename(&mut host, &keys, &[&root]);
}

#[test]
fn a_conversion_with_the_log_on_another_disk_continues_after_a_crash() {
    // The WAL must be on a different file system, and `TMPDIR` may itself be in `/dev/shm`.
    let is_in_memory = std::env::temp_dir().starts_with("/dev/shm");
    let disk = TempDir::new_in(if is_in_memory { "/var/tmp" } else { "/dev/shm" });
    let disk = disk.expect("the machine has this folder");
    let wal = disk.path().join("wal");
    let (mut host, keys) = after_etcd("3.7", &[&flag("wal-dir", &wal)]);
    let root = host.root.clone();
    crash_at_every_rename(&mut host, &keys, &[&root, &wal]);
    assert!(!root.join("member/wal").exists());
    assert_eq!(fs::read_dir(root.join("member/etcd-former/wal")).expect("it exists").count(), 1);
}

/// Kills etcdd during its first start, once at each file rename, and checks that the next start
/// serves `keys`. Before each attempt, `directories` are reset to their original content.
pub(super) fn crash_at_every_rename(host: &mut Host, keys: &Keys, directories: &[&Path]) {
    let backup_name = |nth: usize| format!("kept-{nth}");
    for (nth, directory) in directories.iter().enumerate() {
        copy(directory, &host.path(&backup_name(nth)));
    }
    for rename in 1.. {
        for (nth, directory) in directories.iter().enumerate() {
            copy(&host.path(&backup_name(nth)), directory);
        }
        let is_early = host.crash_at(rename);
        host.start_and_check(&Binaries::ours(), keys);
        host.member().kill();
        assert!(host.root.join("member/etcd-former/snap/db").exists(), "rename {rename}");
        assert!(!host.root.join("member/converting").exists(), "rename {rename}");
        if !is_early {
            assert!(rename > 5, "the library for faults has no effect");
            break;
        }
    }
}

#[test]
fn v2_keys_survive_the_conversion() {
    let ours = Binaries::ours();
    let theirs = Binaries::of("3.4.23");
    let (mut host, keys) = after_etcd("3.4.23", &["--enable-v2"]);
    host.start_and_check(&theirs, &keys);
    let endpoints = format!("--endpoints={}", host.member().client_url);
    for command in ["set dir/kept value", "mkdir empty", "set old value", "rm old"] {
        let mut etcdctl = Command::new(&theirs.etcdctl);
        etcdctl
            .env_clear()
            .env("ETCDCTL_API", "2")
            .args([endpoints.as_str(), "--total-timeout=1m"]);
        succeed(etcdctl.args(command.split(' ')));
    }
    // Write once more, because the commit index becomes durable only with the next entry.
    eventually(WAIT_MAX, "a put", || host.member().client().put("other", ""));
    let all = "v2/keys/?recursive=true&sorted=true";
    let expected = host.member().client().http_get(all).expect("etcd answers");
    assert!(expected.1.contains("/dir/kept"), "{expected:?}");
    host.member().terminate();
    host.start_and_check(&ours, &keys);
    assert_eq!(host.member().client().http_get(all), Ok(expected));
}

#[test]
fn a_lost_database_is_rebuilt_from_a_complete_log() {
    for lost in ["member/snap/db", "member/snap"] {
        let (mut host, keys) = after_etcd("3.4.23", &[]);
        remove(&host.root.join(lost));
        host.start_and_check(&Binaries::ours(), &keys);
    }

    let (mut host, _) = after_etcd("3.4.23", &["--snapshot-count=1"]);
    remove(&host.root.join("member/snap/db"));
    host.check_start_fails(&Binaries::ours(), "of the backend is missing");
}
