//! Collects etcd's Prometheus metrics for gRPC calls, by method and by client version.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use metrics::{Buckets, Counter, Histogram, Page, PerThread};
use port::{CODE_NAMES, MetricsLevel};
use proto::Method;
use services::{Traces, metadata};
use tonic::Code;

use crate::table::{StreamingKind, streams};

/// The histogram buckets for call latency, in milliseconds. These are the Prometheus defaults.
const LATENCY_BUCKETS_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// The number of distinct client versions that get their own label. Clients choose the version
/// string, so the cardinality must be bounded. Fewer etcd releases than this are still in use.
const VERSIONS_MAX: usize = 32;

/// The label for clients that send no version, or whose version does not fit within `VERSIONS_MAX`.
const NO_VERSION: &str = "unknown";

/// The metrics of the gRPC front end.
#[derive(Debug)]
pub(crate) struct CallMetrics {
    /// Indexed by `Method as usize`.
    methods: Box<[MethodMetrics]>,
    versions: [OnceLock<ClientVersionMetrics>; VERSIONS_MAX],
    unversioned: ClientVersionMetrics,
}

/// The metrics for one method.
#[derive(Debug)]
struct MethodMetrics {
    counts: PerThread<MethodCounters>,
    latency: Option<Histogram>,
}

#[derive(Debug, Default)]
struct MethodCounters {
    started: Counter,
    received_bytes: Counter,
    sent_bytes: Counter,
    /// The message counts are maintained only for streams, because a unary call has one message in
    /// each direction.
    received_messages: Counter,
    sent_messages: Counter,
    /// Completed calls, indexed by status code.
    ended: [Counter; CODE_NAMES.len()],
}

/// The call counts for one client version.
#[derive(Debug)]
struct ClientVersionMetrics {
    name: Box<str>,
    unary: Box<PerThread<Counter>>,
    streams: Counter,
}

impl ClientVersionMetrics {
    fn new(name: &str) -> Self {
        Self { name: name.into(), unary: Box::default(), streams: Counter::default() }
    }
}

impl CallMetrics {
    pub(crate) fn new(level: MetricsLevel) -> Self {
        let bounds = LATENCY_BUCKETS_MS.map(Duration::from_millis);
        let latency =
            || (level == MetricsLevel::Extensive).then(|| Histogram::new(Buckets::up_to(&bounds)));
        let new_method_metrics =
            |_| MethodMetrics { counts: PerThread::default(), latency: latency() };
        Self {
            methods: Method::all().map(new_method_metrics).collect(),
            versions: [const { OnceLock::new() }; VERSIONS_MAX],
            unversioned: ClientVersionMetrics::new(NO_VERSION),
        }
    }

    /// Records the start of a call. `traces` are ended when the call ends.
    pub(crate) fn start_call(
        &self,
        method: Method,
        headers: &HeaderMap,
        traces: Traces,
    ) -> ActiveCall<&Self> {
        self.counts(method).started.add(1);
        let version = metadata(headers, "client-api-version").and_then(|value| value.to_str().ok());
        let version = version.map_or(&self.unversioned, |name| self.version(name));
        let count = match streams(method) {
            StreamingKind::None => version.unary.local(),
            StreamingKind::FromServer | StreamingKind::Both => &version.streams,
        };
        count.add(1);
        ActiveCall {
            call_metrics: self,
            method,
            started_at: Instant::now(),
            is_active: true,
            traces,
        }
    }

    fn counts(&self, method: Method) -> &MethodCounters {
        self.methods[method as usize].counts.local()
    }

    /// Returns the metrics for a client version. A new version takes the first free slot, if there
    /// is one.
    fn version(&self, name: &str) -> &ClientVersionMetrics {
        for version in &self.versions {
            let version = version.get_or_init(|| ClientVersionMetrics::new(name));
            if *version.name == *name {
                return version;
            }
        }
        &self.unversioned
    }

    /// Records the size of a request message.
    pub(crate) fn record_received(&self, method: Method, bytes: usize) {
        self.counts(method).received_bytes.add(bytes as u64);
    }

    /// Records the size of a response message.
    pub(crate) fn record_sent(&self, method: Method, bytes: usize) {
        self.counts(method).sent_bytes.add(bytes as u64);
    }

    /// Records a message received on a stream.
    pub(crate) fn record_stream_received(&self, method: Method, bytes: usize) {
        self.counts(method).received_messages.add(1);
        self.record_received(method, bytes);
    }

    /// Records a message sent on a stream.
    pub(crate) fn record_stream_sent(&self, method: Method, bytes: usize) {
        self.counts(method).sent_messages.add(1);
        self.record_sent(method, bytes);
    }
}

