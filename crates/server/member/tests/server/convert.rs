//! Conversions of data directories between parts.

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

use crate::seat::{
    Seat, across_elections, get, listing, names, put, start, start_all, stop, stop_all, within,
};

/// The lease that some keys are attached to.
const LEASE: i64 = 4711;

/// The number of puts, which is large enough for long scans.
const KEYS: usize = 300;

/// Writes everything that a conversion could lose: history, deleted keys, leases, a compaction.
async fn fill(seat: &Seat) {
    let channel = seat.connect().await;
    let mut kv = KvClient::new(channel.clone());
    let grant = LeaseGrantRequest { id: LEASE, ttl: 3600 };
    LeaseClient::new(channel).lease_grant(grant).await.expect("it is granted");
    let mut revision = 0;
    for nth in 0..KEYS {
        let (key, lease) =
            (format!("k{:03}", nth % 200).into(), if nth + 3 < KEYS { 0 } else { LEASE });
        let value = vec![b'v'; nth * 7].into();
        let request = PutRequest { key, value, lease, ..PutRequest::default() };
        let answer = kv.put(request).await.expect("it is written").into_inner();
        revision = answer.header.expect("there is a header").revision;
    }
    let gone = DeleteRangeRequest { key: "k1".into(), range_end: "k15".into(), prev_kv: false };
    kv.delete_range(gone).await.expect("they are deleted");
    let compaction = CompactionRequest { revision: revision - 100, physical: true };
    kv.compact(compaction).await.expect("it is compacted");
}

async fn hash(seat: &Seat) -> u32 {
    let mut client = MaintenanceClient::new(seat.connect().await);
    let answer = within("a hash", client.hash_kv(HashKvRequest { revision: 0 })).await;
    answer.expect("it is hashed").into_inner().hash
}

async fn lease_keys(seat: &Seat) -> usize {
    let mut client = LeaseClient::new(seat.connect().await);
    let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
    let answer = across_elections(async || client.lease_time_to_live(request).await).await;
    answer.into_inner().keys.len()
}

fn conversion(seat: &Seat, output: &Path, log: &str, engine: &str) -> Conversion {
    Conversion {
        data_dir: seat.data_dir(),
        wal_dir: None,
        output_dir: output.to_owned(),
        backend: Some(engine.to_owned()),
        raft_log: Some(log.to_owned()),
    }
}

fn convert(conversion: &Conversion) -> Result<Converted, Error> {
    conversion.run(&Parts::compiled_in(), &mut |_| {})
}

/// Converts a data directory that a stopped member may still use for a moment.
async fn convert_soon(conversion: &Conversion) -> Converted {
    within("the end of the former life", async {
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

/// The content of every file below this directory, by path.
fn files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in names(root).iter().map(|name| root.join(name)) {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).expect("it can be read"));
        }
    }
    found
}

/// The configuration of the same member with another data directory and other parts.
fn moved(seat: &Seat, data: &Path, cluster: &str, (log, engine): (&str, &str)) -> Config {
    let more = [&*format!("--raft-log={log}"), &format!("--backend={engine}")];
    Config { data_dir: data.to_owned(), ..seat.config(cluster, &more) }
}

/// A member with data that is stopped and does not use its files, and the hash of its keyspace.
async fn filled(log: &str, engine: &str) -> (Seat, u32) {
    let seat = Seat::new("one");
    let config = moved(&seat, &seat.data_dir(), &seat.listing(), (log, engine));
    let member = start(config).await;
    fill(&seat).await;
    let hash = hash(&seat).await;
    stop(member).await;
    let scratch = seat.folder.path().join("scratch");
    convert_soon(&conversion(&seat, &scratch, log, engine)).await;
    fs::remove_dir_all(scratch).expect("it can be removed");
    (seat, hash)
}

fn lasting<'a>(names: impl Iterator<Item = &'a str>) -> Vec<String> {
    names.filter(|name| *name != "memory").map(str::to_owned).collect()
}

