//! etcd's log line `request stats`, for calls that take long.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use prost::Message;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use proto::{Method, describe, spliced};
use services::{PayloadKind, SplicedRange};
use tracing::warn;

/// What a call about keys notes for that line, and for counting its answer. Its request is decoded
/// again only if it is slow.
#[derive(Default)]
pub(crate) struct RequestStats {
    pub(crate) request: Bytes,
    /// See [`ResponseCount::count`].
    pub(crate) count: i64,
    /// Whether the call reads a range of several keys.
    pub(crate) is_range: bool,
}

/// The answer to a call about keys.
pub(crate) trait ResponseCount {
    /// The number of keys that were read or deleted. For a transaction, 1 if it has succeeded.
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
    /// How the connection counts the answer.
    pub(crate) fn payload_kind(&self) -> PayloadKind {
        if self.is_range { PayloadKind::Range } else { PayloadKind::Answer }
    }

    /// Logs a call whose answer has so many bytes.
    #[cold]
    pub(crate) fn log(
        self,
        method: Method,
        remote: Option<SocketAddr>,
        took: Duration,
        response_bytes: usize,
    ) {
        let signed = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        let Self { request, count, .. } = self;
        let (bytes, response_bytes) = (signed(request.len()), signed(response_bytes));
        let described = match method {
            Method::KvRange => RangeRequest::decode(request)
                .map(|range| ([0, bytes, count, response_bytes], describe::range(&range))),
            Method::KvPut => PutRequest::decode(request)
                .map(|put| ([1, bytes, 0, response_bytes], describe::put(&put))),
            Method::KvDeleteRange => DeleteRangeRequest::decode(request)
                .map(|delete| ([0, bytes, count, response_bytes], describe::delete_range(&delete))),
            Method::KvTxn => TxnRequest::decode(request).map(|txn| {
                let chosen = if count == 1 { &txn.success } else { &txn.failure };
                let bytes = signed(chosen.iter().map(Message::encoded_len).sum());
                ([signed(chosen.len()), bytes, 0, response_bytes], describe::txn(&txn))
            }),
            _ => Ok(([-1; 4], String::new())),
        };
        let (numbers, content) = described.unwrap_or(([-1; 4], String::new()));
        warn!(
            "start time" = go::log_time(Timestamp::now() - took, 6),
            "time spent" = ?took,
            "remote" = remote.map(tracing::field::display),
            "response type" = method.path(),
            "request count" = numbers[0],
            "request size" = numbers[1],
            "response count" = numbers[2],
            "response size" = numbers[3],
            "request content" = content,
            "request stats"
        );
    }
}
