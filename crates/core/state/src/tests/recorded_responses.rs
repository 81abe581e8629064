//! Compares responses byte for byte with responses that were recorded from a real etcd.

use alloc::string::{String, ToString};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use serde_json::Value;

use super::world::World;
use crate::check::InvalidRequest;
use crate::{Command, Outcome, Refusal, check, is_read_only, read};

/// A sequence of requests to etcd 3.5.1, with its responses. Each step contains the method, the
/// encoded request, and either the error text or the encoded response, without the member-specific
/// header fields.
const STEPS: &str = include_str!("etcd-3.5.1-answers.json");

/// The default limit for operations in a transaction.
const OPERATIONS_MAX: usize = 128;

#[test]
fn responses_match_those_recorded_from_etcd() {
    let mut world = World::new();
    let steps: Value = serde_json::from_str(STEPS).expect("it is JSON");
    for (number, step) in steps.as_array().expect("it is a list").iter().enumerate() {
        let method = step[0].as_str().expect("a method has a name");
        let actual = execute(&mut world, method, decode_base64(&step[1]));
        let expected = match step[2].get("refused") {
            Some(text) => Err(text.as_str().expect("it is text").to_string()),
            None => Ok(decode_base64(&step[2])),
        };
        assert_eq!(actual, expected, "step {number}, {method}");
    }
}

fn execute(world: &mut World, method: &str, request: Bytes) -> Result<Bytes, String> {
    let mut command = Command::default();
    match method {
        "Range" => {
            let request = decode_message(request);
            check::range(&request).map_err(invalid)?;
            let response = read::range(world.published(), &request).expect("no faults");
            return response
                .map(|response| response.encode_to_vec().into())
                .map_err(refusal_message);
        }
        "Txn" => {
            let request = decode_message(request);
            check::txn(&request, OPERATIONS_MAX).map_err(invalid)?;
            if is_read_only(&request) {
                let response = read::txn(world.published(), &request).expect("no faults");
                let response = response.map(Option::unwrap_or_default);
                return response
                    .map(|response| response.encode_to_vec().into())
                    .map_err(refusal_message);
            }
            command.txn = Some(request);
        }
        "Put" => {
            let request = decode_message(request);
            check::put(&request).map_err(invalid)?;
            command.put = Some(request);
        }
        "DeleteRange" => {
            let request = decode_message(request);
            check::delete_range(&request).map_err(invalid)?;
            command.delete_range = Some(request);
        }
        "Compact" => command.compaction = Some(decode_message(request)),
        "LeaseGrant" => command.lease_grant = Some(decode_message(request)),
        "LeaseRevoke" => command.lease_revoke = Some(decode_message(request)),
        _ => unreachable!("{method}"),
    }
    let compacts = command.compaction.is_some();
    let outcome = world.run(command);
    if compacts {
        world.finish_compaction();
    }
    Ok(match outcome.map_err(refusal_message)? {
        Outcome::Compact(response) => response.encode_to_vec(),
        Outcome::DeleteRange(response) => response.encode_to_vec(),
        Outcome::LeaseGrant(response) => response.encode_to_vec(),
        Outcome::LeaseRevoke(response) => response.encode_to_vec(),
        Outcome::Put(response) => response.encode_to_vec(),
        Outcome::Txn(response) => response.encode_to_vec(),
        other => unreachable!("{other:?}"),
    }
    .into())
}

fn decode_message<M: Message + Default>(bytes: Bytes) -> M {
    M::decode(bytes).expect("it is one")
}

fn refusal_message(refusal: Refusal) -> String {
    let text = match refusal {
        Refusal::Compacted => "mvcc: required revision has been compacted",
        Refusal::Future => "mvcc: required revision is a future revision",
        Refusal::KeyNotFound => "key not found",
        Refusal::LeaseExists => "lease already exists",
        Refusal::LeaseNotFound => "requested lease not found",
        Refusal::LeaseTtlTooLarge => "too large lease TTL",
        other => unreachable!("{other}"),
    };
    alloc::format!("etcdserver: {text}")
}

fn invalid(invalid: InvalidRequest) -> String {
    let text = match invalid {
        InvalidRequest::DuplicateKey => "duplicate key given in txn request",
        InvalidRequest::EmptyKey => "key is not provided",
        InvalidRequest::EmptyOperation => "key not found",
        InvalidRequest::LeaseProvided => "lease is provided",
        InvalidRequest::ValueProvided => "value is provided",
        other => unreachable!("{other}"),
    };
    alloc::format!("etcdserver: {text}")
}

fn decode_base64(text: &Value) -> Bytes {
    STANDARD.decode(text.as_str().expect("it is text")).expect("it is base64").into()
}
