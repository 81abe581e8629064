//! The answers of a server, normalized so that they can be compared with those of another server.
//!
//! Ids, terms, addresses, sizes and remaining times always differ, so they are replaced.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use prost_reflect::{DynamicMessage, ReflectMessage, Value};
use proto::etcdserverpb::{
    AuthenticateResponse, LeaseTimeToLiveResponse, RangeRequest, RangeResponse,
    RangeStreamResponse, ResponseOp, StatusResponse, TxnRequest, TxnResponse, request_op,
    response_op,
};
use proto::mvccpb::KeyValue;

use crate::script::{Step, decode_dynamic};

/// Lease ids from this one on were chosen by the server. Scripts use smaller ids.
const GENERATED_ID_MIN: i64 = 1 << 40;

/// The number of random characters at the beginning of a simple token.
const SIMPLE_TOKEN_LEN: usize = 16;

/// By how many seconds the remaining time of a lease may be below its TTL. Scripts run for a
/// shorter time.
const ELAPSED_MAX: i64 = 300;

/// The code of a [`RpcError`] if the server did not answer. gRPC does not use this code.
const NO_CODE: i32 = -1;

/// The answer to a step.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StepResult {
    /// The received messages.
    pub(crate) messages: Vec<DynamicMessage>,
    /// The error that followed the messages.
    pub(crate) error: Option<RpcError>,
}

/// A gRPC status other than OK.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct RpcError {
    /// The status code.
    pub(crate) code: i32,
    /// The error message.
    pub(crate) message: String,
}

impl RpcError {
    /// The result of a call that the server has not answered in this time.
    pub(crate) fn timed_out(within: Duration) -> Self {
        Self { code: NO_CODE, message: format!("no answer within {within:?}") }
    }
}

/// The URLs of a server, which occur in its answers.
#[derive(Clone, Debug)]
pub(crate) struct ServerUrls {
    /// The URL for clients.
    pub(crate) client_url: String,
    /// The URL for other members.
    pub(crate) peer_url: String,
}

impl StepResult {
    /// The normalized answer to a call.
    pub(crate) fn from_call(step: &Step, bodies: &[Bytes], addresses: &ServerUrls) -> Self {
        let Step::Call { method, .. } = step else {
            panic!("the step {step} is not a call");
        };
        let bodies = normalize(step, bodies);
        let mut messages: Vec<DynamicMessage> =
            bodies.iter().map(|body| decode_dynamic(method.output(), body)).collect();
        messages.iter_mut().for_each(|message| normalize_ids(message, addresses));
        Self { messages, error: None }
    }

    /// The normalized messages of a watch stream. They are sorted by watch, because a server may
    /// send the messages of different watches in any order. The order within a watch is kept.
    pub(crate) fn from_watch_stream(
        mut messages: Vec<DynamicMessage>,
        addresses: &ServerUrls,
    ) -> Self {
        messages.iter_mut().for_each(|message| normalize_ids(message, addresses));
        messages.sort_by_key(|message| {
            message.get_field_by_name("watch_id").and_then(|id| id.as_i64())
        });
        Self { messages, error: None }
    }

    /// The newest revision in the headers of the messages; 0 if there is none.
    pub(crate) fn revision(&self) -> i64 {
        let revision = |message: &DynamicMessage| {
            let header = message.get_field_by_name("header")?;
            header.as_message()?.get_field_by_name("revision")?.as_i64()
        };
        self.messages.iter().filter_map(revision).max().unwrap_or(0)
    }
}

impl fmt::Display for StepResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for message in &self.messages {
            let text = message.to_text_format();
            match text.char_indices().nth(2_000) {
                Some((end, _)) => writeln!(f, "    {}… {} bytes", &text[..end], text.len())?,
                None => writeln!(f, "    {text}")?,
            }
        }
        match &self.error {
            Some(RpcError { code, message }) => writeln!(f, "    refused, {code}: {message}"),
            None if self.messages.is_empty() => writeln!(f, "    nothing"),
            None => Ok(()),
        }
    }
}

