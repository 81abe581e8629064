//! Tests for converting an etcd log that contains v2 API requests.

use std::fs;

use prost::Message;
use proto::raftpb;
use raftlog::Identity;
use serde_json::json;
use state::Member;
use units::{ClusterId, HardState, Index, Term};
use v2store::{Path as V2Path, Scope};

use super::*;
use crate::convert::{StoppedMember, log_site};
use crate::etcd::{
    AdoptionSettings, SnapshotRestore, SnapshotSave, WAL, adopt, default_wal_dir, snap, snap_dir,
};
use crate::{Conversion, Parts, machine};

const EXPIRY_NS: i64 = 1_800_000_000_000_000_001;

fn request(method: &str, path: &'static str, value: &'static str) -> V2Request {
    let method = method.to_owned();
    let path = path.into();
    let value = value.into();
    V2Request { method, path, value, ..V2Request::default() }
}

/// Writes an etcd data directory with an untrimmed log and no database.
fn write_etcd_dir(root: &Path, requests: &[V2Request]) {
    let member = Member {
        id: 1,
        peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        is_learner: false,
        name: "a".to_owned(),
        client_urls: Vec::new(),
    };
    let change = MemberChange::Add(member).to_conf_change(0);
    let change = raftpb::ConfChange {
        id: Some(0),
        r#type: Some(i32::from(change.kind as u8)),
        node_id: Some(1),
        context: Some(change.context),
    };
    let mut contents = vec![(EntryKind::ConfChange, change.encode_to_vec())];
    contents.extend(requests.iter().map(|one| (EntryKind::Normal, one.encode_to_vec())));
    let entry = |(index, (kind, data)): (u64, (EntryKind, Vec<u8>))| Entry {
        kind,
        term: Term(1),
        index: Index(index),
        data: data.into(),
    };
    let entries: Vec<Entry> = (1..).zip(contents).map(entry).collect();
    fs::create_dir_all(snap_dir(root)).unwrap();
    let (_, wal) = Parts::compiled_in().logs.choose(Some(WAL)).unwrap();
    let identity = Identity { node: NodeId(1), cluster: ClusterId(7) };
    let mut opened_log = wal.create(&log_site(&default_wal_dir(root)), identity).unwrap();
    let state =
        HardState { term: Term(1), commit: Index(entries.len() as u64), ..HardState::default() };
    opened_log.log.append(&entries, Some(state)).unwrap();
    opened_log.log.sync().unwrap();
}

/// Checks the v2 nodes that the requests in the test below create. Returns the state's command
/// level.
fn check_nodes(root: &Path) -> state::Level {
    let stopped_member = StoppedMember::find(&Parts::compiled_in(), root, None).unwrap();
    let backend = stopped_member.stores.engine.open_for_tools(&stopped_member.engine).unwrap();
    let published = machine::published(&backend).unwrap();
    let store = published.v2().unwrap();
    let queue = store.get(&V2Path::key(b"/q"), Scope::Node).unwrap().unwrap();
    assert_eq!(queue.children[0].node.key(), b"/q/00000000000000000006");
    let file = store.node(&V2Path::key(b"/a")).unwrap().unwrap();
    assert_eq!((file.value(), file.created, file.modified), (&b"2"[..], 4, 7));
    assert_eq!(store.next_expiry_ns(), Ok(Some(EXPIRY_NS)));
    assert!(store.node(&V2Path::auth(b"/users/root")).unwrap().is_some());
    assert_eq!(store.summary().index, 2_000_000);
    published.level
}

