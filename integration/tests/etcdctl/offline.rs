//! Tests of `--snapshot` and `--data-dir`, with which `etcdctl` reads files instead of a cluster.

use std::fs;
use std::io::Read;
use std::process::Stdio;

use harness::{WAIT_MAX, eventually};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::process::{Member, run};

/// A member, and a snapshot from before its key `/a/lost` was deleted.
struct SnapshotFixture {
    member: Member,
    file: String,
    temp_dir: TempDir,
}

impl SnapshotFixture {
    fn new() -> Self {
        let member = Member::start();
        let temp_dir = TempDir::new().expect("TMPDIR is writable");
        let file = temp_dir.path().join("old.db").display().to_string();
        member.stdout_of(&["put", "/a/kept", "1"]);
        member.stdout_of(&["put", "/a/lost", "22"]);
        member.stdout_of(&["snapshot", "save", &file]);
        member.stdout_of(&["del", "/a/lost"]);
        Self { member, file, temp_dir }
    }
}

#[test]
fn a_deleted_key_is_found_in_a_snapshot() {
    let SnapshotFixture { member, file, .. } = &SnapshotFixture::new();
    let file = file.as_str();
    assert_eq!(member.stdout_of(&["get", "/a/lost"]), "");
    assert_eq!(member.stdout_of(&["--snapshot", file, "get", "/a/lost"]), "/a/lost\n22\n");
    assert_eq!(member.stdout_of(&["get", "/a/lost", "--snapshot", file, "--rev=2"]), "");
    let ignored_flags = ["get", "/a/lost", "--snapshot", file, "--command-timeout=1ns", "--user=u"];
    assert_eq!(member.stdout_of(&ignored_flags), "/a/lost\n22\n");
    assert_eq!(
        member.stdout_of(&["--snapshot", file, "export", "/a/l"]),
        "{\"key\":\"/a/lost\",\"value\":\"22\"}\n"
    );
    assert_eq!(
        member.stdout_of(&["--snapshot", file, "tree", "--depth=0"]),
        "(all keys)  [2 keys, 17 B]\n"
    );
    assert!(member.stdout_of(&["--snapshot", file, "du", "/a/"]).contains("/a/lost\n"));
}

#[test]
fn diff_compares_files_with_clusters_and_with_files() {
    let SnapshotFixture { member, file, temp_dir } = &SnapshotFixture::new();
    let newer = temp_dir.path().join("new.db").display().to_string();
    member.stdout_of(&["snapshot", "save", &newer]);
    let removed = "- /a/lost  [2 B]\n";
    let added = "+ /a/lost  [2 B]\n";
    let from_file =
        |rest: &[&str]| member.stdout_of(&[&["diff", "--snapshot", file][..], rest].concat());
    assert_eq!(from_file(&["--to-endpoints", &member.endpoint]), removed);
    assert_eq!(from_file(&["--to-snapshot", &newer]), removed);
    assert_eq!(from_file(&["--from-rev=2"]), added);
    assert_eq!(member.stdout_of(&["diff", "--to-snapshot", file]), added);
}

#[test]
fn the_directory_of_a_stopped_member_is_read() {
    let mut fixture = SnapshotFixture::new();
    let directory = fixture.member.stop().display().to_string();
    let SnapshotFixture { member, file, .. } = &fixture;
    assert_eq!(
        member.stdout_of(&["--data-dir", &directory, "get", "/a/", "--prefix"]),
        "/a/kept\n1\n"
    );
    let diff = member.stdout_of(&["diff", "--snapshot", file, "--to-data-dir", &directory]);
    assert_eq!(diff, "- /a/lost  [2 B]\n");

    let log = fixture.temp_dir.path().join("log").display().to_string();
    fs::rename(format!("{directory}/member/wal"), &log).expect("the log exists");
    let refused = member.run_etcdctl(&["--data-dir", &directory, "get", "/a/kept"]);
    assert!(refused.code == Some(1) && refused.err.contains("--wal-dir"), "{refused:?}");
    let old = ["--data-dir", directory.as_str(), "--wal-dir", log.as_str(), "diff", "--from-rev=3"];
    let new = ["--to-data-dir", directory.as_str(), "--to-wal-dir", log.as_str()];
    assert_eq!(member.stdout_of(&[&old[..], &new[..]].concat()), diff);
}

