//! The API's own metrics: health checks, stream failures, the time spent on watch responses, and
//! scrapes. A [`Page`] collects the output of `/metrics`.

use std::time::Duration;

use metrics::{Buckets, Counter, Gauge, Histogram, Page};
use parking_lot::Mutex;
use tonic::{Code, Status};
use watch::{Body, PendingResponse};

/// The metrics that the API records. Call counts are recorded by the front ends instead.
#[derive(Debug)]
pub(crate) struct ApiMetrics {
    pub(crate) healthy: Counter,
    pub(crate) unhealthy: Counter,
    checks: Mutex<Vec<HealthCheckStats>>,
    /// The number of watch streams that failed while receiving.
    pub(crate) watch_failures: Counter,
    /// The number of keep-alive streams that failed while receiving.
    pub(crate) keep_alive_failures: Counter,
    pub(crate) watch_sends: WatchSendMetrics,
    pub(crate) scrapes: Counter,
    pub(crate) scrapes_in_flight: Gauge,
}

/// Histograms of the time that it takes to encode watch responses.
#[derive(Debug)]
pub(crate) struct WatchSendMetrics {
    control: Histogram,
    progress: Histogram,
    events: Histogram,
    /// The average time per event of a response.
    per_event: Histogram,
}

/// The kind of a watch response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WatchResponseKind {
    /// A notification that a watcher was created, canceled, rejected or compacted.
    Control,
    /// A response with this many events.
    Events(u32),
    /// A progress notification.
    Progress,
}

impl WatchResponseKind {
    pub(crate) fn of(pending: &PendingResponse) -> Self {
        match &pending.response.body {
            Body::Events(_) => Self::Events(pending.events().try_into().unwrap_or(u32::MAX)),
            Body::Progress => Self::Progress,
            Body::Canceled | Body::Compacted { .. } | Body::Created | Body::Refused(_) => {
                Self::Control
            }
        }
    }
}

impl WatchSendMetrics {
    fn new() -> Self {
        let histogram = || Histogram::new(Buckets::seconds(Duration::from_millis(1), 14));
        Self {
            control: histogram(),
            progress: histogram(),
            events: histogram(),
            per_event: histogram(),
        }
    }

    /// Records how long a response took to encode.
    pub(crate) fn record(&self, kind: WatchResponseKind, took: Duration) {
        match kind {
            WatchResponseKind::Control => self.control.took(took),
            WatchResponseKind::Progress => self.progress.took(took),
            WatchResponseKind::Events(count) => {
                self.events.took(took);
                self.per_event.took(took / count.max(1));
            }
        }
    }

    fn add_metrics(&self, page: &mut Page) {
        for (suffix, histogram) in [
            ("control_stream_duration_seconds", &self.control),
            ("progress_duration_seconds", &self.progress),
            ("watch_stream_duration_seconds", &self.events),
            ("watch_stream_duration_per_event_seconds", &self.per_event),
        ] {
            let family = format!("etcd_debugging_server_watch_send_loop_{suffix}");
            page.histogram(&family, &[], histogram);
        }
    }
}

/// Counts a failure to receive from a client's stream, and returns `status` unchanged. As in etcd,
/// a cancellation by the client does not count.
pub(crate) fn count_stream_failure(status: Status, counter: &Counter) -> Status {
    counter.add(u64::from(status.code() != Code::Cancelled));
    status
}

/// The results of one health check.
#[derive(Debug)]
struct HealthCheckStats {
    endpoint: &'static str,
    name: &'static str,
    is_ok: bool,
    /// The number of failures and of successes, indexed by `is_ok`.
    counts: [u64; 2],
}

impl ApiMetrics {
    pub(crate) fn new() -> Self {
        Self {
            healthy: Counter::default(),
            unhealthy: Counter::default(),
            checks: Mutex::default(),
            watch_failures: Counter::default(),
            keep_alive_failures: Counter::default(),
            watch_sends: WatchSendMetrics::new(),
            scrapes: Counter::default(),
            scrapes_in_flight: Gauge::default(),
        }
    }

    /// Records the result of a health check. `endpoint` is `livez` or `readyz`.
    pub(crate) fn record_health_check(
        &self,
        endpoint: &'static str,
        name: &'static str,
        is_ok: bool,
    ) {
        let mut checks = self.checks.lock();
        let existing =
            checks.iter().position(|check| (check.endpoint, check.name) == (endpoint, name));
        let index = existing.unwrap_or_else(|| {
            checks.push(HealthCheckStats { endpoint, name, is_ok, counts: [0; 2] });
            checks.len() - 1
        });
        checks[index].is_ok = is_ok;
        checks[index].counts[usize::from(is_ok)] += 1;
    }

    /// Adds all of the API's metrics to `page`.
    pub(crate) fn add_metrics(&self, page: &mut Page) {
        self.add_health_metrics(page);
        self.watch_sends.add_metrics(page);
        for (api, count) in
            [("watch", &self.watch_failures), ("lease-keepalive", &self.keep_alive_failures)]
        {
            if count.get() > 0 {
                let labels = [("API", api), ("Type", "receive")];
                page.add("etcd_network_server_stream_failures_total", &labels, count);
            }
        }
        page.add("promhttp_metric_handler_requests_total", &[("code", "200")], &self.scrapes);
        page.add("promhttp_metric_handler_requests_in_flight", &[], &self.scrapes_in_flight);
    }

    fn add_health_metrics(&self, page: &mut Page) {
        page.add("etcd_server_health_success", &[], &self.healthy);
        page.add("etcd_server_health_failures", &[], &self.unhealthy);
        let checks = self.checks.lock();
        for HealthCheckStats { endpoint: kind, name, is_ok, counts } in &*checks {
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