/// A call in progress. If it is dropped before `end` is called, it counts as canceled by the
/// client.
pub(crate) struct ActiveCall<M: AsRef<CallMetrics>> {
    call_metrics: M,
    method: Method,
    started_at: Instant,
    is_active: bool,
    traces: Traces,
}

impl AsRef<Self> for CallMetrics {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl<M: AsRef<CallMetrics>> ActiveCall<M> {
    /// Returns the time at which the call started.
    pub(crate) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Records that the call ended with `code`. Only the first invocation has an effect.
    pub(crate) fn end(&mut self, code: Code) {
        if !std::mem::replace(&mut self.is_active, false) {
            return;
        }
        let method_metrics = &self.call_metrics.as_ref().methods[self.method as usize];
        method_metrics.counts.local().ended[code as usize].add(1);
        self.traces.end(code);
        if let Some(latency) = &method_metrics.latency {
            latency.took(self.started_at.elapsed());
        }
    }
}

impl ActiveCall<&CallMetrics> {
    /// Converts this into a call that shares ownership of the metrics, for a response body that
    /// outlives the request future.
    pub(crate) fn into_owned(
        mut self,
        call_metrics: &Arc<CallMetrics>,
    ) -> ActiveCall<Arc<CallMetrics>> {
        self.is_active = false;
        let method = self.method;
        let started_at = self.started_at;
        let traces = self.traces.clone();
        ActiveCall {
            call_metrics: Arc::clone(call_metrics),
            method,
            started_at,
            is_active: true,
            traces,
        }
    }
}

impl<M: AsRef<CallMetrics>> Drop for ActiveCall<M> {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

impl CallMetrics {
    /// Adds all gRPC call metrics to `page`, the output of the `/metrics` endpoint.
    pub(crate) fn write_metrics(&self, page: &mut Page) {
        for method in Method::all() {
            self.methods[method as usize].write_metrics(page, method);
        }
        let sum_all = |count: fn(&MethodCounters) -> &Counter| {
            self.methods
                .iter()
                .map(|method_metrics| method_metrics.counts.sum(|counters| count(counters).get()))
                .sum::<u64>()
        };
        let received = sum_all(|method_metrics| &method_metrics.received_bytes);
        let sent = sum_all(|method_metrics| &method_metrics.sent_bytes);
        page.add("etcd_network_client_grpc_received_bytes_total", &[], received);
        page.add("etcd_network_client_grpc_sent_bytes_total", &[], sent);
        let versions = self.versions.iter().filter_map(OnceLock::get).chain([&self.unversioned]);
        for ClientVersionMetrics { name, unary, streams } in versions {
            for (kind, count) in [("unary", unary.sum(Counter::get)), ("stream", streams.get())] {
                if count > 0 {
                    let labels = [("client_api_version", &**name), ("type", kind)];
                    page.add("etcd_server_client_requests_total", &labels, count);
                }
            }
        }
    }
}

impl MethodMetrics {
    fn write_metrics(&self, page: &mut Page, method: Method) {
        let (service, name) =
            method.path()[1..].split_once('/').expect("a path is `/service/method`");
        let started = self.counts.sum(|counts| counts.started.get());
        // As in etcd, the lock and election methods appear only after their first call. The same
        // applies to etcdd's own services.
        let is_lazy = matches!(service, "v3lockpb.Lock" | "v3electionpb.Election");
        if started == 0 && (is_lazy || service.starts_with("etcdd.")) {
            return;
        }
        let kind = match streams(method) {
            StreamingKind::None => "unary",
            StreamingKind::FromServer => "server_stream",
            StreamingKind::Both => "bidi_stream",
        };
        let labels = [("grpc_method", name), ("grpc_service", service), ("grpc_type", kind)];
        let mut ended = 0;
        for (number, code) in CODE_NAMES.into_iter().enumerate() {
            let count = self.counts.sum(|counts| counts.ended[number].get());
            let [method, service, kind] = labels;
            let labels = [("grpc_code", code), method, service, kind];
            page.add("grpc_server_handled_total", &labels, count);
            ended += count;
        }
        let (received, sent) = match streams(method) {
            StreamingKind::None => (started, ended),
            StreamingKind::FromServer | StreamingKind::Both => (
                self.counts.sum(|counts| counts.received_messages.get()),
                self.counts.sum(|counts| counts.sent_messages.get()),
            ),
        };
        page.add("grpc_server_started_total", &labels, started.max(ended));
        page.add("grpc_server_msg_received_total", &labels, received);
        page.add("grpc_server_msg_sent_total", &labels, sent);
        if let Some(latency) = &self.latency {
            page.histogram("grpc_server_handling_seconds", &labels, latency);
        }
    }
}