/// Normalizes everything that depends on the request, such as the order of equal keys and the
/// chunks of a stream.
fn normalize(step: &Step, bodies: &[Bytes]) -> Vec<Bytes> {
    if step.calls("KV.RangeStream") {
        return merge_chunks(bodies);
    }
    let one = |body: &Bytes| {
        if step.calls("KV.Range") {
            rewrite(body, |response| normalize_range(&step.request(), response))
        } else if step.calls("KV.Txn") {
            rewrite(body, |response| normalize_txn(&step.request(), response))
        } else if step.calls("Lease.LeaseTimeToLive") {
            rewrite(body, normalize_time_to_live)
        } else if step.calls("Maintenance.Status") {
            rewrite(body, normalize_status)
        } else if step.calls("Auth.Authenticate") {
            rewrite(body, normalize_token)
        } else {
            body.clone()
        }
    };
    bodies.iter().map(one).collect()
}

/// Changes a message. A message with unknown fields is not changed, because they would be lost, and
/// the comparison must see them.
fn rewrite<T: Message + Default>(body: &Bytes, rewrite: impl FnOnce(&mut T)) -> Bytes {
    let mut message = T::decode(body.clone()).expect("servers send messages");
    if message.encoded_len() != body.len() {
        return body.clone();
    }
    rewrite(&mut message);
    message.encode_to_vec().into()
}

/// Merges the chunks of a stream into one message, if only the last chunk has a header. This is how
/// a correct server sends them.
fn merge_chunks(bodies: &[Bytes]) -> Vec<Bytes> {
    let has_header = |body: &Bytes| {
        let chunk = RangeStreamResponse::decode(body.clone()).expect("servers send messages");
        chunk.range_response.is_some_and(|response| response.header.is_some())
    };
    match bodies.split_last() {
        Some((last, others)) if has_header(last) && !others.iter().any(has_header) => {
            vec![bodies.concat().into()]
        }
        _ => bodies.to_vec(),
    }
}

/// The order of keys with the same version, revision or value is not defined. So equal keys are
/// sorted, and those at the limit are cleared, because any of them may be cut off.
fn normalize_range(request: &RangeRequest, response: &mut RangeResponse) {
    let sorted_by = |kv: &KeyValue| match request.sort_target {
        1 => kv.version.to_be_bytes().to_vec(),
        2 => kv.create_revision.to_be_bytes().to_vec(),
        3 => kv.mod_revision.to_be_bytes().to_vec(),
        // Without values, it is unknown which keys are equal.
        4 if request.keys_only => Vec::new(),
        4 => kv.value.to_vec(),
        _ => kv.key.to_vec(),
    };
    for equals in response.kvs.chunk_by_mut(|a, b| sorted_by(a) == sorted_by(b)) {
        equals.sort_by(|a, b| a.key.cmp(&b.key));
    }
    if response.more && matches!(request.sort_target, 1..=4) {
        let last = response.kvs.last().map(sorted_by);
        for kv in response.kvs.iter_mut().filter(|kv| Some(sorted_by(kv)) == last) {
            *kv = KeyValue::default();
        }
    }
}

fn normalize_txn(request: &TxnRequest, response: &mut TxnResponse) {
    let executed = if response.succeeded { &request.success } else { &request.failure };
    for (op, op_response) in executed.iter().zip(&mut response.responses) {
        match (&op.request, op_response) {
            (
                Some(request_op::Request::RequestRange(request)),
                ResponseOp { response: Some(response_op::Response::ResponseRange(response)) },
            ) => normalize_range(request, response),
            (
                Some(request_op::Request::RequestTxn(request)),
                ResponseOp { response: Some(response_op::Response::ResponseTxn(response)) },
            ) => normalize_txn(request, response),
            _ => {}
        }
    }
}

/// Replaces the remaining time, and sorts the keys, whose order is not defined.
fn normalize_time_to_live(response: &mut LeaseTimeToLiveResponse) {
    let granted = response.granted_ttl;
    if response.ttl > 0 && (granted - ELAPSED_MAX..=granted).contains(&response.ttl) {
        response.ttl = granted;
    }
    response.keys.sort();
}

