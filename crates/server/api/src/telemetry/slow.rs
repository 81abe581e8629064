//! Logs slow reads in etcd's words, which count reads as applied requests.

use std::time::{Duration, Instant};

use host::Metrics;
use proto::etcdserverpb::{RangeRequest, TxnRequest};
use proto::spliced::{Response, TxnResponse};
use state::{CommandKind, RangePiece, describe};
use tonic::Status;
use tracing::warn;

/// A read that has begun.
pub(crate) struct Reading<'a> {
    metrics: &'a Metrics,
    begin: Instant,
    /// Reads that take no longer are not logged.
    expected: Duration,
}

impl<'a> Reading<'a> {
    pub(crate) fn begin(metrics: &'a Metrics, expected: Duration) -> Self {
        Self { metrics, begin: Instant::now(), expected }
    }

    /// Ends the read of a range.
    pub(crate) fn end_range(self, request: &RangeRequest, answer: &Result<RangePiece, Status>) {
        let took = self.begin.elapsed();
        self.metrics.requests.took(CommandKind::Range, answer.is_ok(), took);
        self.metrics.range_reads.add(1);
        self.end(took, "read-only range ", || {
            let answer = answer.as_ref().map(|(first, rest)| {
                let records = first.kvs.len() + rest.as_ref().map_or(0, |rest| rest.records());
                let bytes = size(first) + rest.as_ref().map_or(0, |rest| rest.bytes());
                format!("range_response_count:{records} size:{bytes}")
            });
            (describe::range(request), answer)
        });
    }

    /// Ends the read of a transaction that consists of ranges.
    pub(crate) fn end_txn(self, request: &TxnRequest, answer: &Result<TxnResponse, Status>) {
        let ranges = answer.as_ref().map_or(0, |response| response.responses.len() as u64);
        self.metrics.range_reads.add(ranges);
        self.metrics.txn_reads.add(u64::from(ranges > 1));
        let took = self.begin.elapsed();
        self.end(took, "read-only txn ", || {
            let answer = answer.as_ref().map(|response| {
                let counts = response.responses.iter().filter_map(|op| match &op.response {
                    Some(Response::ResponseRange(range)) => {
                        Some(format!("range_response_count:{}", range.kvs.len()))
                    }
                    _ => None,
                });
                let counts = counts.collect::<Vec<String>>().join(" ");
                format!("responses:<{counts}> size:{}", size(response))
            });
            (describe::txn(request), answer)
        });
    }

    fn end<'b>(
        self,
        took: Duration,
        prefix: &str,
        words: impl FnOnce() -> (String, Result<String, &'b Status>),
    ) {
        if took <= self.expected {
            return;
        }
        self.metrics.slow_applies.add(1);
        // The texts are made only here, because most reads are fast.
        let (request, answer) = words();
        warn!(
            "took" = ?took,
            "expected-duration" = ?self.expected,
            "prefix" = prefix,
            "request" = request,
            "response" = answer.as_deref().unwrap_or_default(),
            "error" = answer.as_ref().err().map(|status| status.message()),
            "apply request took too long"
        );
    }
}

fn size(message: &impl prost::Message) -> usize {
    message.encoded_len()
}
