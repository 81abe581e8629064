//! Tests that a member's snapshot and data directory can be read, and that invalid sources are
//! rejected.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use datadir::{Conversion, Parts};
use futures_util::TryStreamExt;
use harness::{MemberSetup, WAIT_MAX, eventually, within};
use proto::{etcdserverpb as pb, inspectpb};
use server::{Config, Member};
use services::{Caller, Code, Services, suite};

/// The length of the SHA-256 at the end of a snapshot.
const DIGEST_BYTES: usize = 32;

async fn start(setup: &MemberSetup) -> Member {
    let flags = setup.flags(&setup.initial_cluster_entry());
    let config = Config::from_flags(flags.iter().map(String::as_str)).expect("the flags are valid");
    within("the start", Member::start(config)).await.expect("the member starts")
}

async fn save_snapshot(member: &Member) -> Vec<u8> {
    let services = member.services();
    let caller = Caller::default();
    let chunks = services.maintenance.snapshot(&caller, pb::SnapshotRequest::default()).await;
    let chunks = chunks.expect("a snapshot begins").map_ok(|chunk| chunk.blob.to_vec());
    chunks.try_concat().await.expect("the snapshot is complete")
}

/// Creates a read-only file with these contents.
fn write_read_only(setup: &MemberSetup, name: &str, bytes: &[u8]) -> PathBuf {
    let path = setup.dir.path().join(name);
    fs::write(&path, bytes).expect("there is room");
    fs::set_permissions(&path, Permissions::from_mode(0o400)).expect("the file exists");
    path
}

/// Copies the segments of a WAL to a new directory.
fn copy_log(log: &Path, copy: &Path) {
    fs::create_dir(copy).expect("there is room");
    for entry in fs::read_dir(log).expect("there is a log") {
        let name = entry.expect("it is readable").file_name();
        if name.to_string_lossy().ends_with(".wal") {
            fs::copy(log.join(&name), copy.join(&name)).expect("there is room");
        }
    }
}

/// Returns the modification time and checksum of `path` and of everything under it.
fn fingerprints(path: &Path) -> BTreeMap<PathBuf, (SystemTime, u32)> {
    let modified =
        path.metadata().and_then(|metadata| metadata.modified()).expect("the path exists");
    let bytes = if path.is_dir() { Vec::new() } else { fs::read(path).expect("it is readable") };
    let mut all = BTreeMap::from([(path.to_owned(), (modified, crc32c::crc32c(&bytes)))]);
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("it is readable") {
            all.extend(fingerprints(&entry.expect("it is readable").path()));
        }
    }
    all
}

