use prost::Message;
use proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use proto::mvccpb::KeyValue;

use super::{Cursor, Load, PUT, RANGE, RequestEncoder, TXN};

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: 77, ..ResponseHeader::default() })
}

fn range_response(keys: usize) -> Vec<u8> {
    let kvs = vec![KeyValue { key: "k".into(), ..KeyValue::default() }; keys];
    RangeResponse { header: header(), kvs, ..RangeResponse::default() }.encode_to_vec()
}

fn next<M: Message + Default>(
    requests: &mut RequestEncoder,
    cursor: &mut Cursor,
) -> (&'static str, M) {
    let (path, bytes) = requests.next(cursor);
    (path, M::decode(&bytes[5..]).expect("a request is a message"))
}

#[test]
fn the_pages_of_a_list_are_consecutive_and_share_one_revision() {
    let mut requests = RequestEncoder::new(Load::Page { keys: 1_200, limit: 500 });
    let mut cursor = Cursor::new(0);
    let mut sent = Vec::new();
    for len in [500, 500, 200, 500] {
        let (path, request) = next::<RangeRequest>(&mut requests, &mut cursor);
        sent.push((request.key, request.revision, request.limit));
        assert_eq!(path, RANGE);
        assert_eq!(requests.check(&mut cursor, &range_response(len)), Ok(()));
    }
    let page = |n: usize, revision| (format!("load/{n:010}").into(), revision, 500);
    assert_eq!(sent, [page(0, 0), page(500, 77), page(1_000, 77), page(0, 0)]);
}

#[test]
fn a_response_without_the_keys_is_rejected() {
    let check =
        |load, response: &[u8]| RequestEncoder::new(load).check(&mut Cursor::new(0), response);
    let get = Load::Get { keys: 10, serializable: false };
    assert!(check(get, &range_response(0)).is_err());
    assert!(check(get, &range_response(1)).is_ok());
    assert!(check(Load::Range { keys: 10 }, &range_response(9)).is_err());
    assert!(check(Load::Page { keys: 10, limit: 5 }, &range_response(4)).is_err());
    let put = PutResponse { header: header(), ..PutResponse::default() }.encode_to_vec();
    assert!(check(Load::Put { keys: 10, value_bytes: 1 }, &put).is_ok());
    assert!(check(Load::Put { keys: 10, value_bytes: 1 }, &[]).is_err());
    let txn = |succeeded| TxnResponse { succeeded, header: header(), responses: Vec::new() };
    let load = Load::Txn { keys: 10, value_bytes: 1 };
    assert!(check(load, &txn(true).encode_to_vec()).is_ok());
    assert!(check(load, &txn(false).encode_to_vec()).is_err());
}

#[test]
fn only_existing_keys_are_used() {
    let mut requests = RequestEncoder::new(Load::Put { keys: 3, value_bytes: 100 });
    let mut cursor = Cursor::new(7);
    for _ in 0..50 {
        let (path, put) = next::<PutRequest>(&mut requests, &mut cursor);
        assert_eq!((path, put.value.len()), (PUT, 100));
        assert!(put.key <= b"load/0000000002"[..]);
    }
}

#[test]
fn a_transaction_uses_the_same_key_in_all_operations() {
    let mut requests = RequestEncoder::new(Load::Txn { keys: 1_000, value_bytes: 100 });
    let (path, txn) = next::<TxnRequest>(&mut requests, &mut Cursor::new(7));
    assert_eq!(path, TXN);
    let texts = format!("{txn:?}");
    let key = String::from_utf8_lossy(&txn.compare[0].key).into_owned();
    assert_eq!(texts.matches(&key).count(), 3, "{texts}");
}

#[test]
fn one_in_ten_requests_of_a_mixed_workload_is_a_put() {
    let mut requests = RequestEncoder::new(Load::Mix { keys: 1_000, value_bytes: 100 });
    let mut cursor = Cursor::new(7);
    let puts = (0..10_000).filter(|_| requests.next(&mut cursor).0 == PUT).count();
    assert!((900..1_100).contains(&puts), "{puts}");
}
