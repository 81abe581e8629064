//! A script with long keys, large values and long histories. It is too long for a file, and too
//! slow for generated scripts.

use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, request_op,
};

use crate::script::{Script, Step};

/// More revisions than fit into one watch response.
const REVISIONS: usize = 1_105;

/// A few values of this length exceed the maximum size of a watch response fragment.
const VALUE_LEN: usize = 900_000;

/// Value lengths that exceed the request size limit and the gRPC message size limit.
const TOO_LONG: [usize; 2] = [1_600_000, 2_200_000];

/// Builds the script.
pub(crate) fn script() -> Script {
    let mut steps = Vec::new();
    for number in 0..REVISIONS {
        steps.push(put(&format!("many/{:03}", number % 700), number.to_string().len()));
    }
    steps.extend([watch(1, "many/", 2, true), Step::Settle { stream: 1 }]);
    for limit in [0, 10, 11, 650] {
        steps.push(Step::call("KV.RangeStream", &range("many/", limit)));
        steps.push(Step::call("KV.Range", &range("many/", limit)));
    }
    let first = i64::try_from(REVISIONS).expect("the number is small") + 2;
    for number in 0..5 {
        steps.push(put(&format!("large/{number}"), VALUE_LEN));
    }
    // Each watcher has its own stream. Progress responses pile up behind a large response, and etcd
    // can send them after it has created the next watcher.
    for (stream, fragment) in [(2, true), (9, false)] {
        steps.extend([watch(stream, "large/", first, fragment), Step::Settle { stream }]);
    }
    // With the previous values, the events of one revision exceed the size of a fragment.
    steps.extend([
        two_large_puts(),
        watch(3, "pair/", 0, true),
        two_large_puts(),
        Step::Settle { stream: 3 },
    ]);
    for len in TOO_LONG {
        steps.push(put("large/0", len));
    }
    steps.push(Step::call("KV.RangeStream", &range("large/", 0)));
    steps.push(Step::call("KV.Range", &range("large/", 3)));
    steps.extend(long_keys(first + 7));
    Script { steps, ..Script::default() }
}

/// Returns steps with keys whose lengths are around the storage engines' limits, and that differ
/// only in their last byte. The first put gets the revision `first`.
fn long_keys(first: i64) -> Vec<Step> {
    const LEASE: i64 = 7;
    let key = |len: usize, last: char| format!("long/{}{last}", "\0".repeat(len - 6));
    let keys = [32_493, 32_494, 32_768, 32_769, 70_000]
        .map(|len| ['c', 'a', 'b'].map(|last| key(len, last)));
    let mut steps =
        vec![Step::call("Lease.LeaseGrant", &LeaseGrantRequest { ttl: 3600, id: LEASE })];
    steps.extend(keys.as_flattened().iter().map(|key| put(key, 1)));
    for [_, _, key] in &keys {
        let put = PutRequest {
            key: key.clone().into(),
            lease: LEASE,
            prev_kv: true,
            ..PutRequest::default()
        };
        steps.push(Step::call("KV.Put", &put));
    }
    steps.push(Step::call("Lease.LeaseRevoke", &LeaseRevokeRequest { id: LEASE }));
    for (revision, sort_order) in [(first + 14, 0), (first + 19, 2), (0, 0)] {
        let key = key(70_000, 'b').into();
        let range = RangeRequest { key, revision, sort_order, ..range("long/", 12) };
        steps.push(Step::call("KV.Range", &range));
    }
    // etcd logs the key of a slow put. Escaping so many zeros could exceed its request timeout.
    steps.push(put(&(key(70_000, 'z') + &"z".repeat(1_330_000)), 1));
    steps.push(Step::call("KV.Range", &range("long/", 1)));
    steps
}

fn put(key: &str, value_len: usize) -> Step {
    let key = key.to_owned().into();
    let value = vec![b'v'; value_len].into();
    Step::call("KV.Put", &PutRequest { key, value, ..PutRequest::default() })
}

/// Returns a transaction with two puts, whose size is close to the request size limit.
fn two_large_puts() -> Step {
    let put = |key: &'static str| {
        let key = key.into();
        let value = vec![b'v'; VALUE_LEN * 3 / 4].into();
        let put = PutRequest { key, value, ..PutRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let success = vec![put("pair/1"), put("pair/2")];
    Step::call("KV.Txn", &TxnRequest { success, ..TxnRequest::default() })
}

fn range(prefix: &'static str, limit: i64) -> RangeRequest {
    let (key, range_end) = prefix_range(prefix);
    RangeRequest { key, range_end, limit, ..RangeRequest::default() }
}

fn watch(stream: u8, prefix: &'static str, start_revision: i64, fragment: bool) -> Step {
    let (key, range_end) = prefix_range(prefix);
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision,
        fragment,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    Step::watch(stream, &WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

/// Returns the key range for a prefix that ends with `/`. The character after `/` is `0`.
fn prefix_range(prefix: &'static str) -> (Bytes, Bytes) {
    let end = format!("{}0", prefix.trim_end_matches('/'));
    (prefix.into(), end.into())
}
