//! Conformance tests for puts, deletes, write transactions and compactions.

use proto::Reason;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, TxnResponse,
};

use super::calls::{
    assert_rejected, compact, delete, format_records, operation, operation_put, operation_txn, put,
    range, read, revision, txn, write,
};
use crate::{Caller, Services, recoded};

const A: &str = "suite/writes/a";
const B: &str = "suite/writes/b";

fn all_keys() -> RangeRequest {
    range("suite/writes/", "suite/writes0")
}

pub(super) async fn check(services: &Services) {
    puts_and_deletions(services).await;
    transactions(services).await;
    rejected_requests(services).await;
}

async fn assert_stored(services: &Services, expected: &str) {
    for serializable in [true, false] {
        let found = read(services, RangeRequest { serializable, ..all_keys() }).await;
        assert_eq!(format_records(&found.kvs), expected);
    }
}

async fn puts_and_deletions(services: &Services) {
    let (kv, caller) = (&services.kv, &Caller::default());
    assert_stored(services, "").await;
    let first = write(services, put(A, "1")).await;
    assert_stored(services, "a=1").await;
    let plain = kv.put(caller, put(A, "2")).await.expect("a put succeeds");
    assert_eq!(
        (revision(plain.header), format_records(&plain.prev_kv).as_str()),
        (first + 1, "a=1")
    );
    assert_stored(services, "a=2").await;
    let spliced = kv.put_spliced(caller, put(A, "3")).await.expect("a put succeeds");
    let spliced: PutResponse = recoded(&spliced).expect("it is well-formed");
    assert_eq!(
        (revision(spliced.header), format_records(&spliced.prev_kv).as_str()),
        (first + 2, "a=2")
    );
    write(services, PutRequest { ignore_value: true, ..put(A, "") }).await;
    write(services, put(B, "4")).await;
    assert_stored(services, "a=3 b=4").await;

    let plain = kv.delete_range(caller, delete(A, B)).await.expect("a deletion succeeds");
    assert_eq!((plain.deleted, format_records(&plain.prev_kvs).as_str()), (1, "a=3"));
    assert_stored(services, "b=4").await;
    for expected in ["b=4", ""] {
        let spliced = kv.delete_range_spliced(caller, delete(B, "")).await.expect("it succeeds");
        let spliced: DeleteRangeResponse = recoded(&spliced).expect("it is well-formed");
        assert_eq!(format_records(&spliced.prev_kvs), expected);
        assert_eq!(revision(spliced.header), first + 6, "only a change makes a revision");
    }
    assert_stored(services, "").await;
}

async fn transactions(services: &Services) {
    let (kv, caller) = (&services.kv, &Caller::default());
    let before = write(services, put(A, "1")).await;
    assert_stored(services, "a=1").await;
    let nested = txn(vec![operation_put(B, "2")]);
    let operations = vec![operation_txn(nested), operation(Request::RequestRange(all_keys()))];
    let response = kv.txn(caller, txn(operations)).await.expect("it is valid");
    let Some(Response::ResponseRange(found)) = &response.responses[1].response else {
        panic!("{response:?} has no range");
    };
    assert_eq!(format_records(&found.kvs), "a=1 b=2", "a transaction reads its own writes");
    assert_stored(services, "a=1 b=2").await;

    let operations =
        vec![operation(Request::RequestDeleteRange(delete(A, ""))), operation_put(B, "3")];
    let response = kv.txn_spliced(caller, txn(operations)).await.expect("it is valid");
    let response: TxnResponse = recoded(&response).expect("it is well-formed");
    assert_eq!(revision(response.header), before + 2, "a transaction makes one revision");
    let (Some(Response::ResponseDeleteRange(deleted)), Some(Response::ResponsePut(replaced))) =
        (&response.responses[0].response, &response.responses[1].response)
    else {
        panic!("{response:?} has other responses");
    };
    assert_eq!(format_records(deleted.prev_kvs.iter().chain(&replaced.prev_kv)), "a=1 b=2");
    assert_stored(services, "b=3").await;
}

async fn rejected_requests(services: &Services) {
    let (kv, caller) = (&services.kv, &Caller::default());
    let current = write(services, put(B, "4")).await;
    for (request, reason) in [
        (put("", "1"), Reason::EmptyKey),
        (PutRequest { ignore_value: true, ..put(A, "") }, Reason::KeyNotFound),
        (PutRequest { lease: 0x5017f, ..put(A, "1") }, Reason::LeaseNotFound),
    ] {
        assert_rejected(kv.put(caller, request).await, reason);
    }
    assert_rejected(kv.delete_range(caller, delete("", "\0")).await, Reason::EmptyKey);
    let twice = txn(vec![operation_put(A, "1"), operation_put(A, "2")]);
    assert_rejected(kv.txn(caller, twice).await, Reason::DuplicateKey);

    let past = RangeRequest { revision: current - 1, serializable: true, ..all_keys() };
    assert_eq!(format_records(&read(services, past.clone()).await.kvs), "b=3");
    compact(services, current).await;
    assert_rejected(kv.range(caller, past).await, Reason::Compacted);
    for (revision, reason) in [(current, Reason::Compacted), (current + 1, Reason::FutureRevision)]
    {
        let request = CompactionRequest { revision, physical: false };
        assert_rejected(kv.compact(caller, request).await, reason);
    }
    assert_stored(services, "b=4").await;
}
