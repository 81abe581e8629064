use prost::Message;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse, request_op,
};

use super::{
    Field, RandomText, RequestTemplate, bytes_field, fields, key, key_number, placeholder,
    varint_field,
};

#[test]
fn keys_sort_in_numeric_order() {
    assert!(key("load/", 99) < key("load/", 100));
    assert_eq!(key("load/", 7), b"load/0000000007");
    assert_eq!(key_number(&key("load/", 1_234_567)), Some(1_234_567));
    assert_eq!(key_number(b"load/000000000x"), None);
    assert_eq!(key_number(b"7"), None);
}

#[test]
fn fields_are_read_without_decoding_the_message() {
    let header = ResponseHeader { revision: 300, ..ResponseHeader::default() };
    let response = TxnResponse { header: Some(header), succeeded: true, ..TxnResponse::default() };
    let bytes = response.encode_to_vec();
    let header = bytes_field(&bytes, 1).expect("the header is set");
    assert_eq!(varint_field(header, 3), 300);
    assert_eq!(varint_field(&bytes, 2), 1);
    assert_eq!(varint_field(&bytes, 9), 0);
    assert_eq!(fields(&bytes).count(), 2);
}

#[test]
fn iteration_stops_at_a_malformed_field() {
    assert_eq!(fields(&[0x0a, 200, 1]).count(), 0);
    assert_eq!(fields(&[0x08]).count(), 0);
    assert_eq!(fields(&[0xff; 20]).count(), 0);
    let parsed: Vec<_> = fields(&[0x08, 5, 0x0d, 0, 0, 0, 0]).collect();
    assert_eq!(parsed, [(1, Field::Number(5))]);
}

#[test]
fn filling_a_template_replaces_key_numbers_and_values() {
    let value_bytes = [1, 16, 126, 254, 510, 1_022];
    for len in value_bytes.into_iter().skip(1) {
        let put = |n| PutRequest { key: key("p/", n).into(), ..PutRequest::default() };
        let operation = |put| RequestOp { request: Some(request_op::Request::RequestPut(put)) };
        let placeholders =
            (0..3).map(|_| operation(PutRequest { value: placeholder(len).into(), ..put(0) }));
        let request = TxnRequest { success: placeholders.collect(), ..TxnRequest::default() };
        let mut template = RequestTemplate::new("/p", &request, "p/");
        let mut noise = RandomText::new(1);
        for first in [0, 1_000_000] {
            let bytes = template.fill(first.., &mut noise);
            let decoded =
                TxnRequest::decode(&bytes[5..]).expect("a filled template is a valid message");
            let mut values = Vec::new();
            for (n, operation) in decoded.success.iter().enumerate() {
                let Some(request_op::Request::RequestPut(put)) = &operation.request else {
                    panic!("{operation:?}")
                };
                assert_eq!(put.key, key("p/", first + n));
                assert_eq!(put.value.len(), len);
                assert!(put.value.iter().all(u8::is_ascii_alphanumeric), "{len}");
                values.push(put.value.clone());
            }
            assert_ne!(values[0], values[1]);
        }
    }
}

#[test]
fn a_template_leaves_keys_with_other_prefixes_unchanged() {
    let request = RangeRequest {
        key: key("p/", 0).into(),
        range_end: key("q/", 0).into(),
        ..RangeRequest::default()
    };
    let mut template = RequestTemplate::new("/p", &request, "p/");
    let bytes = template.fill([42], &mut RandomText::new(1));
    let decoded = RangeRequest::decode(&bytes[5..]).expect("a filled template is a valid message");
    assert_eq!(decoded.key, key("p/", 42));
    assert_eq!(decoded.range_end, key("q/", 0));
}
