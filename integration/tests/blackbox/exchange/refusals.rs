//! Tests restores and conversions with damaged files, full disks and interruptions. They must lose
//! no data, and leave no partial result that a server would open.

use std::fs;
use std::path::Path;
use std::process::Command;

use fastrand::Rng;
use integration::{Cluster, Process, WAIT_MAX};

use super::host::copy;
use super::{Binaries, digests, flag, start_and_check, write_history};
use crate::disk_full::Disk;
use crate::gateway;

#[test]
fn a_bad_snapshot_file_is_named_in_the_error_and_leaves_no_directory() {
    let ours = Binaries::ours();
    let cluster = ours.start(1);
    write_history(&cluster, &mut Rng::with_seed(5));
    let file = ours.save(&cluster);
    let intact = fs::read(&file).expect("it was saved");
    let changed = |from: &[u8], to: &[u8]| {
        let at = intact.windows(from.len()).rposition(|bytes| bytes == from).expect("it is there");
        [&intact[..at], to, &intact[at + to.len()..]].concat()
    };
    let mut zeroed = intact.clone();
    zeroed[2 * 4096..intact.len() / 2].fill(0);
    let checked = "--skip-hash-check=false";
    let unchecked = "--skip-hash-check";
    let target = cluster.path().join("new");
    for (content, check, expected) in [
        (Vec::new(), unchecked, "empty"),
        (b"no database\n".repeat(1000), unchecked, "not a"),
        (intact[..intact.len() / 2].to_vec(), unchecked, "truncated"),
        (intact[..intact.len() - 32].to_vec(), checked, "snapshot missing hash"),
        (changed(b"last", b"lost"), checked, "expected sha256"),
        (changed(b"\x0a\x04last", b"\x0a\x7f"), unchecked, "its KeyValue is malformed"),
        (changed(b"3.6.0", b"3.9.0"), unchecked, "version \"3.9.0\" is not supported"),
        (zeroed, unchecked, "page "),
    ] {
        fs::write(&file, content).expect("there is room");
        let arguments = ["snapshot", "restore", &file, check, &flag("data-dir", &target)];
        let (code, error) = ours.attempt(&arguments).expect_err(expected);
        assert!(code == Some(1) && error.contains(expected) && error.contains(&file), "{error}");
        assert!(!target.exists(), "{error}");
    }
}

#[test]
fn an_etcd_directory_is_converted_once_and_only_if_it_is_intact() {
    let ours = Binaries::ours();
    let theirs = Binaries::of("3.7");
    let mut random = Rng::with_seed(6);
    let mut cluster = theirs.start(1);
    let content = write_history(&cluster, &mut random);
    let old = cluster.members[0].data_dir.clone();
    let new = old.join("member/converting");
    let mut second = Cluster::prepare(&ours.server, 1, &[]);
    second.members[0].data_dir.clone_from(&old);
    second.members[0].spawn();
    second.members[0].wait_for_log(&["is in use by another process; waiting"]);
    second.members[0].kill();
    cluster.terminate(0);

    cluster.members[0].replace_binary(&ours.server);
    for name in ["snap/db", "wal/0000000000000000-0000000000000000.wal"] {
        let path = old.join("member").join(name);
        let intact = fs::read(&path).expect("etcd wrote it");
        let mut damaged = intact.clone();
        damaged[8192..200_000].fill(0x55);
        fs::write(&path, damaged).expect("there is room");
        cluster.members[0].fail_to_start(&[path.to_str().unwrap()]);
        assert!(!new.exists());
        fs::write(&path, intact).expect("there is room");
    }
    let backup = cluster.path().join("kept");
    copy(&old, &backup);
    for step in ["copying the source", "writing the new database", "verifying"] {
        let member = &mut cluster.members[0];
        member.spawn();
        member.wait_for_log(&[step]);
        member.kill();
        start_and_check(&mut cluster, &content);
        cluster.members[0].kill();
        copy(&backup, &old);
    }
    cluster.start_all();
    let later = write_history(&cluster, &mut random);
    cluster.members[0].kill();
    start_and_check(&mut cluster, &later);
}