/// Runs the read-only conformance suite on a source, and checks that the source is unchanged
/// afterwards.
async fn check_source(source: &Path, open: fn(&Path) -> Result<Services, files::Error>) {
    let before = fingerprints(source);
    let caller = Caller::default();
    let services = open(source).expect("the source is valid");
    suite::read_only(services.clone()).await;
    let error = services.kv.put(&caller, pb::PutRequest::default()).await.expect_err("a write");
    assert_eq!(error.code(), Code::FailedPrecondition);
    assert_eq!(error.message(), format!("{} is read-only", source.display()));
    let listed = services.cluster.member_list(&caller, pb::MemberListRequest::default()).await;
    assert_eq!(listed.expect("there are members").members[0].name, "one");
    let status = services.maintenance.status(&caller, pb::StatusRequest::default()).await;
    assert!(status.expect("there is a status").raft_applied_index > 1);
    drop(services);
    assert_eq!(fingerprints(source), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_and_directories_pass_the_suite_and_stay_unchanged() {
    let setup = MemberSetup::new("one");
    let member = start(&setup).await;
    let root = setup.data_dir();
    suite::fill(&member.services()).await;
    let bytes = save_snapshot(&member).await;
    assert!(matches!(files::directory(&root), Err(files::Error::InUse(_))));
    within("the stop", member.stop()).await.expect("the member stops");

    check_source(&write_read_only(&setup, "whole", &bytes), files::snapshot).await;
    check_source(
        &write_read_only(&setup, "bare", &bytes[..bytes.len() - DIGEST_BYTES]),
        files::snapshot,
    )
    .await;
    eventually(WAIT_MAX, "the files are closed", || files::directory(&root).map(drop));
    check_source(&root, files::directory).await;

    let output_dir = setup.dir.path().join("etcd");
    let conversion = Conversion {
        data_dir: root,
        wal_dir: None,
        output_dir: output_dir.clone(),
        backend: None,
        raft_log: None,
    };
    conversion.to_etcd(&Parts::compiled_in(), &mut |_| {}).expect("the directory is valid");
    check_source(&output_dir, files::directory).await;
    let db = output_dir.join("member/snap/db");
    files::snapshot(&db).expect("the database is valid");
    // A running etcd holds this lock.
    let running = File::open(&db).expect("the file exists");
    running.lock().expect("nothing has locked it");
    assert!(matches!(files::snapshot(&db), Err(files::Error::InUse(_))));
    assert!(matches!(files::directory(&output_dir), Err(files::Error::InUse(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_are_only_in_the_log_are_visible() {
    let setup = MemberSetup::new("one");
    let member = start(&setup).await;
    let root = setup.data_dir();
    suite::fill(&member.services()).await;
    // After a crash, the engine may contain none of the entries. Simulate that with a copy that has
    // only the member's WAL.
    let crashed = setup.dir.path().join("crashed");
    fs::create_dir_all(crashed.join("member/lsm")).expect("there is room");
    fs::copy(root.join("member/parts"), crashed.join("member/parts")).expect("there is room");
    copy_log(&root.join("member/wal"), &crashed.join("member/wal"));
    within("the stop", member.stop()).await.expect("the member stops");
    check_source(&crashed, files::directory).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_separate_wal_dir_is_read_and_a_missing_or_stale_one_is_rejected() {
    let setup = MemberSetup::new("one");
    let caller = Caller::default();
    let root = setup.data_dir();
    let log = setup.dir.path().join("log");
    let member = start(&setup).await;
    let old = setup.dir.path().join("old");
    copy_log(&root.join("member/wal"), &old);
    suite::fill(&member.services()).await;
    // Defragmentation flushes all data to the engine's files.
    let defragment = pb::DefragmentRequest::default();
    member.services().maintenance.defragment(&caller, defragment).await.expect("there is room");
    within("the stop", member.stop()).await.expect("the member stops");
    eventually(WAIT_MAX, "the files are closed", || files::directory(&root).map(drop));

    let assert_rejected = |expected: &str| {
        let error = files::directory(&root).expect_err("the log is elsewhere").to_string();
        assert!(error.contains(expected) && error.contains("--wal-dir"), "{error}");
    };
    fs::rename(root.join("member/wal"), &log).expect("the log exists");
    assert_rejected("is missing");
    fs::rename(&old, root.join("member/wal")).expect("the copy exists");
    assert_rejected("does not contain entry");
    suite::read_only(files::directory_with_log(&root, &log).expect("the log fits")).await;

    // With the stale WAL, a snapshot can be salvaged, but not saved.
    let parts = Parts::compiled_in();
    let file = setup.dir.path().join("saved.db");
    let stale =
        datadir::etcd::SnapshotSave { data_dir: root.clone(), wal_dir: None, file: file.clone() };
    let error = stale.run(&parts, &mut |_| {}).expect_err("the log is stale").to_string();
    assert!(error.contains("--wal-dir") && error.contains("snapshot salvage"), "{error}");
    assert!(!file.exists());
    let salvaged = stale.salvage(&parts, &mut |_| {}).expect("the engine is intact");
    assert!(salvaged.log_damage.is_some());
    let current = datadir::etcd::SnapshotSave { wal_dir: Some(log), ..stale };
    assert_eq!(current.run(&parts, &mut |_| {}).expect("the log fits").revision, salvaged.revision);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_ranges_are_read_in_chunks() {
    let setup = MemberSetup::new("one");
    let caller = Caller::default();
    let member = start(&setup).await;
    for nth in 0..16_u8 {
        let key = vec![b'k', nth].into();
        let value = vec![nth; 256 << 10].into();
        let put = pb::PutRequest { key, value, ..pb::PutRequest::default() };
        member.services().kv.put(&caller, put).await.expect("the put succeeds");
    }
    let file = write_read_only(&setup, "snapshot", &save_snapshot(&member).await);
    within("the stop", member.stop()).await.expect("the member stops");

    let services = files::snapshot(&file).expect("the file is valid");
    let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let whole = services.kv.range(&caller, all.clone()).await.expect("a range");
    assert_eq!(whole.kvs.len(), 16);
    let usage = inspectpb::UsageRequest { key: "k".into(), range_end: "l".into(), revision: 3 };
    assert_eq!(services.inspect.usage(&caller, usage).await.expect("a size").keys, 2);
    let partial = services.kv.range_spliced(&caller, all.clone()).await.expect("a range");
    let chunks = services.kv.range_stream(&caller, all).await.expect("a stream");
    // The streams keep the copy alive.
    drop(services);
    assert!(partial.rest.is_some());
    assert!(partial.decoded().await.expect("the rest is readable") == whole);
    let chunks: Vec<_> = chunks.try_collect().await.expect("the chunks are readable");
    assert!(chunks.len() > 1);
    let chunks = chunks.into_iter().filter_map(|chunk| chunk.range_response);
    assert!(chunks.flat_map(|chunk| chunk.kvs).eq(whole.kvs));
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_for_invalid_sources_include_the_path() {
    let setup = MemberSetup::new("one");
    let member = start(&setup).await;
    let bytes = save_snapshot(&member).await;
    within("the stop", member.stop()).await.expect("the member stops");
    let mut damaged = bytes.clone();
    *damaged.last_mut().expect("a snapshot has bytes") ^= 1;

    let assert_rejected = |opened: Result<Services, files::Error>, path: &Path, expected: &str| {
        let error = opened.expect_err("the source is bad").to_string();
        assert!(error.contains(&*path.to_string_lossy()) && error.contains(expected), "{error}");
    };
    let dir = setup.dir.path();
    for (path, expected) in [
        (write_read_only(&setup, "a", b""), "the file is empty"),
        (write_read_only(&setup, "b", &[b'x'; 1 << 16]), "not a bbolt database"),
        (write_read_only(&setup, "c", &bytes[..bytes.len() / 2]), "truncated"),
        (write_read_only(&setup, "d", &bytes[..bytes.len() - 1]), "truncated"),
        (write_read_only(&setup, "e", &damaged), "expected sha256"),
        (dir.join("missing"), "no such file"),
        (dir.to_owned(), "not a regular file"),
    ] {
        assert_rejected(files::snapshot(&path), &path, expected);
    }
    for (path, expected) in [
        (dir.join("a"), "not a directory"),
        (dir.join("missing"), "no such file"),
        (dir.to_owned(), "holds no data"),
    ] {
        assert_rejected(files::directory(&path), &path, expected);
    }
}
