//! Conformance tests for reads. Writes a known data set, and reads it back in every supported way.

use futures_util::TryStreamExt;
use proto::Reason;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};

use super::calls::{
    assert_rejected, bytes, compact, delete, format_records, grant, operation, operation_txn, put,
    range, read, revision, txn, write,
};
use crate::{Caller, Services, recoded};

/// The ID of the lease attached to the key `c`.
pub(super) const LEASE: i64 = 0x5017e;

/// Where a test transaction puts its comparison and its range requests.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Nesting {
    Flat,
    /// Inside a nested transaction. etcd treats such a request as a write, even if it only reads.
    Nested,
}

fn all_keys() -> RangeRequest {
    range("suite/data/", "suite/data0")
}

/// Writes the test data in six revisions, and compacts away the first.
pub(super) async fn fill(services: &Services) {
    assert_eq!(grant(services, LEASE).await, LEASE);
    write(services, put("suite/data/b", "old")).await;
    let second_revision = write(services, put("suite/data/a", "3")).await;
    write(services, PutRequest { lease: LEASE, ..put("suite/data/c", "1") }).await;
    write(services, put("suite/data/d", "gone")).await;
    write(services, put("suite/data/b", "2")).await;
    let deleted = services.kv.delete_range(&Caller::default(), delete("suite/data/d", "")).await;
    assert_eq!(deleted.expect("the delete must succeed").deleted, 1);
    compact(services, second_revision).await;
}

/// Checks reads of the data written by [`fill`], and returns the current revision.
pub(super) async fn check(services: &Services) -> i64 {
    let full_range = read(services, all_keys()).await;
    assert_eq!(format_records(&full_range.kvs), "a=3 b=2 c=1");
    let first_revision = full_range.kvs[1].create_revision;
    let metadata =
        full_range.kvs.iter().map(|it| (it.mod_revision - first_revision, it.version, it.lease));
    assert_eq!(metadata.collect::<Vec<_>>(), [(1, 1, 0), (4, 2, 0), (2, 1, LEASE)]);
    let current_revision = revision(full_range.header);
    assert!(current_revision >= first_revision + 5, "the header must have the current revision");
    check_options(services, first_revision).await;
    check_errors(services, first_revision, current_revision).await;
    check_streams(services, &full_range).await;
    check_transactions(services, Nesting::Flat).await;
    current_revision
}

async fn check_options(services: &Services, first_revision: i64) {
    let sorted = |order: SortOrder, target: SortTarget| RangeRequest {
        sort_order: order.into(),
        sort_target: target.into(),
        ..all_keys()
    };
    let cases = [
        (range("suite/data/b", ""), "b=2", 1),
        (range("suite/data/d", ""), "", 0),
        (range("suite/data/a", "suite/data/c"), "a=3 b=2", 2),
        (range("suite/data/c", "suite/data/a"), "", 0),
        (RangeRequest { serializable: true, ..all_keys() }, "a=3 b=2 c=1", 3),
        (RangeRequest { limit: 2, ..all_keys() }, "a=3 b=2", 3),
        (RangeRequest { keys_only: true, ..all_keys() }, "a= b= c=", 3),
        (RangeRequest { count_only: true, ..all_keys() }, "", 3),
        (RangeRequest { revision: first_revision + 1, ..all_keys() }, "a=3 b=old", 2),
        (RangeRequest { revision: first_revision + 3, ..all_keys() }, "a=3 b=old c=1 d=gone", 4),
        (RangeRequest { min_mod_revision: first_revision + 2, ..all_keys() }, "b=2 c=1", 3),
        (RangeRequest { max_mod_revision: first_revision + 2, ..all_keys() }, "a=3 c=1", 3),
        (RangeRequest { min_create_revision: first_revision + 1, ..all_keys() }, "a=3 c=1", 3),
        (RangeRequest { max_create_revision: first_revision + 1, ..all_keys() }, "a=3 b=2", 3),
        (sorted(SortOrder::Descend, SortTarget::Key), "c=1 b=2 a=3", 3),
        (sorted(SortOrder::Ascend, SortTarget::Value), "c=1 b=2 a=3", 3),
        (sorted(SortOrder::Ascend, SortTarget::Create), "b=2 a=3 c=1", 3),
        (sorted(SortOrder::Descend, SortTarget::Mod), "b=2 c=1 a=3", 3),
        (RangeRequest { limit: 1, ..sorted(SortOrder::Descend, SortTarget::Version) }, "b=2", 3),
    ];
    for (request, records, count) in cases {
        let range_response = read(services, request.clone()).await;
        let expected = (records.to_owned(), count, request.limit > 0);
        assert_eq!(
            (format_records(&range_response.kvs), range_response.count, range_response.more),
            expected,
            "{request:?}"
        );
    }
    let open_ended = read(services, RangeRequest { limit: 2, ..range("suite/data/b", "\0") }).await;
    assert_eq!(format_records(&open_ended.kvs), "b=2 c=1");
}