#[test]
fn both_servers_reject_the_output_of_an_interrupted_command_until_it_is_rerun() {
    let ours = Binaries::ours();
    let theirs = Binaries::of("3.7");
    let mut cluster = ours.start(1);
    let content = write_history(&cluster, &mut Rng::with_seed(7));
    let file = ours.save(&cluster);
    cluster.terminate(0);
    let from = flag("data-dir", &cluster.members[0].data_dir);
    let new = cluster.path().join("new");
    cluster.members[0].data_dir.clone_from(&new);
    for (arguments, owner) in [
        (["snapshot", "restore", &file, &flag("data-dir", &new)], &ours),
        (["convert", "--to=etcd", &from, &flag("output-dir", &new)], &theirs),
    ] {
        integration::eventually(WAIT_MAX, "a kill in the middle", || {
            let mut process = Process::spawn(Command::new(&ours.etcdutl).args(arguments), None);
            process.wait_for_line("writing the new database", WAIT_MAX).expect("it shows progress");
            process.kill();
            if new.join("proxy").exists() && new.join("member/parts").exists() {
                return Ok(());
            }
            fs::remove_dir_all(&new).expect("it was made");
            Err("the command had ended")
        });
        for (binaries, text) in [(&ours, "is not finished"), (&theirs, "invalid datadir")] {
            cluster.members[0].replace_binary(&binaries.server);
            cluster.members[0].fail_to_start(&[text]);
        }
        ours.run(&arguments);
        assert!(ours.attempt(&arguments).expect_err("it exists").1.contains("not empty"));
        cluster.members[0].replace_binary(&owner.server);
        start_and_check(&mut cluster, &content);
        cluster.members[0].kill();
        cluster.members[0].wipe();
    }
}

#[test]
fn a_full_disk_leaves_no_partial_output() {
    harness::require_root();
    let ours = Binaries::ours();
    let theirs = Binaries::of("3.7");
    let volume = Disk::new();
    let small = Disk::of_size("40k");
    let mut cluster = Cluster::prepare(&theirs.server, 1, &super::FLAGS);
    volume.path().clone_into(&mut cluster.members[0].data_dir);
    cluster.start_all();
    super::Session::new(&cluster.members[0]).enable_auth();
    let content = write_history(&cluster, &mut Rng::with_seed(8));
    let file = ours.save(&cluster);
    cluster.terminate(0);

    // The directory is a mount point, so it cannot be renamed.
    let old = volume.path().join("member");
    let new = volume.path().join("member/lsm");
    let before = digests(&old);
    let from = flag("data-dir", volume.path());
    volume.fill();
    assert!(ours.attempt(&["defrag", &from]).expect_err("it is full").1.contains("no space left"));
    cluster.members[0].replace_binary(&ours.server);
    cluster.members[0].fail_to_start(&["no space left"]);
    assert!(!new.exists() && digests(&old) == before);
    volume.free_space();
    start_and_check(&mut cluster, &content);
    assert!(new.exists());
    cluster.terminate(0);

    let is_empty = |path: &Path| fs::read_dir(path).expect("it exists").next().is_none();
    for arguments in [
        ["snapshot", "restore", &file, &flag("data-dir", small.path())],
        ["convert", "--to=etcd", &from, &flag("output-dir", small.path())],
    ] {
        let (_, error) = ours.attempt(&arguments).expect_err("the disk is too small");
        assert!(error.contains(small.path().to_str().unwrap()), "{error}");
        assert!(is_empty(small.path()), "{error}");
    }
}

#[test]
fn a_permission_with_an_empty_key_from_etcd_3_4_gives_no_access() {
    let mut cluster = Cluster::start_server(&Binaries::of("3.4.23").server, 1, &super::FLAGS);
    let url = cluster.members[0].client_url.clone();
    for (path, request) in [
        ("auth/role/add", r#"{"name":"all"}"#),
        ("auth/role/grant", r#"{"name":"all","perm":{"permType":"READWRITE","range_end":"AA=="}}"#),
        ("auth/user/add", r#"{"name":"ann","password":"a"}"#),
        ("auth/user/grant", r#"{"user":"ann","role":"all"}"#),
    ] {
        gateway::call(&url, path, request);
    }
    gateway::log_in(&url);
    let is_denied = |cluster: &Cluster| {
        for command in [&["get", "a"][..], &["del", "--from-key", "a"], &["put", "a", "1"]] {
            let done = cluster.etcdctl("3.5.1").try_run(&[&["--user=ann:a"], command].concat());
            assert!(done.as_ref().is_err_and(|it| it.contains("permission denied")), "{done:?}");
        }
    };
    is_denied(&cluster);
    cluster.terminate(0);
    cluster.members[0].replace_binary(&Binaries::ours().server);
    cluster.start_all();
    is_denied(&cluster);
    assert_eq!(cluster.etcdctl("3.5.1").run(&["--user=root:r", "get", "a"]), "");
}
