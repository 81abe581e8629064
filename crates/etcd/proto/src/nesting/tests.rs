//! Tests that `TxnRequest` encodes like a `prost`-generated message, and that its nesting is
//! limited.

extern crate std;

use alloc::vec;

use super::*;
use crate::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest};

/// The message that `prost` would generate for the outermost transaction.
#[derive(Clone, Message, PartialEq)]
struct ProstTxn {
    #[prost(message, repeated, tag = "1")]
    compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    failure: Vec<RequestOp>,
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn embedded(tag: u32, message: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encoding::bytes::encode(tag, &message.to_vec(), &mut bytes);
    bytes
}

/// Encodes a transaction with `levels` nested transactions.
fn nested(levels: usize) -> Vec<u8> {
    (0..levels).fold(Vec::new(), |txn, _| embedded(SUCCESS_TAG, &embedded(REQUEST_TXN_TAG, &txn)))
}

fn wrap_in_entry(txn: &[u8]) -> Vec<u8> {
    embedded(6, txn)
}

#[test]
fn the_encoding_matches_prost() {
    let key = Bytes::from_static(b"k");
    let compare = Compare { key: key.clone(), ..Compare::default() };
    let put = PutRequest { key: key.clone(), ..PutRequest::default() };
    let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let inner = TxnRequest { success: vec![RequestOp::default()], ..TxnRequest::default() };
    let txn = TxnRequest {
        compare: vec![compare, Compare::default()],
        success: vec![op(Request::RequestPut(put)), op(Request::RequestRange(range))],
        failure: vec![op(Request::RequestDeleteRange(delete)), op(Request::RequestTxn(inner))],
    };
    let bytes = txn.encode_to_vec();
    let plain = ProstTxn::decode(&*bytes).expect("prost decodes it");
    let TxnRequest { compare, success, failure } = txn.clone();
    assert_eq!(plain, ProstTxn { compare, success, failure });
    assert_eq!(plain.encode_to_vec(), bytes);
    assert_eq!(TxnRequest::decode(Bytes::from(bytes)), Ok(txn));
}

#[test]
fn repeated_messages_are_merged_and_unknown_fields_are_skipped() {
    let failing = embedded(FAILURE_TAG, &[]);
    let twice =
        [embedded(REQUEST_TXN_TAG, &nested(1)), embedded(REQUEST_TXN_TAG, &failing)].concat();
    let unknown = [embedded(SUCCESS_TAG, &twice), embedded(99, b"what")].concat();
    let txn = TxnRequest::decode(&*unknown).expect("it can be read");
    let [RequestOp { request: Some(Request::RequestTxn(inner)) }] = &*txn.success else {
        unreachable!("{txn:?}")
    };
    assert_eq!((inner.success.len(), inner.failure.len()), (1, 1));
    let mut put_last = embedded(REQUEST_TXN_TAG, &nested(1));
    put_last.extend(embedded(2, &[]));
    let txn = TxnRequest::decode(&*embedded(SUCCESS_TAG, &put_last)).expect("it can be read");
    assert_eq!(txn.success, [op(Request::RequestPut(PutRequest::default()))]);
}

#[test]
fn truncated_messages_are_rejected() {
    let whole = nested(5);
    for length in 1..whole.len() {
        assert!(TxnRequest::decode(&whole[..length]).is_err(), "{length}");
    }
    assert!(TxnRequest::decode(&[0x10, 1][..]).is_err(), "a number is not an operation");
}

/// Decodes, encodes, clones and formats deeply nested transactions on a smaller stack than a
/// thread's default.
#[test]
fn requests_and_log_entries_have_the_same_nesting_limit() {
    let small = std::thread::Builder::new().stack_size(1 << 20);
    let test = small.spawn(|| {
        for levels in [49, 50, 100, 128, NESTING_MAX] {
            let txn = TxnRequest::decode(&*nested(levels)).expect("it is not too deep");
            assert_eq!(txn.encode_to_vec(), nested(levels));
            assert_eq!(txn.clone(), txn);
            let entry = wrap_in_entry(&nested(levels));
            let entry = InternalRaftRequest::decode(&*entry).expect("it is not too deep");
            assert_eq!(entry.txn, Some(txn));
            assert!(std::format!("{entry:?}").contains("RequestTxn") || levels == 0);
        }
        for levels in [NESTING_MAX + 1, 10_000] {
            let error = TxnRequest::decode(&*nested(levels)).expect_err("it is too deep");
            assert!(std::format!("{error}").ends_with("transactions are nested too deep"));
            let entry = wrap_in_entry(&nested(levels));
            assert!(InternalRaftRequest::decode(&*entry).is_err(), "it is too deep");
        }
    });
    test.expect("a thread starts").join().expect("it does not panic");
}