/// Converts from every engine to every engine. Every raft log is converted to every other one, too.
#[tokio::test(flavor = "multi_thread")]
async fn every_part_is_converted_to_every_other() {
    let parts = Parts::compiled_in();
    let (logs, engines) = (lasting(parts.logs.names()), lasting(parts.engines.names()));
    let mut turn = 0;
    for (nth, engine) in engines.iter().enumerate() {
        let log = &logs[nth % logs.len()];
        let (seat, hashed) = filled(log, engine).await;
        let before = files(&seat.data_dir());
        for to_engine in &engines {
            turn += 1;
            let to_log = &logs[turn / 2 % logs.len()];
            let what = format!("{log} {engine} to {to_log} {to_engine}");
            let output = seat.folder.path().join(format!("to-{to_log}-{to_engine}"));
            let converted = convert(&conversion(&seat, &output, to_log, to_engine));
            let converted = converted.unwrap_or_else(|error| panic!("{what}: {error}"));
            assert_eq!(converted.hash, hashed, "{what}");
            assert!(converted.entries > 0 && converted.repaired.is_none(), "{converted:?}");
            assert!(files(&seat.data_dir()) == before, "{what} changed the source");
            assert_eq!(names(&output), ["member"], "{what}");
            let config = moved(&seat, &output, &seat.listing(), (to_log, to_engine));
            let member = start(config).await;
            assert_eq!(hash(&seat).await, hashed, "{what}");
            assert_eq!(lease_keys(&seat).await, 3, "{what}");
            put(&seat, "after", "1").await;
            stop(member).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_converted_member_goes_on_among_others() {
    let seats = ["a", "b", "c"].map(Seat::new);
    let cluster = listing(&seats);
    let mut members = start_all(&seats, &[]).await;
    fill(&seats[0]).await;
    // The members are converted one after the other, while the cluster accepts writes.
    for (nth, to) in [("sled", "redb"), ("wal", "fjall"), ("sled", "lsm")].into_iter().enumerate() {
        let seat = &seats[nth];
        stop(members.remove(0)).await;
        put(&seats[(nth + 1) % 3], "meanwhile", "1").await;
        let output = seat.folder.path().join("converted");
        convert_soon(&conversion(seat, &output, to.0, to.1)).await;
        members.push(start(moved(seat, &output, &cluster, to)).await);
        put(seat, "here", "2").await;
        // A linearizable read at each member shows that it has caught up.
        for seat in &seats {
            assert_eq!(get(seat, "here").await.as_deref(), Some(&b"2"[..]));
        }
        let hashes = [hash(&seats[0]).await, hash(&seats[1]).await, hash(&seats[2]).await];
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    }
    stop_all(members).await;
}

/// The step at which a test abandons a conversion.
struct Abandoned(Step);

#[tokio::test(flavor = "multi_thread")]
async fn no_server_opens_an_unfinished_directory() {
    let (seat, hashed) = filled("wal", "lsm").await;
    let before = files(&seat.data_dir());
    let mut steps = Vec::new();
    let whole = conversion(&seat, &seat.folder.path().join("whole"), "wal", "lsm");
    let note = |progress: Progress| steps.push(progress.step);
    whole.run(&Parts::compiled_in(), &mut { note }).expect("it is converted");
    steps.dedup();
    assert_eq!(steps, [Step::Copy, Step::Hash, Step::Move, Step::MoveLog, Step::Check]);
    for step in steps {
        let output = seat.folder.path().join(format!("{step:?}"));
        let conversion = conversion(&seat, &output, "wal", "lsm");
        let mut abandon = |progress: Progress| {
            if progress.step == step {
                panic_any(Abandoned(step));
            }
        };
        let running = AssertUnwindSafe(|| conversion.run(&Parts::compiled_in(), &mut abandon));
        let thrown = catch_unwind(running).expect_err("it is abandoned");
        let abandoned = thrown.downcast_ref::<Abandoned>().expect("there is no other panic");
        assert_eq!(abandoned.0, step);
        for parts in [("wal", "lsm"), ("sled", "redb")] {
            let config = moved(&seat, &output, &seat.listing(), parts);
            let refused = Member::start(config).await.err().expect("it is not finished");
            assert!(refused.to_string().contains("is not finished: remove it"), "{refused}");
        }
        assert_eq!(convert(&conversion).expect("it is converted").hash, hashed);
    }
    assert!(files(&seat.data_dir()) == before, "the source has changed");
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
async fn damage_is_found_and_not_moved() {
    let (seat, hashed) = filled("wal", "lsm").await;
    let sound = files(&seat.data_dir());
    let large = sound.iter().filter(|(path, content)| {
        let is_data = path.iter().any(|name| name == "wal" || name == "lsm");
        is_data && content.iter().filter(|byte| **byte != 0).count() > 4096
    });
    let large: Vec<&PathBuf> = large.map(|(path, _)| path).collect();
    assert!(large.len() >= 2, "a segment and a table at least: {large:?}");
    for path in large {
        damage(path);
        let output = seat.folder.path().join("output");
        let conversion = conversion(&seat, &output, "sled", "redb");
        let error = convert(&conversion).expect_err("it is damaged");
        assert!(error.to_string().contains("damaged"), "{}: {error}", path.display());
        let config = moved(&seat, &output, &seat.listing(), ("sled", "redb"));
        Member::start(config).await.err().expect("it is not finished");
        fs::remove_dir_all(&output).expect("it can be removed");
        fs::write(path, &sound[path]).expect("it is written");
        assert_eq!(convert(&conversion).expect("the file is restored").hash, hashed);
        fs::remove_dir_all(&output).expect("it can be removed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_in_use_is_not_converted() {
    let seat = Seat::new("one");
    for parts in [("wal", "lsm"), ("sled", "redb")] {
        let data = TempDir::new().expect("there is room for a folder");
        let member = start(moved(&seat, data.path(), &seat.listing(), parts)).await;
        let output = data.path().with_extension("output");
        let mut conversion = conversion(&seat, &output, "wal", "lsm");
        conversion.data_dir = data.path().to_owned();
        let error = convert(&conversion).expect_err("it is in use").to_string();
        assert!(error.ends_with("is in use by another process"), "{error}");
        assert!(!output.exists(), "nothing is made");
        put(&seat, "a", "1").await;
        stop(member).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_conversion_changes_no_file() {
    let (seat, _) = filled("wal", "lsm").await;
    let before = files(seat.folder.path());
    let output = seat.folder.path().join("output");
    let refused = |conversion: &Conversion| {
        let error = convert(conversion).expect_err("it is refused").to_string();
        assert!(files(seat.folder.path()) == before && !output.exists(), "{error}");
        error
    };
    let usual = || conversion(&seat, &output, "wal", "redb");
    assert_eq!(
        refused(&conversion(&seat, &output, "wal", "memory")),
        "--backend=memory stores nothing on disk, and cannot be converted from or to"
    );
    assert_eq!(
        refused(&conversion(&seat, &output, "memory", "redb")),
        "--raft-log=memory stores nothing on disk, and cannot be converted from or to"
    );
    let error = refused(&conversion(&seat, &output, "wal", "bolt"));
    assert!(error.starts_with("--backend=bolt: there is no such engine"), "{error}");
    let inside = Conversion { output_dir: seat.data_dir().join("member/new"), ..usual() };
    assert!(refused(&inside).ends_with("choose an output directory outside it"));
    let same = Conversion { output_dir: seat.data_dir(), ..usual() };
    assert!(refused(&same).ends_with("is not empty"));
    let nothing = Conversion { data_dir: seat.folder.path().join("nothing"), ..usual() };
    assert!(refused(&nothing).ends_with("holds no data"));
    let elsewhere = Conversion { wal_dir: Some(seat.folder.path().join("wal")), ..usual() };
    assert!(refused(&elsewhere).contains("set --wal-dir to that; etcdutl snapshot salvage"));
}

/// The flag names the log's directory. After the conversion the log is in the data directory.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_may_lie_elsewhere() {
    let seat = Seat::new("one");
    let wal_dir = seat.folder.path().join("elsewhere");
    let flag = format!("--wal-dir={}", wal_dir.display());
    let member = start(seat.alone(&[&flag])).await;
    put(&seat, "a", "1").await;
    stop(member).await;
    let output = seat.folder.path().join("output");
    let conversion = Conversion {
        wal_dir: Some(wal_dir),
        backend: None,
        raft_log: None,
        ..conversion(&seat, &output, "", "")
    };
    let converted = convert_soon(&conversion).await;
    assert_eq!(converted.from, converted.to);
    let member = start(moved(&seat, &output, &seat.listing(), ("wal", "lsm"))).await;
    assert_eq!(get(&seat, "a").await.as_deref(), Some(&b"1"[..]));
    stop(member).await;
}
