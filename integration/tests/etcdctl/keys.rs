//! Tests of `put`, `get`, `del` and `compaction`.

use prost::Message;
use proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeResponse};

use crate::pair::{ComparisonSide, EtcdctlPair};

fn start_with_keys() -> EtcdctlPair {
    let pair = EtcdctlPair::start();
    for (key, value) in [("a", "1"), ("b", "3"), ("c", "2"), ("b", "4"), ("k\u{e9}", "x y")] {
        assert_eq!(pair.assert_same(&["put", key, value]), "OK\n");
    }
    pair
}

#[test]
fn put_matches_etcd() {
    let pair = start_with_keys();
    pair.assert_same_in_all_formats(&["put", "a", "2", "--prev-kv"]);
    pair.assert_same_in_all_formats(&["put", "new", "2"]);
    pair.assert_same(&["put", "a", "--ignore-value", "--prev-kv"]);
    pair.assert_same(&["put", "a", "5", "--ignore-lease"]);
    pair.assert_same(&["put", "a", "b", "c"]);
    pair.assert_same(&["put", "a", "--", "-v"]);
    pair.assert_same(&["put", "--", "-k", "-v"]);
    pair.assert_same_with_input(&["put", "in"], "from\nstdin\n");
    pair.assert_same_with_input(&["put", "in"], "");
    pair.assert_same(&["get", "", "--prefix"]);

    pair.assert_same(&["put"]);
    pair.assert_same(&["put", "none", "--ignore-value"]);
    pair.assert_same(&["put", "a", "v", "--ignore-value"]);
    pair.assert_same(&["put", "", "v"]);
    pair.assert_same(&["put", "a", "v", "--lease", "xyz"]);
    pair.assert_same(&["put", "a", "v", "--lease", "7fffffffffffffff"]);
    pair.assert_same(&["put", "a", "v", "--lease", "0x12"]);
    pair.assert_same(&["put", "a", "v", "--lease=", "-w", "json"]);
}

#[test]
fn get_matches_etcd() {
    let pair = start_with_keys();
    for arguments in [
        &["get", "a"][..],
        &["get", "none"],
        &["get", "a", "c"],
        &["get", "a", "", "--rev=0"],
        &["get", "a", "--prefix", "--limit=1"],
        &["get", "b", "--rev", "3"],
        &["get", "--from-key", "b"],
        &["get", "", "--prefix", "--keys-only"],
        &["get", "", "--from-key", "--limit=2"],
        &["get", "", "--prefix", "--sort-by=value", "--order=descend"],
        &["get", "", "--prefix", "--sort-by=Modify"],
        &["get", "", "--prefix", "--sort-by", "VERSION", "--order", "Ascend", "--limit", "2"],
        &["get", "", "--prefix", "--order", "descend"],
        &["get", "a", "--consistency=s"],
        &["get", "a", "--rev=-5"],
        &["get", "a", "--limit=-5"],
        &["get", "a", "--prefix=false"],
        &["get", "k", "--prefix"],
    ] {
        pair.assert_same_in_all_formats(arguments);
    }
    pair.assert_same(&["get", "a", "b", "--print-value-only"]);
    pair.assert_same(&["get", "a", "--count-only", "-w", "fields"]);
    pair.assert_same(&["get", "", "--prefix", "--count-only", "-w", "fields"]);

    pair.assert_same(&["get"]);
    pair.assert_same(&["get", ""]);
    pair.assert_same(&["get", "a", "b", "--prefix"]);
    pair.assert_same(&["get", "a", "--prefix", "--from-key"]);
    pair.assert_same(&["get", "a", "--order=up"]);
    pair.assert_same(&["get", "a", "--sort-by=mod"]);
    pair.assert_same(&["get", "a", "--rev=100"]);
    pair.assert_same(&["get", "a", "-w", "table"]);
    pair.assert_same(&["get", "a", "-w", "xml"]);
}

#[test]
fn del_matches_etcd() {
    let pair = start_with_keys();
    pair.assert_same_in_all_formats(&["del", "none"]);
    pair.assert_same(&["del", "a", "--prev-kv"]);
    pair.assert_same(&["del", "b", "--prev-kv", "-w", "json"]);
    pair.assert_same(&["del", "c", "--prev-kv", "-w", "fields"]);
    pair.assert_same(&["put", "c", "1"]);
    let delayed = pair.ours.run(&["del", "c", "d"], "");
    assert!(delayed.err.starts_with("Warning: Keys between \"c\" and \"d\" will be deleted."));
    assert_eq!(delayed.out, b"1\n");
    pair.ours.run(&["del", "c", "d", "--range"], "");
    pair.theirs.run(&["del", "c", "d"], "");
    pair.assert_same(&["del", "", "--prefix"]);
    pair.assert_same(&["get", "", "--prefix", "-w", "json"]);
    pair.assert_same(&["del"]);
    pair.assert_same(&["del", "a", "b", "c"]);
    pair.assert_same(&["del", "a", "--prefix", "--from-key"]);
    pair.assert_same(&["del", "a", "b", "--from-key"]);
    pair.assert_same(&["del", ""]);
    pair.assert_same(&["del", "a", "-w", "table"]);
}

#[test]
fn compaction_matches_etcd() {
    let pair = start_with_keys();
    pair.assert_same(&["compaction", "3"]);
    pair.assert_same(&["compaction", "3"]);
    pair.assert_same(&["compaction", "4", "--physical", "-w", "json"]);
    pair.assert_same(&["compaction", "400"]);
    pair.assert_same(&["compaction", "--", "-1"]);
    pair.assert_same(&["compaction"]);
    pair.assert_same(&["compaction", "1", "2"]);
    pair.assert_same(&["compaction", "x"]);
    pair.assert_same(&["compact", "5"]);
    pair.assert_same(&["get", "a", "--rev=2"]);
    pair.assert_same(&["get", "a", "--rev=5", "-w", "json"]);
}

/// Decodes the messages before comparing them, because their binary form contains IDs that differ
/// between the two members.
#[test]
fn protobuf_output_matches_etcd() {
    fn read<M: Message + Default>(side: &ComparisonSide, arguments: &[&str]) -> M {
        let outcome = side.run(&[&["-w", "protobuf"], arguments].concat(), "");
        M::decode(&outcome.out[..]).expect("the output is the encoded message")
    }
    let pair = start_with_keys();
    let [ours, theirs] = [&pair.ours, &pair.theirs].map(|side| {
        let mut put: PutResponse = read(side, &["put", "a", "9", "--prev-kv"]);
        let mut get: RangeResponse = read(side, &["get", "", "--prefix", "--limit=2"]);
        let mut delete: DeleteRangeResponse = read(side, &["del", "a", "--prev-kv"]);
        for header in [&mut put.header, &mut get.header, &mut delete.header] {
            let header = header.as_mut().expect("members answer with a header");
            assert!(header.cluster_id != 0 && header.member_id != 0);
            header.cluster_id = 0;
            header.member_id = 0;
        }
        (put, get, delete)
    });
    assert_eq!(ours, theirs);
}
