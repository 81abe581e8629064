//! Conformance tests for puts, deletes, write transactions and compactions. They also cover the
//! `_spliced` methods, whose responses keep their records protobuf-encoded until `recoded` decodes
//! them.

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

const KEY_A: &str = "suite/writes/a";
const KEY_B: &str = "suite/writes/b";

fn all_keys() -> RangeRequest {
    range("suite/writes/", "suite/writes0")
}

pub(super) async fn check(services: &Services) {
    check_puts_and_deletes(services).await;
    check_transactions(services).await;
    check_rejected_requests(services).await;
}

async fn assert_stored(services: &Services, expected: &str) {
    for serializable in [true, false] {
        let found = read(services, RangeRequest { serializable, ..all_keys() }).await;
        assert_eq!(format_records(&found.kvs), expected);
    }
}

async fn check_puts_and_deletes(services: &Services) {
    let kv = &services.kv;
    let caller = &Caller::default();
    assert_stored(services, "").await;
    let first_revision = write(services, put(KEY_A, "1")).await;
    assert_stored(services, "a=1").await;
    let plain = kv.put(caller, put(KEY_A, "2")).await.expect("the put must succeed");
    assert_eq!(
        (revision(plain.header), format_records(&plain.prev_kv).as_str()),
        (first_revision + 1, "a=1")
    );
    assert_stored(services, "a=2").await;
    let spliced = kv.put_spliced(caller, put(KEY_A, "3")).await.expect("the put must succeed");
    let spliced: PutResponse = recoded(&spliced).expect("the response must decode");
    assert_eq!(
        (revision(spliced.header), format_records(&spliced.prev_kv).as_str()),
        (first_revision + 2, "a=2")
    );
    write(services, PutRequest { ignore_value: true, ..put(KEY_A, "") }).await;
    write(services, put(KEY_B, "4")).await;
    assert_stored(services, "a=3 b=4").await;

    let plain =
        kv.delete_range(caller, delete(KEY_A, KEY_B)).await.expect("the delete must succeed");
    assert_eq!((plain.deleted, format_records(&plain.prev_kvs).as_str()), (1, "a=3"));
    assert_stored(services, "b=4").await;
    for expected in ["b=4", ""] {
        let spliced = kv
            .delete_range_spliced(caller, delete(KEY_B, ""))
            .await
            .expect("the delete must succeed");
        let spliced: DeleteRangeResponse = recoded(&spliced).expect("the response must decode");
        assert_eq!(format_records(&spliced.prev_kvs), expected);
        assert_eq!(revision(spliced.header), first_revision + 6, "a no-op must not add a revision");
    }
    assert_stored(services, "").await;
}

async fn check_transactions(services: &Services) {
    let kv = &services.kv;
    let caller = &Caller::default();
    let initial_revision = write(services, put(KEY_A, "1")).await;
    assert_stored(services, "a=1").await;
    let nested = txn(vec![operation_put(KEY_B, "2")]);
    let operations = vec![operation_txn(nested), operation(Request::RequestRange(all_keys()))];
    let response = kv.txn(caller, txn(operations)).await.expect("the txn must succeed");
    let Some(Response::ResponseRange(found)) = &response.responses[1].response else {
        panic!("{response:?} has no range");
    };
    assert_eq!(format_records(&found.kvs), "a=1 b=2", "a transaction must see its own writes");
    assert_stored(services, "a=1 b=2").await;

    let operations =
        vec![operation(Request::RequestDeleteRange(delete(KEY_A, ""))), operation_put(KEY_B, "3")];
    let response = kv.txn_spliced(caller, txn(operations)).await.expect("the txn must succeed");
    let response: TxnResponse = recoded(&response).expect("the response must decode");
    assert_eq!(
        revision(response.header),
        initial_revision + 2,
        "each transaction must add one revision"
    );
    let (Some(Response::ResponseDeleteRange(deleted)), Some(Response::ResponsePut(replaced))) =
        (&response.responses[0].response, &response.responses[1].response)
    else {
        panic!("expected a delete and a put response in {response:?}");
    };
    assert_eq!(format_records(deleted.prev_kvs.iter().chain(&replaced.prev_kv)), "a=1 b=2");
    assert_stored(services, "b=3").await;
}

async fn check_rejected_requests(services: &Services) {
    let kv = &services.kv;
    let caller = &Caller::default();
    let current_revision = write(services, put(KEY_B, "4")).await;
    for (request, reason) in [
        (put("", "1"), Reason::EmptyKey),
        (PutRequest { ignore_value: true, ..put(KEY_A, "") }, Reason::KeyNotFound),
        (PutRequest { lease: 0x5017f, ..put(KEY_A, "1") }, Reason::LeaseNotFound),
    ] {
        assert_rejected(kv.put(caller, request).await, reason);
    }
    assert_rejected(kv.delete_range(caller, delete("", "\0")).await, Reason::EmptyKey);
    let duplicate_puts = txn(vec![operation_put(KEY_A, "1"), operation_put(KEY_A, "2")]);
    assert_rejected(kv.txn(caller, duplicate_puts).await, Reason::DuplicateKey);

    let past_read =
        RangeRequest { revision: current_revision - 1, serializable: true, ..all_keys() };
    assert_eq!(format_records(&read(services, past_read.clone()).await.kvs), "b=3");
    compact(services, current_revision).await;
    assert_rejected(kv.range(caller, past_read).await, Reason::Compacted);
    for (revision, reason) in
        [(current_revision, Reason::Compacted), (current_revision + 1, Reason::FutureRevision)]
    {
        let request = CompactionRequest { revision, physical: false };
        assert_rejected(kv.compact(caller, request).await, reason);
    }
    assert_stored(services, "b=4").await;
}
