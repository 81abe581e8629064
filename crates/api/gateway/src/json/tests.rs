use std::collections::BTreeSet;

use prost::Message;
use prost_reflect::{DynamicMessage, SerializeOptions};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    AlarmMember, AlarmResponse, HashResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse,
    ResponseHeader, ResponseOp, StatusResponse, TxnResponse, WatchResponse,
};
use proto::mvccpb::{Event, KeyValue};

use super::*;

/// Converts a message to JSON twice: with `write`, and with `prost_reflect` for reference.
fn convert_both_ways(method: Method, message: &impl Message) -> (String, Value) {
    let kind = method_descriptor(method).output();
    let bytes = message.encode_to_vec();
    let text = write(&kind, &bytes).expect("the message is well-formed");
    let dynamic = DynamicMessage::decode(kind, &*bytes).expect("the message is well-formed");
    let options = SerializeOptions::new().use_proto_field_name(true);
    let value = dynamic.serialize_with_options(serde_json::value::Serializer, &options);
    (text, value.expect("any message can be converted"))
}

#[test]
fn json_output_matches_prost_reflect() {
    let header = Some(ResponseHeader { cluster_id: u64::MAX, revision: -3, ..Default::default() });
    let kv =
        |key: &'static str| KeyValue { key: key.into(), lease: i64::MIN, ..Default::default() };
    let range =
        RangeResponse { kvs: vec![kv("a"), kv(""), kv("\u{fc}")], more: true, count: 3, header };
    let put = PutResponse { header, prev_kv: Some(KeyValue::default()) };
    let ops = [Response::ResponseRange(range.clone()), Response::ResponsePut(put)];
    let responses = ops.map(|response| ResponseOp { response: Some(response) }).to_vec();
    let inner = TxnResponse { header: None, succeeded: true, responses };
    let inner = ResponseOp { response: Some(Response::ResponseTxn(inner)) };
    let txn =
        TxnResponse { header, succeeded: false, responses: vec![inner, ResponseOp::default()] };
    let alarm = |alarm| AlarmMember { member_id: 1, alarm };
    let events =
        [0, 1, 7].map(|r#type| Event { r#type, kv: Some(kv("a")), prev_kv: None }).to_vec();
    let errors = vec!["a \"quoted\"\n\u{1} text".to_owned(), String::new()];
    for (text, value) in [
        convert_both_ways(Method::KvRange, &range),
        convert_both_ways(Method::KvRange, &RangeResponse::default()),
        convert_both_ways(Method::KvTxn, &txn),
        convert_both_ways(
            Method::MaintenanceAlarm,
            &AlarmResponse { header, alarms: vec![alarm(1), alarm(2)] },
        ),
        convert_both_ways(Method::MaintenanceHash, &HashResponse { header: None, hash: u32::MAX }),
        convert_both_ways(
            Method::MaintenanceStatus,
            &StatusResponse { errors, ..Default::default() },
        ),
        convert_both_ways(Method::WatchWatch, &WatchResponse { events, ..Default::default() }),
        convert_both_ways(
            Method::LeaseLeaseTimeToLive,
            &LeaseTimeToLiveResponse {
                id: 1,
                ttl: -1,
                keys: vec!["a".into()],
                ..Default::default()
            },
        ),
    ] {
        let read: Value =
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(read, value);
    }
}

/// `write_value` supports no other types. It also cannot read repeated numbers, which protobuf
/// packs into one value.
#[test]
fn responses_use_only_supported_field_types() {
    let mut kinds: Vec<_> =
        Method::gateway_paths().map(|(_, method)| method_descriptor(method).output()).collect();
    let mut seen = BTreeSet::new();
    while let Some(kind) = kinds.pop() {
        if !seen.insert(kind.full_name().to_owned()) {
            continue;
        }
        for field in kind.fields() {
            let is_number = match field.kind() {
                Kind::Message(inner) => {
                    kinds.push(inner);
                    false
                }
                Kind::Bytes | Kind::String => false,
                Kind::Bool | Kind::Int64 | Kind::Uint64 | Kind::Uint32 | Kind::Enum(_) => true,
                other => panic!("{}: {other:?}", field.full_name()),
            };
            let is_packed = field.is_list() && is_number;
            assert!(!field.is_map() && !is_packed, "{}", field.full_name());
        }
    }
    assert!(seen.len() > 50, "{} types were looked at", seen.len());
}

#[test]
fn a_malformed_response_is_an_error() {
    let kind = method_descriptor(Method::KvRange).output();
    let message = RangeResponse { kvs: vec![KeyValue::default()], ..Default::default() };
    let message = message.encode_to_vec();
    assert!(write(&kind, &message).is_ok());
    assert!(write(&kind, &message[..1]).is_err());
    // Field 99 does not exist.
    assert!(write(&kind, &[0x98, 0x06, 1]).is_err());
}
