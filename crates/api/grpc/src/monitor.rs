//! Counts calls, for metrics.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use metrics::{Buckets, Counter, Histogram, Page, PerThread};
use port::{CODES, MetricsLevel};
use proto::Method;
use services::{Traces, metadata};
use tonic::Code;

use crate::table::{Streams, streams};

/// The bounds for the durations of calls, in milliseconds. They are the defaults of Prometheus.
const CALL_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// Versions of clients that are counted apart. Clients choose these texts, so their number must be
/// limited. There are fewer releases of etcd that clients still use.
const VERSIONS_MAX: usize = 32;

/// The count of clients that do not send their version, or one too many.
const NO_VERSION: &str = "unknown";

/// What the front end counts.
#[derive(Debug)]
pub(crate) struct Monitor {
    /// By `Method as usize`.
    methods: Box<[Calls]>,
    versions: [OnceLock<Version>; VERSIONS_MAX],
    unversioned: Version,
}

/// The calls of one method.
#[derive(Debug)]
struct Calls {
    counts: PerThread<Counts>,
    took: Option<Histogram>,
}

#[derive(Debug, Default)]
struct Counts {
    started: Counter,
    received_bytes: Counter,
    sent_bytes: Counter,
    /// Messages of streams. Other calls have one message in each direction.
    received: Counter,
    sent: Counter,
    /// By the number of the code.
    ended: [Counter; CODES.len()],
}

/// The calls of clients with one version.
#[derive(Debug)]
struct Version {
    name: Box<str>,
    unary: Box<PerThread<Counter>>,
    streams: Counter,
}

impl Version {
    fn new(name: &str) -> Self {
        Self { name: name.into(), unary: Box::default(), streams: Counter::default() }
    }
}

impl Monitor {
    pub(crate) fn new(extent: MetricsLevel) -> Self {
        let bounds = CALL_MS.map(Duration::from_millis);
        let took =
            || (extent == MetricsLevel::Extensive).then(|| Histogram::new(Buckets::up_to(&bounds)));
        let calls = |_| Calls { counts: PerThread::default(), took: took() };
        Self {
            methods: Method::all().map(calls).collect(),
            versions: [const { OnceLock::new() }; VERSIONS_MAX],
            unversioned: Version::new(NO_VERSION),
        }
    }

    /// Counts a call that begins. Its traces end with it.
    pub(crate) fn begin(&self, method: Method, headers: &HeaderMap, traces: Traces) -> Call<&Self> {
        self.counts(method).started.add(1);
        let version = metadata(headers, "client-api-version").and_then(|value| value.to_str().ok());
        let version = version.map_or(&self.unversioned, |name| self.version(name));
        let count = match streams(method) {
            Streams::None => version.unary.own(),
            Streams::FromServer | Streams::Both => &version.streams,
        };
        count.add(1);
        Call { monitor: self, method, began: Instant::now(), is_open: true, traces }
    }

    fn counts(&self, method: Method) -> &Counts {
        self.methods[method as usize].counts.own()
    }

    fn version(&self, name: &str) -> &Version {
        for version in &self.versions {
            let version = version.get_or_init(|| Version::new(name));
            if *version.name == *name {
                return version;
            }
        }
        &self.unversioned
    }

    /// Counts the message of a request.
    pub(crate) fn received(&self, method: Method, bytes: usize) {
        self.counts(method).received_bytes.add(bytes as u64);
    }

    /// Counts the message of an answer.
    pub(crate) fn sent(&self, method: Method, bytes: usize) {
        self.counts(method).sent_bytes.add(bytes as u64);
    }

    /// Counts a message that was received on a stream.
    pub(crate) fn streamed_in(&self, method: Method, bytes: usize) {
        self.counts(method).received.add(1);
        self.received(method, bytes);
    }

    /// Counts a message that is sent on a stream.
    pub(crate) fn streamed_out(&self, method: Method, bytes: usize) {
        self.counts(method).sent.add(1);
        self.sent(method, bytes);
    }
}

