//! Compares our `etcdutl` commands with those of etcd 3.7.

use std::fs;

use fastrand::Rng;
use serde_json::json;

use super::history::Session;
use super::{Binaries, check_with_bbolt, flag, start_and_check, write_history};

#[test]
fn etcdutl_output_matches_upstream() {
    let ours = Binaries::ours();
    let theirs = Binaries::of("3.7");
    for writer in [&ours, &theirs] {
        let cluster = writer.start(1);
        write_history(&cluster, &mut Rng::with_seed(1));
        let saved = theirs.save(&cluster);
        let directory = cluster.path().display();
        let file = format!("{saved}.copy");
        let mut lines = Vec::new();
        for format in ["simple", "json", "fields", "table", "protobuf"] {
            lines.push(format!("snapshot status {file} -w {format}"));
            lines.push(format!("hashkv {file} -w {format}"));
        }
        lines.extend([2, 45, 50, 1000].map(|revision| format!("hashkv {file} --rev={revision}")));
        let restore = format!("snapshot restore {file} --data-dir={directory}");
        lines.extend([
            format!("snapshot status {directory}/missing"),
            format!("{restore}/new --name=other"),
            format!("{restore}/new --initial-advertise-peer-urls=nonsense"),
            format!("{restore}/new --bump-revision=5"),
            format!("{restore}/new --mark-compacted"),
            format!("{restore}/new --wal-dir={directory}"),
            restore,
        ]);
        let others = ["snapshot status", "snapshot restore", "hashkv", "defrag", "migrate"];
        lines.extend(others.map(str::to_owned));
        lines.extend(["3", "3.4"].map(|to| format!("migrate --data-dir=x --target-version={to}")));
        for line in lines {
            // Use a fresh copy, because etcd's `hashkv` modifies the file.
            fs::copy(&saved, &file).expect("there is room");
            let words: Vec<&str> = line.split(' ').collect();
            assert_eq!(ours.attempt(&words), theirs.attempt(&words), "{line}");
        }
    }
}

#[test]
fn a_snapshot_is_restored_with_optional_engines() {
    let ours = Binaries::ours();
    let source = ours.start(1);
    let content = write_history(&source, &mut Rng::with_seed(2));
    let file = ours.save(&source);
    let separate_wal = flag("wal-dir", &source.path().join("apart/wal"));
    for components in [
        ["--backend=fjall", &separate_wal],
        ["--backend=redb", "--raft-log=wal"],
        ["--backend=sled", "--raft-log=sled"],
        ["--backend=rocksdb", "--raft-log=rocksdb"],
    ] {
        let mut cluster = ours.restore(&file, 1, &components);
        ours.run(&["defrag", &flag("data-dir", &cluster.members[0].data_dir)]);
        components
            .iter()
            .for_each(|component| cluster.members[0].add_flag((*component).to_owned()));
        start_and_check(&mut cluster, &content);
    }
}

#[test]
fn a_bumped_revision_survives_later_restores() {
    let ours = Binaries::ours();
    let theirs = Binaries::of("3.7");
    let mut cluster = ours.start(1);
    let before = write_history(&cluster, &mut Rng::with_seed(3));
    let mut revision: u64 = before["revision"].as_str().unwrap().parse().unwrap();
    let bump = ["--bump-revision=1000", "--mark-compacted"];
    for (binaries, flags) in [(&theirs, &bump[..]), (&ours, &[]), (&ours, &bump), (&theirs, &[])] {
        cluster = binaries.restore(&ours.save(&cluster), 1, flags);
        revision += if flags.is_empty() { 0 } else { 1000 };
        cluster.start_all();
        let after = Session::as_root(&cluster.members[0]).content();
        let expected = json!(revision.to_string());
        assert_eq!((&after["revision"], &after["hash"][1]), (&expected, &expected));
        assert!(after["keys"][1] == before["keys"][1] && after["leases"] == before["leases"]);
    }
}

#[test]
fn an_etcd_data_directory_is_defragmented_and_migrated() {
    let ours = Binaries::ours();
    let theirs = Binaries::of("3.7");
    let mut cluster = theirs.start(1);
    let (dir, db) = {
        let root = &cluster.members[0].data_dir;
        (flag("data-dir", root), root.join("member/snap/db"))
    };
    let refusal = |arguments: &[&str]| ours.attempt(arguments).expect_err("it is refused").1;
    assert!(refusal(&["defrag", &dir, "--timeout=1ms"]).contains("in use by another process"));
    let content = write_history(&cluster, &mut Rng::with_seed(4));
    cluster.terminate(0);
    let size = || fs::metadata(&db).expect("it exists").len();
    let before = size();
    ours.run(&["defrag", &dir]);
    assert!(size() < before / 2, "{} of {before}", size());
    check_with_bbolt(&db);
    let unknown = ["migrate", &dir, "--target-version=3.8"];
    assert_eq!(refusal(&unknown), theirs.attempt(&unknown).expect_err("it is refused").1);
    ours.run(&[&unknown[..], &["--force"]].concat());
    assert!(refusal(&["migrate", &dir, "--target-version=3.7"]).contains("3.8.0"));
    ours.run(&["migrate", &dir, "--target-version=3.7", "--force"]);
    let status = || theirs.run(&["snapshot", "status", db.to_str().unwrap()]);
    for (target, displayed) in [("3.6", "3.6.0"), ("3.5", ""), ("3.7", "3.7.0")] {
        ours.run(&["migrate", &dir, "--target-version", target]);
        assert!(status().ends_with(&format!(", {displayed}\n")), "{}", status());
    }
    start_and_check(&mut cluster, &content);
}
