//! Writes etcd's `request stats` log line for slow calls.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use prost::Message;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use proto::{Method, describe, spliced};
use services::{PayloadKind, SplicedRange};
use tracing::warn;

/// Details of a KV call, used for the log line and to account for the response in the connection's
/// budget. The request is kept encoded, and is decoded again only if the call is slow.
#[derive(Default)]
pub(crate) struct RequestStats {
    pub(crate) request: Bytes,
    /// See [`ResponseCount::count`].
    pub(crate) count: i64,
    /// Whether the call is a range request with a `range_end`, and not a single-key read.
    pub(crate) is_range: bool,
}

/// A KV response that has a count for the log line.
pub(crate) trait ResponseCount {
    /// Returns the number of keys that were read or deleted. For a transaction, returns 1 if it
    /// succeeded, and 0 otherwise.
    fn count(&self) -> i64;
}

impl ResponseCount for SplicedRange {
    fn count(&self) -> i64 {
        self.first.count
    }
}

impl ResponseCount for spliced::PutResponse {
    fn count(&self) -> i64 {
        0
    }
}

impl ResponseCount for spliced::DeleteRangeResponse {
    fn count(&self) -> i64 {
        self.deleted
    }
}

impl ResponseCount for spliced::TxnResponse {
    fn count(&self) -> i64 {
        self.succeeded.into()
    }
}

impl RequestStats {
    /// Returns the category under which the connection's budget counts the response. `Answer`
    /// covers every response other than a multi-key range.
    pub(crate) fn payload_kind(&self) -> PayloadKind {
        if self.is_range { PayloadKind::Range } else { PayloadKind::Answer }
    }

    /// Logs the call as slow.
    #[cold]
    pub(crate) fn log(
        self,
        method: Method,
        remote: Option<SocketAddr>,
        duration: Duration,
        response_bytes: usize,
    ) {
        let signed = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        let Self { request, count, .. } = self;
        let bytes = signed(request.len());
        let response_bytes = signed(response_bytes);
        // The four numbers are the request count and size, then the response count and size.
        let described = match method {
            Method::KvRange => RangeRequest::decode(request)
                .map(|range| ([0, bytes, count, response_bytes], describe::range(&range))),
            Method::KvPut => PutRequest::decode(request)
                .map(|put| ([1, bytes, 0, response_bytes], describe::put(&put))),
            Method::KvDeleteRange => DeleteRangeRequest::decode(request)
                .map(|delete| ([0, bytes, count, response_bytes], describe::delete_range(&delete))),
            Method::KvTxn => TxnRequest::decode(request).map(|txn| {
                let branch = if count == 1 { &txn.success } else { &txn.failure };
                let bytes = signed(branch.iter().map(Message::encoded_len).sum());
                ([signed(branch.len()), bytes, 0, response_bytes], describe::txn(&txn))
            }),
            _ => Ok(([-1; 4], String::new())),
        };
        let (counts_and_sizes, content) = described.unwrap_or(([-1; 4], String::new()));
        warn!(
            "start time" = go::log_time(Timestamp::now() - duration, 6),
            "time spent" = ?duration,
            "remote" = remote.map(tracing::field::display),
            "response type" = method.path(),
            "request count" = counts_and_sizes[0],
            "request size" = counts_and_sizes[1],
            "response count" = counts_and_sizes[2],
            "response size" = counts_and_sizes[3],
            "request content" = content,
            "request stats"
        );
    }
}
