//! Checks that each entry of `limits.txt`, the list of etcd's limits and rules, has a test, and
//! tests the entries that are not covered elsewhere.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use integration::{Cluster, JoinMode, Server, Tools, WAIT_MAX, eventually};
use serde_json::{Value, json};

use crate::gateway::{call, collect_responses, connect, exchange, log_in};
use crate::paths::{request, rows};
use crate::websockets::{Socket, WATCH, with_etcd_and_etcdd};

/// Fails if a test or constant that the list refers to is removed or changed.
#[test]
fn every_entry_has_a_test_or_a_reason() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let mut names = BTreeSet::new();
    let mut wrong = Vec::new();
    let exists = |location: &str| {
        let (file, text) = location.split_once(' ').unwrap_or((location, ""));
        let directory =
            if file.starts_with("crates/") { tests.join("../..") } else { tests.clone() };
        fs::read_to_string(directory.join(file)).is_ok_and(|content| content.contains(text))
    };
    for line in rows(include_str!("limits.txt")) {
        let columns: Vec<&str> = line.split(" | ").collect();
        let is_valid = match columns[1..] {
            ["member", location] | ["inside", location, _] => exists(location),
            ["differs" | "none", _] => true,
            _ => false,
        };
        if !is_valid || !names.insert(columns[0]) {
            wrong.push(line);
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(names.len(), 173);
}

/// Parses a number in a JSON gateway response, which omits fields that are zero.
fn number(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().expect("it is a number"))
}