/// A call in progress. If it is dropped before its end, the client has canceled it.
pub(crate) struct Call<M: AsRef<Monitor>> {
    monitor: M,
    method: Method,
    began: Instant,
    is_open: bool,
    traces: Traces,
}

impl AsRef<Self> for Monitor {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl<M: AsRef<Monitor>> Call<M> {
    /// Since when the call runs.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Counts the call's end with this code.
    pub(crate) fn end(&mut self, code: Code) {
        if !std::mem::replace(&mut self.is_open, false) {
            return;
        }
        let calls = &self.monitor.as_ref().methods[self.method as usize];
        calls.counts.own().ended[code as usize].add(1);
        self.traces.end(code);
        if let Some(took) = &calls.took {
            took.took(self.began.elapsed());
        }
    }
}

impl Call<&Monitor> {
    /// The same call for a stream, which outlives the request's future.
    pub(crate) fn kept(mut self, monitor: &Arc<Monitor>) -> Call<Arc<Monitor>> {
        self.is_open = false;
        let (method, began, traces) = (self.method, self.began, self.traces.clone());
        Call { monitor: Arc::clone(monitor), method, began, is_open: true, traces }
    }
}

impl<M: AsRef<Monitor>> Drop for Call<M> {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

impl Monitor {
    /// Adds all figures about calls to the page.
    pub(crate) fn show(&self, page: &mut Page) {
        for method in Method::all() {
            self.methods[method as usize].show(page, method);
        }
        let total = |count: fn(&Counts) -> &Counter| {
            self.methods.iter().map(|calls| calls.counts.sum(|own| count(own).get())).sum::<u64>()
        };
        let (received, sent) =
            (total(|calls| &calls.received_bytes), total(|calls| &calls.sent_bytes));
        page.add("etcd_network_client_grpc_received_bytes_total", &[], received);
        page.add("etcd_network_client_grpc_sent_bytes_total", &[], sent);
        let versions = self.versions.iter().filter_map(OnceLock::get).chain([&self.unversioned]);
        for Version { name, unary, streams } in versions {
            for (kind, count) in [("unary", unary.sum(Counter::get)), ("stream", streams.get())] {
                if count > 0 {
                    let labels = [("client_api_version", &**name), ("type", kind)];
                    page.add("etcd_server_client_requests_total", &labels, count);
                }
            }
        }
    }
}

impl Calls {
    fn show(&self, page: &mut Page, method: Method) {
        let (service, name) = method.path()[1..].split_once('/').expect("a path has two parts");
        let started = self.counts.sum(|counts| counts.started.get());
        // As in etcd, these services appear with their first call. So do etcdd's own.
        let is_late = matches!(service, "v3lockpb.Lock" | "v3electionpb.Election");
        if started == 0 && (is_late || service.starts_with("etcdd.")) {
            return;
        }
        let kind = match streams(method) {
            Streams::None => "unary",
            Streams::FromServer => "server_stream",
            Streams::Both => "bidi_stream",
        };
        let labels = [("grpc_method", name), ("grpc_service", service), ("grpc_type", kind)];
        let mut ended = 0;
        for (number, code) in CODES.into_iter().enumerate() {
            let count = self.counts.sum(|counts| counts.ended[number].get());
            let [method, service, kind] = labels;
            let labels = [("grpc_code", code), method, service, kind];
            page.add("grpc_server_handled_total", &labels, count);
            ended += count;
        }
        let (received, sent) = match streams(method) {
            Streams::None => (started, ended),
            Streams::FromServer | Streams::Both => (
                self.counts.sum(|counts| counts.received.get()),
                self.counts.sum(|counts| counts.sent.get()),
            ),
        };
        page.add("grpc_server_started_total", &labels, started.max(ended));
        page.add("grpc_server_msg_received_total", &labels, received);
        page.add("grpc_server_msg_sent_total", &labels, sent);
        if let Some(took) = &self.took {
            page.histogram("grpc_server_handling_seconds", &labels, took);
        }
    }
}
