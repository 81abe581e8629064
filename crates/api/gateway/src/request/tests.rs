use std::collections::BTreeSet;

use prost::Message;
use prost_reflect::DynamicMessage;
use proto::Method;
use proto::etcdserverpb::{LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest};

use super::*;
use crate::json::method_descriptor;

fn read<M: Message + Default>(method: Method, text: &str) -> Result<M, String> {
    let encoded = encode(&method_descriptor(method).input(), text.as_bytes())
        .map_err(|error| error.to_string())?;
    Ok(M::decode(&*encoded).expect("the encoding is well-formed"))
}

#[test]
fn integers_are_exact_in_every_form() {
    const ID: i64 = 7_587_862_072_907_194_625;
    for (number, id) in [
        ("7587862072907194625", Some(ID)),
        ("7587862072907194625.0", Some(ID)),
        ("-7.587862072907194625E+18", Some(-ID)),
        ("75878620729071946250e-1", Some(ID)),
        ("0.07587862072907194625e20", Some(ID)),
        ("1000000000000000000000000000000000000000000e-42", Some(1)),
        ("-9223372036854775808.0", Some(i64::MIN)),
        ("-0.0", Some(0)),
        ("0e99999999999", Some(0)),
        ("7587862072907194625.5", None),
        ("1.00000000000000000001", None),
        ("9223372036854775808.0", None),
        ("1e-400", None),
        ("1e400", None),
        ("1.", None),
        ("-", None),
        ("", None),
    ] {
        for text in [format!(r#"{{"ID": {number} }}"#), format!(r#"{{"ID":"{number}"}}"#)] {
            let request = read::<LeaseRevokeRequest>(Method::LeaseLeaseRevoke, &text);
            assert_eq!(request.ok().map(|request| request.id), id, "{text}");
        }
    }
    let order = |text| read::<RangeRequest>(Method::KvRange, text).map(|range| range.sort_order);
    assert_eq!(order(r#"{"sort_order":1.0}"#), Ok(1));
    assert_eq!(order(r#"{"sort_order":0.2e1}"#), Ok(2));
    assert!(order(r#"{"sort_order":4294967297}"#).is_err());
}

#[test]
fn base64_can_have_line_breaks() {
    for key in [r"Zm9v\nYg==", r"Zm9v\r\nYg==\r\n", r"Zm9vYg\n", "Zm9vYh"] {
        let put = read::<PutRequest>(Method::KvPut, &format!(r#"{{"key":"{key}"}}"#));
        assert_eq!(put.map(|put| put.key), Ok("foob".into()), "{key}");
    }
    for key in ["Zm9v Yg==", "Zm9v==", "+_8="] {
        assert!(read::<PutRequest>(Method::KvPut, &format!(r#"{{"key":"{key}"}}"#)).is_err());
    }
}

#[test]
fn transactions_have_the_same_nesting_limit_as_in_grpc() {
    let nested = |levels| {
        let begin = r#"{"success":[{"request_txn":"#.repeat(levels);
        let end = "}]}".repeat(levels);
        let text = format!(r#"{begin}{{"success":[{{"request_put":{{"key":"YQ=="}}}}]}}{end}"#);
        read::<TxnRequest>(Method::KvTxn, &text).map(drop)
    };
    assert_eq!(nested(NESTING_MAX), Ok(()));
    for levels in [NESTING_MAX + 1, 100_000] {
        assert!(nested(levels).is_err_and(|error| error.contains("nested too deep")));
    }
    let unknown = format!(r#"{{"x":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert_eq!(read(Method::KvTxn, &unknown), Ok(TxnRequest::default()));
}

#[test]
fn encoding_matches_prost_reflect() {
    let long = "YWJj".repeat(6_000);
    let txn = format!(
        r#"{{ "compare" : [ {{"target":"MOD","key":"YQ==","mod_revision":0}} , {{}} ],
            "success":[{{"request_txn":{{"failure":[{{"requestPut":{{"value":"{long}"}}}}]}}}},
                       {{"request_range":{{"key":"","limit":-1,"keys_only":true}}}}],
            "failure":[]}}"#
    );
    for (method, text) in [
        (Method::KvTxn, &*txn),
        (Method::ClusterMemberUpdate, r#"{"ID":"18446744073709551615","peerURLs":["","\u00e9"]}"#),
        (Method::AuthUserAdd, r#"{"name":"a\"b","password":null,"options":{}}"#),
    ] {
        let kind = method_descriptor(method).input();
        let expected = DynamicMessage::deserialize(kind.clone(), &mut Deserializer::from_str(text));
        let expected = expected.expect("the text is valid").encode_to_vec();
        assert_eq!(encode(&kind, text.as_bytes()), Ok(expected), "{method:?}");
        for end in (0..text.len()).filter(|end| *end < 200 || end + 200 > text.len()) {
            assert!(encode(&kind, &text.as_bytes()[..end]).is_err(), "{method:?} {end}");
        }
    }
    for text in [r#"{"key":"",}"#, r#"{"key" ""}"#, r#"{"key":nullx}"#, "{1:1}", "{,}"] {
        assert!(read::<PutRequest>(Method::KvPut, text).is_err(), "{text}");
    }
}

#[test]
fn every_field_of_a_request_can_be_read() {
    let mut kinds: Vec<_> =
        Method::gateway_paths().map(|(_, method)| method_descriptor(method).input()).collect();
    let mut seen = BTreeSet::new();
    while let Some(kind) = kinds.pop() {
        for field in kind.fields().filter(|field| seen.insert(field.full_name().to_owned())) {
            let reads = |value: &[u8]| parse_scalar(&field.kind(), value).is_some();
            match field.kind() {
                Kind::Message(inner) if !field.is_map() => kinds.push(inner),
                _ => assert!(reads(b"\"1000\"") || reads(b"true"), "{}", field.full_name()),
            }
        }
    }
}