#[test]
fn ids_headers_tokens_and_files_have_the_same_form_as_in_etcd() {
    with_etcd_and_etcdd(
        &["--watch-progress-notify-interval=1ms", "--bcrypt-cost=4"],
        |cluster, url| {
            progress(url);
            kept_hashes(url);
            cluster.client().put("large", &"x".repeat(100_000)).expect("it is written");
            snapshot(url);
            files(&cluster.members[0].data_dir);

            let lease = call(url, "lease/grant", r#"{"TTL":600}"#);
            let header = &lease["header"];
            let id = number(&lease["ID"]);
            assert_eq!(id >> 48, number(&header["member_id"]) & 0x7fff, "the prefix of an id");
            assert_eq!(header["raft_term"], "2", "the first term");
            assert_eq!(header.as_object().map(|fields| fields.len()), Some(4), "a whole header");
            let left = call(url, "lease/timetolive", &json!({ "ID": id }).to_string());
            assert!(
                number(&left["TTL"]) < 600 && left["grantedTTL"] == "600",
                "rounded down: {left}"
            );
            let own = json!({ "targetID": header["member_id"] }).to_string();
            assert_eq!(call(url, "maintenance/transfer-leadership", &own), json!({}), "no header");

            call(url, "auth/role/add", r#"{"name":"root"}"#);
            let everything = json!([{ "permType": "READWRITE", "range_end": "AA==" }]);
            assert_eq!(call(url, "auth/role/get", r#"{"role":"root"}"#)["perm"], everything);
            let token = log_in(url);
            let (letters, index) = token.split_once('.').expect("a token has two parts");
            assert!(letters.len() == 16 && letters.bytes().all(|byte| byte.is_ascii_alphabetic()));
            assert!(index.parse::<u64>().is_ok(), "{token}");
        },
    );
}

/// Checks that only watchers that request progress notifications get them.
fn progress(url: &str) {
    let mut watch = Socket::open(url, "watch", "");
    watch.round_trip(WATCH);
    watch.round_trip(r#"{"create_request":{"key":"YQ==","progress_notify":true}}"#);
    for _ in 0..2 {
        let progress = watch.receive()["result"].take();
        assert!(progress["watch_id"] == "1" && progress["header"]["revision"] == "1", "{progress}");
    }
}

/// Checks that the hashes of the last ten compactions are retained.
fn kept_hashes(url: &str) {
    let hash = |revision: u64| {
        collect_responses(url, "maintenance/hashkv", &json!({ "revision": revision }).to_string())
            .remove(0)
    };
    for revision in 2..=12 {
        call(url, "kv/put", r#"{"key":"YQ=="}"#);
        call(url, "kv/compaction", &json!({ "revision": revision, "physical": true }).to_string());
        assert!(hash(revision)["hash"].is_number());
    }
    assert_eq!(hash(3)["compact_revision"], "2");
    assert_eq!(hash(2)["message"], "etcdserver: mvcc: required revision has been compacted");
}

/// Checks that a snapshot arrives in chunks of 32 KiB, followed by its SHA-256.
fn snapshot(url: &str) {
    let version = eventually(WAIT_MAX, "a storage version", || {
        let status = call(url, "maintenance/status", "{}");
        if status["storageVersion"] == "3.7.0" { Ok("3.7.0") } else { Err(status) }
    });
    let messages = collect_responses(url, "maintenance/snapshot", "{}");
    let sizes = messages.iter().map(|message| {
        let message = &message["result"];
        assert!(message["header"].is_null());
        assert_eq!(message["version"], version);
        let blob = STANDARD.decode(message["blob"].as_str().expect("it is text"));
        (blob.expect("it is base64").len() as u64, number(&message["remaining_bytes"]))
    });
    let mut sizes: Vec<(u64, u64)> = sizes.collect();
    assert_eq!(sizes.pop(), Some((32, 0)));
    let mut left: u64 = sizes.iter().map(|(bytes, _)| bytes).sum();
    assert!(left > 100_000 && left.is_multiple_of(512), "{left}");
    for (bytes, remaining) in sizes {
        assert_eq!((bytes, remaining), (left.min(32 << 10), left - bytes));
        left = remaining;
    }
}

/// Checks that only the owner can access the data directory, and that WAL segments are
/// preallocated.
fn files(data_dir: &Path) {
    let found = |name| fs::metadata(data_dir.join(name)).expect(name);
    for directory in ["", "member", "member/wal"] {
        assert_eq!(found(directory).mode() & 0o777, 0o700, "{directory}");
    }
    let log = found("member/wal/0000000000000000-0000000000000000.wal");
    // etcdd's segments are smaller, which saves disk space.
    let length = if data_dir.join("member/parts").exists() { 8_000_000 } else { 64_000_000 };
    assert_eq!((log.mode() & 0o777, log.len()), (0o600, length));
}

#[test]
fn the_same_flags_give_the_same_ids_as_in_etcd() {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    let member = &mut cluster.members[0];
    let [theirs, ours] =
        [&Server::at(Tools::installed().etcd_3_7()), Server::under_test()].map(|server| {
            member.replace_binary(server);
            member.start();
            let header = call(&member.client_url, "maintenance/status", "{}")["header"].take();
            let ids = [number(&header["member_id"]), number(&header["cluster_id"])];
            let logged = format!("\"local-member-id\":\"{:x}\"", ids[0]);
            member.wait_for_log(&[&logged]);
            member.kill();
            member.wipe();
            ids
        });
    assert_eq!(ours, theirs);
}

#[test]
fn requests_cost_as_much_of_the_quota_as_in_etcd() {
    let cluster = Cluster::start_with(1, &["--quota-backend-bytes=20000"]);
    let url = &cluster.members[0].client_url;
    let free = 20_000 - number(&call(url, "maintenance/status", "{}")["dbSizeInUse"]);
    // The larger branch counts toward the quota, even though it does not run.
    let txn_with_cost = |cost: u64| {
        let value = STANDARD.encode(vec![0; cost as usize - 256 - 1]);
        let nested = json!({ "success": [{ "request_put": { "key": "YQ==", "value": value } }] });
        let txn = json!({ "failure": [{ "request_txn": nested }] });
        collect_responses(url, "kv/txn", &txn.to_string()).remove(0)
    };
    assert_eq!(txn_with_cost(free - 1)["succeeded"], true);
    assert_eq!(txn_with_cost(free)["message"], "etcdserver: mvcc: database space exceeded");
}

#[test]
fn a_learner_serves_few_calls_and_streams_end_without_a_leader() {
    let mut cluster = Cluster::start(1);
    let second = cluster.add_and_start(JoinMode::AsLearner);
    let url = &cluster.members[second].client_url.clone();
    call(url, "maintenance/status", "{}");
    call(url, "kv/range", r#"{"key":"YQ==","serializable":true}"#);
    assert!(collect_responses(url, "maintenance/snapshot", "{}")[0]["result"]["blob"].is_string());
    for path in ["kv/range", "kv/put", "cluster/member/list"] {
        let refusal = collect_responses(url, path, r#"{"key":"YQ=="}"#).remove(0);
        assert_eq!(refusal["message"], "etcdserver: rpc not supported for learner");
    }
    cluster.promote(second);
    let members = eventually(WAIT_MAX, "the promotion", || {
        let list =
            collect_responses(url, "cluster/member/list", r#"{"linearizable":true}"#).remove(0);
        list["members"].as_array().cloned().ok_or(list)
    });
    assert!(members.iter().map(|member| number(&member["ID"])).is_sorted(), "in order of ids");

    // The leader steps down without its quorum, and then has no leader.
    let leader = cluster.leader();
    let mut watching = connect(&cluster.members[leader].client_url);
    let watch = request("POST", "/v3/watch", WATCH);
    let watch = watch.replace("Host:", "Grpc-Metadata-Hasleader: true\r\nHost:");
    watching.write_all(watch.as_bytes()).expect("it is sent");
    watching.peek(&mut [0]).expect("the watch begins");
    cluster.members[1 - leader].kill();
    let response = exchange(watching, "");
    assert!(response.contains("etcdserver: no leader"), "{response}");
}
