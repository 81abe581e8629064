//! Measures read latency for the metrics, and logs slow reads. The log message is etcd's
//! `apply request took too long`, because etcd counts reads as applied requests.

use std::time::{Duration, Instant};

use host::Metrics;
use proto::etcdserverpb::{RangeRequest, TxnRequest};
use proto::spliced::{Response, TxnResponse};
use state::{CommandKind, RangeFragment, describe};
use tonic::Status;
use tracing::warn;

/// Measures the duration of one read.
pub(crate) struct ReadTimer<'a> {
    metrics: &'a Metrics,
    start: Instant,
    /// Only reads that take longer than this are logged.
    threshold: Duration,
}

impl<'a> ReadTimer<'a> {
    pub(crate) fn start(metrics: &'a Metrics, threshold: Duration) -> Self {
        Self { metrics, start: Instant::now(), threshold }
    }

    /// Records a finished range read.
    pub(crate) fn finish_range(
        self,
        request: &RangeRequest,
        result: &Result<RangeFragment, Status>,
    ) {
        let took = self.start.elapsed();
        self.metrics.requests.took(CommandKind::Range, result.is_ok(), took);
        self.metrics.range_reads.add(1);
        self.log_if_slow(took, "read-only range ", || {
            let result = result.as_ref().map(|(first_chunk, remainder)| {
                let records = first_chunk.kvs.len()
                    + remainder.as_ref().map_or(0, |remainder| remainder.records());
                let bytes =
                    size(first_chunk) + remainder.as_ref().map_or(0, |remainder| remainder.bytes());
                format!("range_response_count:{records} size:{bytes}")
            });
            (describe::range(request), result)
        });
    }

    /// Records a finished read-only transaction.
    pub(crate) fn finish_txn(self, request: &TxnRequest, result: &Result<TxnResponse, Status>) {
        let ranges = result.as_ref().map_or(0, |response| response.responses.len() as u64);
        self.metrics.range_reads.add(ranges);
        self.metrics.txn_reads.add(u64::from(ranges > 1));
        let took = self.start.elapsed();
        self.log_if_slow(took, "read-only txn ", || {
            let result = result.as_ref().map(|response| {
                let counts = response.responses.iter().filter_map(|op| match &op.response {
                    Some(Response::ResponseRange(range)) => {
                        Some(format!("range_response_count:{}", range.kvs.len()))
                    }
                    _ => None,
                });
                let counts = counts.collect::<Vec<String>>().join(" ");
                format!("responses:<{counts}> size:{}", size(response))
            });
            (describe::txn(request), result)
        });
    }

    fn log_if_slow<'b>(
        self,
        took: Duration,
        prefix: &str,
        format_fields: impl FnOnce() -> (String, Result<String, &'b Status>),
    ) {
        if took <= self.threshold {
            return;
        }
        self.metrics.slow_applies.add(1);
        // Format the fields only now, because most reads are fast.
        let (request, result) = format_fields();
        warn!(
            "took" = ?took,
            "expected-duration" = ?self.threshold,
            "prefix" = prefix,
            "request" = request,
            "response" = result.as_deref().unwrap_or_default(),
            "error" = result.as_ref().err().map(|status| status.message()),
            "apply request took too long"
        );
    }
}

fn size(message: &impl prost::Message) -> usize {
    message.encoded_len()
}