#[test]
fn the_temporary_copy_is_removed_however_the_command_exits() {
    let SnapshotFixture { member, file, .. } = &SnapshotFixture::new();
    // This value does not fit into a pipe buffer, so a command that prints it blocks until it is
    // read.
    assert_eq!(run(member.command(&["put", "large"]), &"x".repeat(1_200_000)).code, Some(0));
    member.stdout_of(&["snapshot", "save", file]);
    let temporary = TempDir::new().expect("TMPDIR is writable");
    let copies = || fs::read_dir(temporary.path()).expect("the folder exists").count();
    let get = |arguments: &[&str]| {
        let mut command = member.command(&["--snapshot", file, "get"]);
        command.args(arguments).env("TMPDIR", temporary.path());
        command
    };
    assert_eq!((run(get(&["/a/kept"]), "").code, copies()), (Some(0), 0));
    assert_eq!((run(get(&["/a/kept", "--rev=99"]), "").code, copies()), (Some(1), 0));
    for (signal, code) in [(None, 141), (Some(Signal::TERM), 143)] {
        let mut child = get(&["large"]).stdout(Stdio::piped()).spawn().expect("etcdctl starts");
        child.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("there is output");
        assert_eq!(copies(), 1);
        match signal {
            Some(signal) => kill_process(Pid::from_child(&child), signal).expect("it runs"),
            None => child.stdout = None,
        }
        eventually(WAIT_MAX, "the end", || child.try_wait().expect("it is a child").ok_or("runs"));
        assert_eq!((child.wait().expect("it has ended").code(), copies()), (Some(code), 0));
    }
}

#[test]
fn a_write_to_a_file_changes_neither_the_file_nor_the_cluster() {
    let SnapshotFixture { member, file, .. } = &SnapshotFixture::new();
    let before = fs::read(file).expect("the snapshot exists");
    for command in [
        &["put", "/a/kept", "2"][..],
        &["del", "/a/kept"],
        &["import", "-"],
        &["user", "get", "root"],
    ] {
        for flag in ["--snapshot", "--data-dir"] {
            let outcome = member.run_etcdctl(&[&[flag, file.as_str()][..], command].concat());
            assert_eq!(outcome.code, Some(1), "{command:?}");
            assert!(outcome.err.contains("are read-only"), "{}", outcome.err);
        }
    }
    let restore = member.run_etcdctl(&["snapshot", "restore", file, "--data-dir", file]);
    assert!(restore.err.starts_with("Error: unknown flag: --data-dir\nUsage:"), "{restore:?}");
    assert_eq!(member.stdout_of(&["get", "/a/kept"]), "/a/kept\n1\n");
    assert!(fs::read(file).expect("the snapshot exists") == before);
}

#[test]
fn a_damaged_or_missing_snapshot_is_an_error() {
    let SnapshotFixture { member, file, .. } = &SnapshotFixture::new();
    let refused = || {
        let outcome = member.run_etcdctl(&["--snapshot", file, "get", "/a/kept"]);
        assert_eq!((outcome.code, outcome.out.len()), (Some(1), 0), "{}", outcome.err);
        assert!(
            outcome.err.starts_with("Error: ") && outcome.err.contains("old.db"),
            "{outcome:?}"
        );
    };
    let mut bytes = fs::read(file).expect("the snapshot exists");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    for content in [&bytes[..], &bytes[..100]] {
        fs::write(file, content).expect("the snapshot is writable");
        refused();
    }
    fs::remove_file(file).expect("the snapshot exists");
    refused();
}

#[test]
fn conflicting_sources_are_rejected_and_the_environment_cannot_select_a_file() {
    let SnapshotFixture { member, file, .. } = &SnapshotFixture::new();
    let file = file.as_str();
    let endpoint = member.endpoint.as_str();
    for arguments in [
        &["get", "k", "--snapshot", file, "--data-dir", file][..],
        &["get", "k", "--snapshot", file, "--endpoints", endpoint],
        &["get", "k", "--snapshot="],
        &["get", "k", "--wal-dir", file],
        &["get", "k", "--data-dir", file, "--wal-dir="],
        &["diff", "--to-snapshot", file, "--to-endpoints", endpoint],
        &["diff", "--to-snapshot", file, "--to-user=root:x"],
    ] {
        assert_eq!(member.run_etcdctl(arguments).code, Some(128), "{arguments:?}");
    }
    let mut command = member.command(&["get", "/a/", "--prefix"]);
    command.env("ETCDCTL_SNAPSHOT", file).env("ETCDCTL_DATA_DIR", file);
    let outcome = run(command, "");
    assert_eq!((outcome.code, outcome.out), (Some(0), b"/a/kept\n1\n".to_vec()));
    assert_eq!(outcome.err.matches("unrecognized environment variable").count(), 2);
}