async fn check_errors(services: &Services, first_revision: i64, current_revision: i64) {
    let caller = Caller::default();
    for (request, reason) in [
        (range("", ""), Reason::EmptyKey),
        (RangeRequest { revision: first_revision, ..all_keys() }, Reason::Compacted),
        (RangeRequest { revision: current_revision + 1, ..all_keys() }, Reason::FutureRevision),
    ] {
        assert_rejected(services.kv.range(&caller, request.clone()).await, reason);
        assert_rejected(services.kv.range_spliced(&caller, request).await, reason);
    }
}

async fn check_streams(services: &Services, full_range: &RangeResponse) {
    let caller = Caller::default();
    let plain = services.kv.range_stream(&caller, all_keys()).await.expect("the range is valid");
    let plain: Vec<RangeStreamResponse> =
        plain.try_collect().await.expect("the stream must not fail");
    let spliced = services
        .kv
        .range_stream_spliced(&caller, all_keys())
        .await
        .expect("the request must succeed");
    let spliced: Vec<_> = spliced.try_collect().await.expect("the stream must not fail");
    let spliced =
        spliced.iter().map(|chunk| recoded(chunk).expect("the response must decode")).collect();
    for chunks in [plain, spliced] {
        let chunks: Vec<_> = chunks.into_iter().filter_map(|chunk| chunk.range_response).collect();
        assert!(chunks.iter().flat_map(|chunk| &chunk.kvs).eq(&full_range.kvs), "{chunks:?}");
        let (last, earlier) = chunks.split_last().expect("a stream must have at least one chunk");
        assert_eq!((revision(last.header), last.count), (revision(full_range.header), 3));
        assert!(earlier.iter().all(|chunk| chunk.header.is_none()));
    }
}

pub(super) async fn check_transactions(services: &Services, nesting: Nesting) {
    let caller = Caller::default();
    let get = |key: &str| vec![operation(Request::RequestRange(range(key, "")))];
    for (value, succeeded, expected) in [("0", true, "a=3"), ("1", false, "b=2")] {
        let compare = Compare {
            result: CompareResult::Greater.into(),
            target: CompareTarget::Value.into(),
            key: all_keys().key,
            range_end: all_keys().range_end,
            target_union: Some(TargetUnion::Value(bytes(value))),
        };
        let success = get("suite/data/a");
        let failure = get("suite/data/b");
        let mut request = TxnRequest { compare: vec![compare], success, failure };
        if nesting == Nesting::Nested {
            request = txn(vec![operation_txn(request)]);
        }
        let plain =
            services.kv.txn(&caller, request.clone()).await.expect("the request must succeed");
        let spliced =
            services.kv.txn_spliced(&caller, request).await.expect("the request must succeed");
        for response in [plain, recoded::<TxnResponse>(&spliced).expect("the response must decode")]
        {
            let compared = match (nesting, &response.responses[0].response) {
                (Nesting::Flat, _) => &response,
                (Nesting::Nested, Some(Response::ResponseTxn(nested))) => nested,
                (Nesting::Nested, _) => panic!("{response:?} has no nested transaction"),
            };
            let Some(Response::ResponseRange(range_response)) = &compared.responses[0].response
            else {
                panic!("{response:?} has no range");
            };
            assert_eq!(
                (compared.succeeded, format_records(&range_response.kvs).as_str()),
                (succeeded, expected)
            );
        }
    }
}
