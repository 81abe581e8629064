//! Counts calls and requests of pages, for metrics.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use metrics::{Buckets, Counter, Gauge, Histogram, Page, PerThread};
use parking_lot::Mutex;
use proto::Method;
use services::{Traces, metadata};
use tonic::{Code, Status};
use watch::{Body, LazyResponse};

use crate::calls::{Streams, streams};

/// Which figures are shown: `--metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetricsLevel {
    /// All except those of [`Extensive`](Self::Extensive).
    #[default]
    Basic,
    /// Also how long calls take. That needs a histogram for each method.
    Extensive,
}

/// The codes of gRPC, by their numbers, with the names that Go gives them.
pub(crate) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The bounds for the durations of calls, in milliseconds. They are the defaults of Prometheus.
const CALL_MS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// Versions of clients that are counted apart. Clients choose these texts, so their number must be
/// limited. There are fewer releases of etcd that clients still use.
const VERSIONS_MAX: usize = 32;

/// The count of clients that do not send their version, or one too many.
const NO_VERSION: &str = "unknown";

/// What the API counts.
#[derive(Debug)]
pub(crate) struct Monitor {
    /// By `Method as usize`.
    methods: Box<[Calls]>,
    versions: [OnceLock<Version>; VERSIONS_MAX],
    unversioned: Version,
    pub(crate) healthy: Counter,
    pub(crate) unhealthy: Counter,
    checks: Mutex<Vec<Check>>,
    /// Broken streams of watchers and of keep-alives.
    pub(crate) watches_broken: Counter,
    pub(crate) renewals_broken: Counter,
    pub(crate) watching: Watching,
    pub(crate) scrapes: Counter,
    pub(crate) scraping: Gauge,
}

/// How long it takes to prepare the responses of watchers.
#[derive(Debug)]
pub(crate) struct Watching {
    control: Histogram,
    progress: Histogram,
    events: Histogram,
    /// The time for each event of a response, on average.
    per_event: Histogram,
}

/// What a response to watchers contains.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sent {
    /// An answer to the client: a watcher was created, canceled or refused, or has ended.
    Control,
    /// This many events.
    Events(u32),
    /// The stream's progress.
    Progress,
}

impl Sent {
    pub(crate) fn of(lazy: &LazyResponse) -> Self {
        match &lazy.response.body {
            Body::Events(_) => Self::Events(lazy.events().try_into().unwrap_or(u32::MAX)),
            Body::Progress => Self::Progress,
            Body::Canceled | Body::Compacted { .. } | Body::Created | Body::Refused(_) => {
                Self::Control
            }
        }
    }
}

impl Watching {
    fn new() -> Self {
        let histogram = || Histogram::new(Buckets::seconds(Duration::from_millis(1), 14));
        Self {
            control: histogram(),
            progress: histogram(),
            events: histogram(),
            per_event: histogram(),
        }
    }

    /// Counts a response that took this long.
    pub(crate) fn sent(&self, sent: Sent, took: Duration) {
        match sent {
            Sent::Control => self.control.took(took),
            Sent::Progress => self.progress.took(took),
            Sent::Events(count) => {
                self.events.took(took);
                self.per_event.took(took / count.max(1));
            }
        }
    }

    fn show(&self, page: &mut Page) {
        for (what, histogram) in [
            ("control_stream_duration_seconds", &self.control),
            ("progress_duration_seconds", &self.progress),
            ("watch_stream_duration_seconds", &self.events),
            ("watch_stream_duration_per_event_seconds", &self.per_event),
        ] {
            let family = format!("etcd_debugging_server_watch_send_loop_{what}");
            page.histogram(&family, &[], histogram);
        }
    }
}

/// Counts a stream that a client has broken off. As in etcd, a stream that the client has canceled
/// does not count.
pub(crate) fn note_broken(status: Status, count: &Counter) -> Status {
    count.add(u64::from(status.code() != Code::Cancelled));
    status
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

/// The results of one health check.
#[derive(Debug)]
struct Check {
    page: &'static str,
    name: &'static str,
    is_ok: bool,
    /// By whether the check succeeded.
    counts: [u64; 2],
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
            healthy: Counter::default(),
            unhealthy: Counter::default(),
            checks: Mutex::default(),
            watches_broken: Counter::default(),
            renewals_broken: Counter::default(),
            watching: Watching::new(),
            scrapes: Counter::default(),
            scraping: Gauge::default(),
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

    /// Counts the result of a health check. `page` is the page that the check belongs to.
    pub(crate) fn checked(&self, page: &'static str, name: &'static str, is_ok: bool) {
        let mut checks = self.checks.lock();
        let known = checks.iter().position(|check| (check.page, check.name) == (page, name));
        let at = known.unwrap_or_else(|| {
            checks.push(Check { page, name, is_ok, counts: [0; 2] });
            checks.len() - 1
        });
        checks[at].is_ok = is_ok;
        checks[at].counts[usize::from(is_ok)] += 1;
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
    /// Adds all figures of the API to the page.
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
        self.show_health(page);
        self.watching.show(page);
        for (api, count) in
            [("watch", &self.watches_broken), ("lease-keepalive", &self.renewals_broken)]
        {
            if count.get() > 0 {
                let labels = [("API", api), ("Type", "receive")];
                page.add("etcd_network_server_stream_failures_total", &labels, count);
            }
        }
        page.add("promhttp_metric_handler_requests_total", &[("code", "200")], &self.scrapes);
        page.add("promhttp_metric_handler_requests_in_flight", &[], &self.scraping);
    }

    fn show_health(&self, page: &mut Page) {
        page.add("etcd_server_health_success", &[], &self.healthy);
        page.add("etcd_server_health_failures", &[], &self.unhealthy);
        let checks = self.checks.lock();
        for Check { page: kind, name, is_ok, counts } in &*checks {
            page.add("etcd_server_healthcheck", &[("name", name), ("type", kind)], *is_ok);
            for (status, count) in ["error", "success"].into_iter().zip(counts) {
                if *count > 0 {
                    let labels = [("name", *name), ("status", status), ("type", *kind)];
                    page.add("etcd_server_healthchecks_total", &labels, *count);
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