#[test]
fn v2_data_survives_conversion_and_restore_but_blocks_a_conversion_to_etcd() {
    let temp_dir = tempfile::tempdir().unwrap();
    let [root, file, restored, output_dir] =
        ["etcd", "file.db", "restored", "back"].map(|name| temp_dir.path().join(name));
    let publish = request("PUT", "/0/members/1/attributes", r#"{"name":"a","clientURLs":[]}"#);
    let requests = [
        publish.clone(),
        request("PUT", "/0/version", "3.5.0"),
        request("PUT", "/1/a", "1"),
        publish,
        V2Request { expiry_ns: EXPIRY_NS, ..request("POST", "/1/q", "job") },
        // etcd 3.5 rejects the first of these requests, and the second one fails its comparison.
        V2Request { prev_exist: Some(true), ..request("PUT", "/1/q", "") },
        V2Request { prev_index: 9, ..request("DELETE", "/1/a", "") },
        V2Request { prev_index: 4, ..request("PUT", "/1/a", "2") },
        request("PUT", "/2/users/root", "{}"),
    ];
    write_etcd_dir(&root, &requests);
    let parts = Parts::compiled_in();
    let stores = || parts.choose(None, None).unwrap();
    let adoption = AdoptionSettings {
        data_dir: root.clone(),
        wal_dir: None,
        learners_max: 1,
        stores: stores(),
    };
    adopt(&adoption, &mut |_| Ok(crate::etcd::ConversionPeers::Stopped), &mut |_| {}).unwrap();
    check_nodes(&root);

    let save = SnapshotSave { data_dir: root.clone(), wal_dir: None, file: file.clone() };
    save.run(&parts, &mut |_| {}).unwrap();
    let restore = SnapshotRestore {
        snapshot: file,
        data_dir: restored.clone(),
        wal_dir: None,
        name: "a".to_owned(),
        peer_urls: "http://127.0.0.1:2380".to_owned(),
        cluster: "a=http://127.0.0.1:2380".to_owned(),
        token: "token".to_owned(),
        skips_hash_check: false,
        bump: None,
    };
    restore.run(&stores(), &mut |_| {}).unwrap();
    assert_eq!(check_nodes(&restored), state::Level::V2);

    let conversion =
        Conversion { data_dir: root, wal_dir: None, output_dir, backend: None, raft_log: None };
    let error = conversion.to_etcd(&parts, &mut |_| {}).unwrap_err();
    assert!(error.to_string().contains("of the v2 API"), "{error}");
}

#[test]
fn an_overflowed_ttl_expires_only_after_an_update() {
    for (prev_exist, expiry_ns, expected) in
        [(None, -5, 0), (None, 5, 0), (Some(true), -5, 1), (Some(true), 0, 0)]
    {
        let put = V2Request { prev_exist, expiry_ns, ..request("PUT", "/1/a", "") };
        assert_eq!(put.to_store_request().unwrap().expiry_ns, expected, "{put:?}");
    }
}

#[test]
fn a_snap_file_has_nodes_and_the_index_of_the_last_write() {
    let node = |path: &str, expiry: &str, children: serde_json::Value| {
        json!({"Path": path, "CreatedIndex": 4, "ModifiedIndex": 5, "ExpireTime": expiry,
            "Value": "v", "Children": children})
    };
    let file = node("/1/d/_k", "0001-01-01T00:00:00Z", json!(null));
    let directory = node("/1/d", "2027-01-15T08:00:00.000000001Z", json!({"_k": file}));
    let event = |key: &str, index: u64| json!({"node": {"key": key, "modifiedIndex": index}});
    let events = json!([event("/1/gone", 6), event("/0/version", 7), null]);
    let mut json = json!({
        "Root": {"Children": {"1": {"Children": {"d": directory}}}},
        "WatcherHub": {"EventHistory": {"Queue": {"Events": events}}},
        "CurrentIndex": 7,
    });
    let store = snap::parse_v2_store(&json).unwrap();
    assert_eq!((store.index, store.last_write), (7, 6));
    let summarize = |node: &Node| (node.is_directory, node.expiry_ns, node.created, node.modified);
    let nodes: Vec<_> = store.nodes.iter().map(summarize).collect();
    assert_eq!(nodes, [(true, EXPIRY_NS, 4, 5), (false, 0, 4, 5)]);

    json["Root"]["Children"]["1"]["Children"]["d"]["ExpireTime"] = "soon".into();
    assert!(snap::parse_v2_store(&json).is_none());
}
