//! Tests that data written by earlier releases opens without loss. The data is in archives in
//! `integration/fixtures`. Release 0.1.1 wrote these:
//!
//! - `format-2-cluster`: three members with users, a lease, a long key and a compaction. Their peer
//!   URLs are Unix sockets in the current directory. `m2` lacks the last put; the others were
//!   killed.
//! - `format-2-moved`: the etcd 3.6 data directory `m0`, and its converted copy in the separate
//!   directory `m0.etcdd`, which has later writes.
//!
//! Release 0.1.2 wrote these, and was then killed:
//!
//! - `format-3-member`: one member with a prefix quota, per-user limits, and v2 keys.
//! - `format-3-open`: a mixed cluster. `m0` ran etcd 3.6, and `m1` was converted to etcdd.
//! - `format-3-journal`: a PostgreSQL dump of a journal, with a checkpoint and later entries.
//!
//! Release 0.1.4 wrote `format-3-timelines`, at command level 12. `m0` was started with
//! `--force-new-cluster` and then killed, with writes in its redo file and the flag still set. It
//! has fenced `m1`.
//!
//! Release 0.1.5 wrote `format-3-ledger`, at command level 13. `m0` saved a full and an incremental
//! backup into `backups`, wrote one more key, and was killed.

use std::fs::{self, File};
use std::time::SystemTime;

use integration::postgres::Postgres;
use integration::{Cluster, Etcdctl, Server, Tools, WAIT_MAX, eventually};

use super::history::AS_ROOT;
use super::host::{Host, Keys, has_placeholder};
use super::in_place::crash_at_every_rename;
use super::{Binaries, flag};
use crate::doctor::Report;
use crate::fixtures::{check_hash, unpack};

/// Unpacks an archive, and returns its cluster without starting it.
pub(crate) fn unpack_cluster(name: &str, members: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(&Binaries::ours().server, members, flags);
    let directory = cluster.path().to_owned();
    unpack(name, &directory);
    for member in &mut cluster.members {
        member.peer_url = format!("unix://{}:2380", member.name);
        member.remove_flags("--initial-cluster=");
        member.set_launcher(&["env", "-C", directory.to_str().expect("temporary paths are UTF-8")]);
    }
    cluster
}

