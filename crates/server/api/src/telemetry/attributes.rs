//! The tracing span attributes for each kind of request, the same as in etcd.

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest,
    WatchCreateRequest,
};
use services::Attribute::{self, Flag, Number, Text};
use units::LeaseId;

/// Longer keys are truncated, because thousands of spans can be buffered for the trace collector.
const KEY_BYTES_MAX: usize = 1 << 10;

/// A request that is traced with a span.
pub(crate) trait SpanAttributes {
    fn attributes(&self) -> Vec<(&'static str, Attribute)>;
}

impl SpanAttributes for RangeRequest {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        vec![
            ("range_begin", key(&self.key)),
            ("range_end", key(&self.range_end)),
            ("rev", Number(self.revision)),
            ("limit", Number(self.limit)),
            ("count_only", Flag(self.count_only)),
            ("keys_only", Flag(self.keys_only)),
        ]
    }
}

impl SpanAttributes for PutRequest {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        vec![("key", key(&self.key))]
    }
}

impl SpanAttributes for DeleteRangeRequest {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        vec![("range_begin", key(&self.key)), ("range_end", key(&self.range_end))]
    }
}

impl SpanAttributes for TxnRequest {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        let success = self.success.iter().filter_map(|operation| operation.request.as_ref());
        let mut success = success.map(|request| match request {
            Request::RequestPut(put) => ("put", Some(&put.key[..]), Some(put.lease)),
            Request::RequestRange(range) => ("range", Some(&range.key[..]), None),
            Request::RequestDeleteRange(delete) => ("delete_range", Some(&delete.key[..]), None),
            Request::RequestTxn(_) => ("txn", None, None),
        });
        let first_key = success.clone().find_map(|(_, key, _)| key);
        let first_lease = success.clone().find_map(|(_, _, lease)| lease);
        let first_kind = success.next().map_or("", |(kind, _, _)| kind);
        let compared = self.compare.first().map(|compare| &compare.key[..]);
        vec![
            ("compare_first_key", key(compared.unwrap_or_default())),
            ("success_first_key", key(first_key.unwrap_or_default())),
            ("success_first_type", Text(first_kind.to_owned())),
            ("success_first_lease", Number(first_lease.unwrap_or(-1))),
            ("compare_len", Number(self.compare.len() as i64)),
            ("success_len", Number(self.success.len() as i64)),
            ("failure_len", Number(self.failure.len() as i64)),
            ("read_only", Flag(state::is_read_only(self))),
        ]
    }
}

impl SpanAttributes for CompactionRequest {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        vec![("is_physical", Flag(self.physical)), ("rev", Number(self.revision))]
    }
}

impl SpanAttributes for LeaseGrantRequest {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        vec![("id", Number(self.id)), ("ttl", Number(self.ttl))]
    }
}

impl SpanAttributes for LeaseId {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        vec![("id", Number(self.0))]
    }
}

impl SpanAttributes for WatchCreateRequest {
    fn attributes(&self) -> Vec<(&'static str, Attribute)> {
        vec![
            ("key", key(&self.key)),
            ("range_end", key(&self.range_end)),
            ("start_rev", Number(self.start_revision)),
            ("progress_notify", Flag(self.progress_notify)),
            ("prev_kv", Flag(self.prev_kv)),
            ("fragment", Flag(self.fragment)),
        ]
    }
}

fn key(bytes: &[u8]) -> Attribute {
    Text(String::from_utf8_lossy(&bytes[..bytes.len().min(KEY_BYTES_MAX)]).into_owned())
}
