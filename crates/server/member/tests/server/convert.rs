//! Tests of converting data directories between storage engines and Raft log implementations.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, panic_any};
use std::path::{Path, PathBuf};

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest,
    LeaseTimeToLiveRequest, PutRequest,
};
use server::{Config, Conversion, Converted, Error, Member, Parts, Progress, Step};
use tempfile::TempDir;

use crate::test_node::{
    TestNode, file_names, get, initial_cluster, put, retry_across_elections, start, start_all,
    stop, stop_all, within,
};

/// The lease that some keys are attached to.
const LEASE: i64 = 4711;

/// The number of puts, which is large enough for long scans.
const KEYS: usize = 300;

/// Writes everything that a conversion could lose: history, deleted keys, leases, a compaction.
async fn write_sample_data(node: &TestNode) {
    let channel = node.connect().await;
    let mut kv = KvClient::new(channel.clone());
    let grant = LeaseGrantRequest { id: LEASE, ttl: 3600 };
    LeaseClient::new(channel).lease_grant(grant).await.expect("it is granted");
    let mut revision = 0;
    for nth in 0..KEYS {
        let key = format!("k{:03}", nth % 200).into();
        let lease = if nth + 3 < KEYS { 0 } else { LEASE };
        let value = vec![b'v'; nth * 7].into();
        let request = PutRequest { key, value, lease, ..PutRequest::default() };
        let response = kv.put(request).await.expect("it is written").into_inner();
        revision = response.header.expect("there is a header").revision;
    }
    let delete = DeleteRangeRequest { key: "k1".into(), range_end: "k15".into(), prev_kv: false };
    kv.delete_range(delete).await.expect("they are deleted");
    let compaction = CompactionRequest { revision: revision - 100, physical: true };
    kv.compact(compaction).await.expect("it is compacted");
}

async fn hash(node: &TestNode) -> u32 {
    let mut client = MaintenanceClient::new(node.connect().await);
    let response = within("a hash", client.hash_kv(HashKvRequest { revision: 0 })).await;
    response.expect("it is hashed").into_inner().hash
}

async fn lease_keys(node: &TestNode) -> usize {
    let mut client = LeaseClient::new(node.connect().await);
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let response = retry_across_elections(async || client.lease_time_to_live(request).await).await;
    response.into_inner().keys.len()
}

fn conversion(node: &TestNode, output: &Path, log: &str, engine: &str) -> Conversion {
    Conversion {
        data_dir: node.data_dir(),
        wal_dir: None,
        output_dir: output.to_owned(),
        backend: Some(engine.to_owned()),
        raft_log: Some(log.to_owned()),
    }
}

fn convert(conversion: &Conversion) -> Result<Converted, Error> {
    conversion.run(&Parts::compiled_in(), &mut |_| {})
}

/// Converts a data directory, retrying while a stopped member still holds its lock.
async fn convert_when_unlocked(conversion: &Conversion) -> Converted {
    within("the data directory's lock", async {
        loop {
            match convert(conversion) {
                Ok(converted) => return converted,
                Err(error) => {
                    let is_in_use = error.to_string().ends_with("is in use by another process");
                    assert!(is_in_use, "{error}");
                    tokio::task::yield_now().await;
                }
            }
        }
    })
    .await
}

/// Returns the contents of every file under `root`, by path.
fn read_tree(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in file_names(root).iter().map(|name| root.join(name)) {
        if path.is_dir() {
            found.extend(read_tree(&path));
        } else {
            found.insert(path.clone(), fs::read(path).expect("it can be read"));
        }
    }
    found
}

/// Returns the member's configuration with the given data directory, Raft log and engine.
fn config_at(node: &TestNode, data: &Path, cluster: &str, (log, engine): (&str, &str)) -> Config {
    let extra_flags = [&*format!("--raft-log={log}"), &format!("--backend={engine}")];
    let mut config = node.config(cluster, &extra_flags);
    config.storage.data_dir = data.to_owned();
    config
}

/// Runs a member, fills it with data, and stops it. Returns the node and its keyspace hash, once
/// the member's files are unlocked.
async fn stopped_member_with_data(log: &str, engine: &str) -> (TestNode, u32) {
    let node = TestNode::new("one");
    let config = config_at(&node, &node.data_dir(), &node.initial_cluster_entry(), (log, engine));
    let member = start(config).await;
    write_sample_data(&node).await;
    let hash = hash(&node).await;
    stop(member).await;
    // A conversion succeeds only once the stopped member has released its locks.
    let scratch = node.dir.path().join("scratch");
    convert_when_unlocked(&conversion(&node, &scratch, log, engine)).await;
    fs::remove_dir_all(scratch).expect("it can be removed");
    (node, hash)
}

fn durable_names<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    names.filter(|name| *name != "memory").map(str::to_owned).collect()
}