#[test]
fn quotas_rate_limits_and_v2_keys_are_preserved() {
    let mut cluster = unpack_cluster("format-3-member", 1, &["--enable-v2"]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    check_hash(&etcdctl, 4, 881_419_417);
    let quotas = etcdctl.run(&["quota", "list"]);
    assert_eq!(quotas, "\"/tenant/\": bytes 24 B of 1.0 MB, keys 2 of 2\n");
    let refusal = etcdctl.try_run(&["put", "/tenant/c", "x"]).expect_err("the quota is reached");
    assert!(refusal.contains("quota"), "{refusal}");
    assert_eq!(etcdctl.run(&["limit", "list"]), "\"ann\": requests per second 100, watchers 5\n");
    for (path, text) in [
        ("dir/key", r#""value":"new""#),
        ("dir/lasting", r#""value":"long","expiration":"2122-"#),
        ("empty", r#""dir":true"#),
        ("last", r#""value":"four","modifiedIndex":8"#),
        ("dir/key?wait=true&waitIndex=1", r#""value":"old""#),
    ] {
        let page = cluster.members[0].client().http_get(&format!("v2/keys/{path}"));
        assert!(matches!(&page, Ok((200, node)) if node.contains(text)), "{path}: {page:?}");
    }
}

/// Below level 9, the hash differs at a revision that deletes all keys and recreates one.
#[test]
fn finishing_an_upgrade_corrects_the_hash_and_continues_backups() {
    let mut cluster = unpack_cluster("format-3-member", 1, &[]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    let status = etcdctl.run(&["upgrade", "status"]);
    assert!(status.contains("waiting: "), "{status}");
    assert!(status.contains("next: `etcdctl upgrade finish`"), "{status}");
    etcdctl.run(&["put", "a", "1"]);
    etcdctl.run(&["put", "a", "2"]);
    etcdctl.run(&["compact", "6", "--physical"]);
    etcdctl.run_with_input(&["txn"], "\ndel \"\" --from-key\nput a 3\n\n\n");
    let old_hash = etcdctl.run(&["endpoint", "hashkv"]);
    let target = cluster.path().join("backups");
    let target = target.to_str().expect("the path is text");
    etcdctl.run(&["backup", "save", target]);

    Report::wait_for(&etcdctl, &[], &["upgrade-unfinished"]).follow("upgrade-unfinished", "finish");
    cluster.members[0].wait_for_log(&["updated command level"]);
    assert_ne!(etcdctl.run(&["endpoint", "hashkv"]), old_hash);
    etcdctl.run(&["backup", "verify", target]);
    etcdctl.run(&["put", "later", ""]);
    etcdctl.run(&["backup", "save", target]);
    assert!(etcdctl.run(&["backup", "list", target]).contains("the format has changed"));
}

#[test]
fn the_redo_file_force_token_and_fence_of_release_0_1_4_are_preserved() {
    let mut cluster = unpack_cluster("format-3-timelines", 2, &[]);
    // Without the Raft log, the writes up to revision 59 are only in the redo file.
    let directory = cluster.path().to_owned();
    let forced = &mut cluster.members[0];
    let no_log = flag("wal-dir", &directory.join("none"));
    let file = directory.join("salvaged.db");
    let data_dir = flag("data-dir", &forced.data_dir);
    Binaries::ours().run(&["snapshot", "salvage", &data_dir, &no_log, file.to_str().unwrap()]);
    let status = Binaries::ours().run(&["snapshot", "status", file.to_str().unwrap()]);
    assert_eq!(status.split(", ").nth(1), Some("59"), "{status}");

    forced.add_flag("--force-new-cluster".into());
    forced.start();
    forced.wait_for_log(&["--force-new-cluster-again=tc8de9372"]);
    forced.kill();
    cluster.members[1].fail_to_start(&["this member is fenced"]);
    cluster.members[0].start();
    check_hash(&cluster.own_etcdctl().to(&cluster.endpoints()[..1]), 65, 3_993_991_816);
}

#[test]
fn the_backups_and_the_ledger_of_release_0_1_5_are_continued() {
    let mut cluster = unpack_cluster("format-3-ledger", 1, &[]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    let target = cluster.path().join("backups");
    let target = target.to_str().expect("the path is text");
    check_hash(&etcdctl, 4, 3_697_443_389);
    let save = || etcdctl.run(&["backup", "save", target]);
    assert!(save().ends_with("full (the upgrade is not finished)\n"));
    let flat = fs::read_to_string(format!("{target}/backup-0000000003.json")).expect("it is flat");
    assert!(flat.starts_with(r#"{"format":4,"#), "{flat}");
    etcdctl.run(&["upgrade", "finish"]);
    assert!(save().ends_with("full (the format has changed)\n"));
    assert!(save().ends_with("changes\n"));
    for number in ["--number=2", "--number=3", "--number=4"] {
        etcdctl.run(&["backup", "verify", target, number]);
    }
    assert!(etcdctl.run(&["backup", "verify", target]).starts_with("Verified backup 5:"));
    assert_eq!(etcdctl.run(&["backup", "prune", target, "--keep=1"]), "Deleted backups: 3\n");
    assert_eq!(fs::read_dir(target).expect("it is listed").count(), 2);
}

#[test]
fn a_mixed_cluster_continues_alongside_etcd() {
    let mut cluster = unpack_cluster("format-3-open", 2, &[]);
    cluster.members[0].replace_binary(&Server::at(Tools::installed().etcd("3.6")));
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    check_hash(&etcdctl.to(&cluster.endpoints()[1..]), 3, 2_769_455_453);
    eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", "later", "three"]));
    cluster.wait_for_same_hashes();
    let status = eventually(WAIT_MAX, "the status", || etcdctl.try_run(&["migrate", "status"]));
    assert!(status.contains("cluster: open for etcd 3.6\n"), "{status}");
}

#[test]
fn a_journal_with_a_checkpoint_opens_with_all_its_data() {
    let database = Postgres::start();
    let directory = tempfile::tempdir().expect("a temporary folder");
    unpack("format-3-journal", directory.path());
    database.sql(&fs::read_to_string(directory.path().join("journal.sql")).expect("it is text"));
    assert_ne!(database.sql("select count(*) from etcdd_pieces").trim(), "0");
    let cluster = Cluster::start_journaled(&database.url(), 1, &[]);
    let etcdctl = cluster.etcdctl("3.7");
    eventually(WAIT_MAX, "a read", || etcdctl.try_run(&["get", "any"]));
    check_hash(&etcdctl, 68, 4_203_092_180);
    eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", "later", "three"]));
}

#[test]
fn a_cluster_with_users_opens_with_all_its_data() {
    let mut cluster = unpack_cluster("format-2-cluster", 3, &[]);
    cluster.start_all();
    let by = |user: &str| Etcdctl { flags: vec![user.to_owned()], ..cluster.etcdctl("3.7") };
    let finish = || cluster.own_etcdctl().try_run(&[AS_ROOT, "upgrade", "finish"]);
    eventually(WAIT_MAX, "the end of the upgrade", finish);
    for member in &cluster.members {
        check_hash(&by(AS_ROOT).to(std::slice::from_ref(&member.client_url)), 9, 774_865_401);
        let is_protected = || has_placeholder(&member.data_dir).then_some(()).ok_or("no file");
        eventually(WAIT_MAX, "the placeholder", is_protected);
    }
    let reader = by("--user=reader:secret");
    assert_eq!(reader.run(&["get", "a/key1"]), "a/key1\nsecond\n");
    assert!(reader.try_run(&["put", "a/key1", "x"]).expect_err("it reads").contains("denied"));
    assert!(by(AS_ROOT).run(&["lease", "list"]).starts_with("found 1 leases"));
    // The scrub accepts the checksums that the old release has stored for its files.
    by(AS_ROOT).run(&["compaction", "9"]);
    cluster.members[0].wait_for_log(&["finished scrubbing the store"]);
}

fn host_with_separate_directory() -> Host {
    let host = Host::new(&[]);
    unpack("format-2-moved", host.cluster.path());
    host
}

#[test]
fn a_separate_directory_is_moved_into_the_data_directory() {
    for (location, wal_dir) in [("m0.etcdd", None), ("m0/etcdd", Some("wal"))] {
        let mut host = host_with_separate_directory();
        fs::rename(host.path("m0.etcdd"), host.path(location)).expect("it can be renamed");
        let log = wal_dir.map_or(host.root.join("member/wal"), |name| host.path(name));
        if wal_dir.is_some() {
            fs::rename(host.root.join("member/wal"), &log).expect("it can be renamed");
            host.member().add_flag(flag("wal-dir", &log));
        }
        let file = host.path("saved.db");
        host.save(&file).expect("it is saved");
        let hashed = Binaries::ours().run(&["hashkv", file.to_str().unwrap()]);
        assert_eq!(hashed, "1507352231, 13, 4\n");
        for _ in 0..2 {
            host.start_and_check(&Binaries::ours(), &Keys::new());
            check_hash(&host.cluster.etcdctl("3.7"), 13, 1_507_352_231);
            host.member().kill();
        }
        assert!(!host.path(location).exists() && host.root.join("member/etcd-former/wal").exists());
        assert!(log.join("0000000000000002-000000000000000b.wal").exists());
    }
}

#[test]
fn moving_a_separate_directory_continues_after_a_crash_at_any_rename() {
    let mut host = host_with_separate_directory();
    let mut keys = Keys::new();
    let root = host.root.clone();
    let separate = host.path("m0.etcdd");
    host.member().data_dir.clone_from(&separate);
    host.start_and_check(&Binaries::ours(), &keys);
    host.put(&mut keys, "only in the separate directory");
    host.member().kill();
    host.member().data_dir.clone_from(&root);
    crash_at_every_rename(&mut host, &keys, &[&root, &separate]);
}

#[test]
fn a_separate_directory_does_not_replace_a_later_restore() {
    let ours = Binaries::ours();
    for location in ["m0.etcdd", "m0/etcdd"] {
        let mut host = host_with_separate_directory();
        fs::rename(host.path("m0.etcdd"), host.path(location)).expect("it can be renamed");
        let db = File::options().write(true).open(host.root.join("member/snap/db"));
        db.and_then(|db| db.set_modified(SystemTime::now())).expect("the database exists");
        host.check_start_fails(&ours, "run touch");
        fs::rename(host.root.join("member"), host.path("old")).expect("it can be renamed");
        host.check_start_fails(&ours, "without --wal-dir");
        // etcd's WAL has the right member and cluster IDs, but lacks the later entries.
        let separate = host.path(location);
        let outdated = flag("wal-dir", &host.path("old/wal"));
        host.member().data_dir = separate;
        host.member().add_flag(outdated);
        host.check_start_fails(&ours, "leave out --wal-dir");
    }
}