/// Replaces a token by its form.
fn normalize_token(response: &mut AuthenticateResponse) {
    let segments: Vec<&str> = response.token.split('.').collect();
    let form = match segments[..] {
        [random, index]
            if random.len() == SIMPLE_TOKEN_LEN
                && random.bytes().all(|byte| byte.is_ascii_alphabetic())
                && index.parse::<u64>().is_ok() =>
        {
            "a simple token"
        }
        [_, _, _] => "a JSON web token",
        _ => return,
    };
    form.clone_into(&mut response.token);
}

/// Reduces sizes and indexes to whether they are set, and the version to its first two numbers.
fn normalize_status(response: &mut StatusResponse) {
    let member_id = response.header.as_ref().map_or(0, |header| header.member_id);
    response.leader = u64::from(response.leader == member_id);
    response.db_size = response.db_size.signum();
    response.db_size_in_use = response.db_size_in_use.signum();
    response.raft_index = response.raft_index.min(1);
    response.raft_term = response.raft_term.min(1);
    response.raft_applied_index = response.raft_applied_index.min(1);
    if let Some((minor, _)) = response.version.rsplit_once('.') {
        response.version = minor.to_owned();
    }
    // The order of alarms is not defined.
    response.errors.sort();
    // etcd sets this version some time after its start.
    response.storage_version.clear();
}

/// Replaces ids, terms and addresses by constants. The ids of leases are kept if the script has
/// chosen them.
fn normalize_ids(message: &mut DynamicMessage, addresses: &ServerUrls) {
    let kind = message.descriptor();
    for (field, value) in message.fields_mut() {
        match (kind.name(), field.name(), value) {
            ("LeaseGrantResponse" | "LeaseStatus" | "LeaseTimeToLiveResponse", "ID", value) => {
                if let Some(id) = value.as_i64_mut() {
                    *id = (*id).min(GENERATED_ID_MIN);
                }
            }
            (_, "members" | "alarms", Value::List(list)) => {
                // Servers sort members by their ids, which differ. The order of alarms is not
                // defined.
                list.iter_mut()
                    .filter_map(Value::as_message_mut)
                    .for_each(|inner| normalize_ids(inner, addresses));
                list.sort_by_key(|value| value.as_message().map(DynamicMessage::to_text_format));
            }
            ("KeyValue" | "LeaderKey", "lease", Value::I64(id)) => {
                *id = (*id).min(GENERATED_ID_MIN)
            }
            ("KeyValue" | "LeaderKey" | "LockResponse", "key", Value::Bytes(key)) => {
                normalize_lock_key(key);
            }
            ("Member", "ID", id) => *id = Value::U64(1),
            ("ResponseHeader", "cluster_id" | "member_id" | "raft_term", value) => {
                *value = Value::U64(1);
            }
            ("Member", _, Value::List(urls)) => {
                for url in urls.iter_mut().filter_map(Value::as_string_mut) {
                    *url = url.replace(&addresses.client_url, "the client URL");
                    *url = url.replace(&addresses.peer_url, "the peer URL");
                }
            }
            (_, _, Value::Message(inner)) => normalize_ids(inner, addresses),
            (_, _, Value::List(list)) => {
                for inner in list.iter_mut().filter_map(Value::as_message_mut) {
                    normalize_ids(inner, addresses);
                }
            }
            _ => {}
        }
    }
}

/// Replaces the lease in the key of a lock or an election, if the server has chosen its id.
fn normalize_lock_key(key: &mut Bytes) {
    let Some(slash) = key.iter().rposition(|&byte| byte == b'/') else { return };
    let lease = str::from_utf8(&key[slash + 1..]).ok();
    let lease = lease.and_then(|digits| i64::from_str_radix(digits, 16).ok());
    if lease.is_some_and(|id| id >= GENERATED_ID_MIN) {
        *key = [&key[..=slash], b"a chosen lease"].concat().into();
    }
}