/// Converts from every engine to every engine. Every raft log is converted to every other one, too.
#[tokio::test(flavor = "multi_thread")]
async fn every_engine_and_log_converts_to_every_other() {
    let parts = Parts::compiled_in();
    let logs = durable_names(parts.logs.names());
    let engines = durable_names(parts.engines.names());
    let mut round = 0;
    for (nth, engine) in engines.iter().enumerate() {
        let log = &logs[nth % logs.len()];
        let (node, expected_hash) = stopped_member_with_data(log, engine).await;
        let before = read_tree(&node.data_dir());
        for to_engine in &engines {
            round += 1;
            let to_log = &logs[round / 2 % logs.len()];
            let label = format!("{log} {engine} to {to_log} {to_engine}");
            let output = node.dir.path().join(format!("to-{to_log}-{to_engine}"));
            let converted = convert(&conversion(&node, &output, to_log, to_engine));
            let converted = converted.unwrap_or_else(|error| panic!("{label}: {error}"));
            assert_eq!(converted.hash, expected_hash, "{label}");
            assert!(converted.entries > 0 && converted.repaired.is_none(), "{converted:?}");
            assert!(read_tree(&node.data_dir()) == before, "{label} changed the source");
            assert_eq!(file_names(&output), ["member"], "{label}");
            let config =
                config_at(&node, &output, &node.initial_cluster_entry(), (to_log, to_engine));
            let member = start(config).await;
            assert_eq!(hash(&node).await, expected_hash, "{label}");
            assert_eq!(lease_keys(&node).await, 3, "{label}");
            put(&node, "after", "1").await;
            stop(member).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_converted_member_rejoins_its_cluster() {
    let nodes = ["a", "b", "c"].map(TestNode::new);
    let cluster = initial_cluster(&nodes);
    let mut members = start_all(&nodes, &[]).await;
    write_sample_data(&nodes[0]).await;
    // Convert the members one at a time, while the cluster accepts writes.
    for (nth, to) in [("sled", "redb"), ("wal", "fjall"), ("sled", "lsm")].into_iter().enumerate() {
        let node = &nodes[nth];
        stop(members.remove(0)).await;
        put(&nodes[(nth + 1) % 3], "meanwhile", "1").await;
        let output = node.dir.path().join("converted");
        convert_when_unlocked(&conversion(node, &output, to.0, to.1)).await;
        members.push(start(config_at(node, &output, &cluster, to)).await);
        put(node, "here", "2").await;
        // A linearizable read at each member shows that it has caught up.
        for node in &nodes {
            assert_eq!(get(node, "here").await.as_deref(), Some(&b"2"[..]));
        }
        let hashes = [hash(&nodes[0]).await, hash(&nodes[1]).await, hash(&nodes[2]).await];
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    }
    stop_all(members).await;
}

/// The panic payload with which a test aborts a conversion at the given step.
struct AbortAt(Step);

#[tokio::test(flavor = "multi_thread")]
async fn a_member_rejects_a_partially_converted_directory() {
    let (node, expected_hash) = stopped_member_with_data("wal", "lsm").await;
    let before = read_tree(&node.data_dir());
    let mut steps = Vec::new();
    let complete = conversion(&node, &node.dir.path().join("whole"), "wal", "lsm");
    let record_step = |progress: Progress| steps.push(progress.step);
    complete.run(&Parts::compiled_in(), &mut { record_step }).expect("it is converted");
    steps.dedup();
    assert_eq!(steps, [Step::Copy, Step::Hash, Step::Move, Step::MoveLog, Step::Check]);
    for step in steps {
        let output = node.dir.path().join(format!("{step:?}"));
        let conversion = conversion(&node, &output, "wal", "lsm");
        let mut abort = |progress: Progress| {
            if progress.step == step {
                panic_any(AbortAt(step));
            }
        };
        let running = AssertUnwindSafe(|| conversion.run(&Parts::compiled_in(), &mut abort));
        let panic = catch_unwind(running).expect_err("the conversion is aborted");
        let aborted = panic.downcast_ref::<AbortAt>().expect("there is no other panic");
        assert_eq!(aborted.0, step);
        for parts in [("wal", "lsm"), ("sled", "redb")] {
            let config = config_at(&node, &output, &node.initial_cluster_entry(), parts);
            let error = Member::start(config).await.err().expect("the output is incomplete");
            assert!(error.to_string().contains("is not finished: remove it"), "{error}");
        }
        assert_eq!(convert(&conversion).expect("it is converted").hash, expected_hash);
    }
    assert!(read_tree(&node.data_dir()) == before, "the source has changed");
}

/// Inverts some bytes in the middle of a file's content.
fn damage(path: &Path) {
    let mut content = fs::read(path).expect("it can be read");
    let written = content.iter().rposition(|byte| *byte != 0).expect("it is not empty");
    for byte in &mut content[written / 2..][..16] {
        *byte = !*byte;
    }
    fs::write(path, content).expect("it is written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_detects_corruption_and_does_not_copy_it() {
    let (node, expected_hash) = stopped_member_with_data("wal", "lsm").await;
    let intact = read_tree(&node.data_dir());
    let large = intact.iter().filter(|(path, content)| {
        let is_data = path.iter().any(|name| name == "wal" || name == "lsm");
        is_data && content.iter().filter(|byte| **byte != 0).count() > 4096
    });
    let large: Vec<&PathBuf> = large.map(|(path, _)| path).collect();
    assert!(large.len() >= 2, "expected a log segment and an LSM table: {large:?}");
    for path in large {
        damage(path);
        let output = node.dir.path().join("output");
        let conversion = conversion(&node, &output, "sled", "redb");
        let error = convert(&conversion).expect_err("it is damaged");
        assert!(error.to_string().contains("damaged"), "{}: {error}", path.display());
        let config = config_at(&node, &output, &node.initial_cluster_entry(), ("sled", "redb"));
        Member::start(config).await.err().expect("the output is incomplete");
        fs::remove_dir_all(&output).expect("it can be removed");
        fs::write(path, &intact[path]).expect("it is written");
        assert_eq!(convert(&conversion).expect("the file is restored").hash, expected_hash);
        fs::remove_dir_all(&output).expect("it can be removed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_in_use_is_not_converted() {
    let node = TestNode::new("one");
    for parts in [("wal", "lsm"), ("sled", "redb")] {
        let data = TempDir::new().expect("a temporary directory");
        let member =
            start(config_at(&node, data.path(), &node.initial_cluster_entry(), parts)).await;
        let output = data.path().with_extension("output");
        let mut conversion = conversion(&node, &output, "wal", "lsm");
        conversion.data_dir = data.path().to_owned();
        let error = convert(&conversion).expect_err("it is in use").to_string();
        assert!(error.ends_with("is in use by another process"), "{error}");
        assert!(!output.exists(), "no output is created");
        put(&node, "a", "1").await;
        stop(member).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_conversion_changes_no_file() {
    let (node, _) = stopped_member_with_data("wal", "lsm").await;
    let before = read_tree(node.dir.path());
    let output = node.dir.path().join("output");
    let conversion_error = |conversion: &Conversion| {
        let error = convert(conversion).expect_err("it is refused").to_string();
        assert!(read_tree(node.dir.path()) == before && !output.exists(), "{error}");
        error
    };
    let valid = || conversion(&node, &output, "wal", "redb");
    assert_eq!(
        conversion_error(&conversion(&node, &output, "wal", "memory")),
        "--backend=memory stores nothing on disk, and cannot be converted from or to"
    );
    assert_eq!(
        conversion_error(&conversion(&node, &output, "memory", "redb")),
        "--raft-log=memory stores nothing on disk, and cannot be converted from or to"
    );
    let error = conversion_error(&conversion(&node, &output, "wal", "bolt"));
    assert!(error.starts_with("--backend=bolt: there is no such engine"), "{error}");
    let inside = Conversion { output_dir: node.data_dir().join("member/new"), ..valid() };
    assert!(conversion_error(&inside).ends_with("choose an output directory outside it"));
    let same = Conversion { output_dir: node.data_dir(), ..valid() };
    assert!(conversion_error(&same).ends_with("is not empty"));
    let missing = Conversion { data_dir: node.dir.path().join("nothing"), ..valid() };
    assert!(conversion_error(&missing).ends_with("holds no data"));
    let elsewhere = Conversion { wal_dir: Some(node.dir.path().join("wal")), ..valid() };
    assert!(
        conversion_error(&elsewhere).contains("set --wal-dir to that; etcdutl snapshot salvage")
    );
}

/// `wal_dir` locates the source's log. After the conversion, the log is inside the data directory.
#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_reads_the_log_from_a_separate_wal_dir() {
    let node = TestNode::new("one");
    let wal_dir = node.dir.path().join("elsewhere");
    let flag = format!("--wal-dir={}", wal_dir.display());
    let member = start(node.solo_config(&[&flag])).await;
    put(&node, "a", "1").await;
    stop(member).await;
    let output = node.dir.path().join("output");
    let conversion = Conversion {
        wal_dir: Some(wal_dir),
        backend: None,
        raft_log: None,
        ..conversion(&node, &output, "", "")
    };
    let converted = convert_when_unlocked(&conversion).await;
    assert_eq!(converted.from, converted.to);
    let member =
        start(config_at(&node, &output, &node.initial_cluster_entry(), ("wal", "lsm"))).await;
    assert_eq!(get(&node, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}
