//! The page `/metrics`.

use std::io::{self, Write};
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use metrics::{Page, add_process};
use port::text_response;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::error;
use crate::shared::ApiContext;
use crate::telemetry::api_metrics::ApiMetrics;

/// The content type of Prometheus' text format, as etcd sends it.
const PROMETHEUS_CONTENT_TYPE: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8; escaping=underscores");

/// The state of the pages for clients and for monitoring. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpState {
    pub(crate) shared: ApiContext,
    /// Whether the metrics leave out users and prefixes.
    pub(crate) hides_tenants: bool,
    /// What the member waits for before it serves clients.
    pub(crate) startup_status: Option<watch::Receiver<Option<String>>>,
    pub(crate) build_info: Arc<BuildInfo>,
    /// The figures of front ends, and others that the member does not know.
    pub(crate) extra_metrics: Arc<Vec<MetricsSource>>,
}

/// Adds figures to the page of metrics.
type MetricsSource = Arc<dyn Fn(&mut Page) + Send + Sync>;

/// Facts about the program that the page shows.
#[derive(Clone, Debug, Default)]
pub struct BuildInfo {
    /// The feature gates.
    pub features: Vec<FeatureGate>,
    /// The version of the language's runtime, as `--version` shows it.
    pub runtime: &'static str,
    /// The release of etcdd, and its commit after a `+` if that is known.
    pub release: &'static str,
}

/// A feature gate.
#[derive(Clone, Copy, Debug)]
pub struct FeatureGate {
    /// Its name.
    pub name: &'static str,
    /// Its stage, in capitals.
    pub stage: &'static str,
    /// Whether it is on.
    pub is_on: bool,
}

impl BuildInfo {
    fn add_metrics(&self, page: &mut Page) {
        for FeatureGate { name, stage, is_on } in &self.features {
            let labels = [("name", *name), ("stage", *stage)];
            page.add("etcd_server_feature_enabled", &labels, *is_on);
        }
        page.add("etcd_server_go_version", &[("server_go_version", self.runtime)], true);
        page.add("go_info", &[("version", self.runtime)], true);
        let (release, commit) = self.release.split_once('+').unwrap_or((self.release, ""));
        page.add("etcdd_build_info", &[("commit", commit), ("release", release)], true);
    }
}

/// A request for the page that is being answered.
struct ScrapeGuard<'a>(&'a ApiMetrics);

impl Drop for ScrapeGuard<'_> {
    fn drop(&mut self) {
        self.0.scrapes_in_flight.add(-1);
    }
}

/// All metrics of the member, the API and the process.
pub(crate) async fn metrics_text(state: &HttpState) -> String {
    let shared = &state.shared;
    shared.metrics.scrapes_in_flight.add(1);
    let scrape = ScrapeGuard(&shared.metrics);
    let mut page = Page::default();
    shared.handle.show(&mut page).await;
    for (reason, count) in shared.handle.metrics().promotions_failed() {
        let reason = error::of_host(reason);
        let labels = [("Reason", reason.message())];
        page.add("etcd_server_learner_promote_failures", &labels, count);
    }
    state.extra_metrics.iter().for_each(|show| show(&mut page));
    shared.metrics.add_metrics(&mut page);
    let limits = shared.handle.published().limits().list();
    match state.hides_tenants {
        true => shared.tenants.add_total_metrics(&limits, &mut page),
        false => shared.tenants.add_metrics(&limits, &mut page),
    }
    state.build_info.add_metrics(&mut page);
    add_process(&mut page);
    drop(scrape);
    shared.metrics.scrapes.add(1);
    page.finish()
}

pub(crate) async fn metrics(State(state): State<HttpState>, headers: HeaderMap) -> Response {
    let text = metrics_text(&state).await;
    let format = [(header::CONTENT_TYPE, PROMETHEUS_CONTENT_TYPE)];
    if !prefers_gzip(&headers) {
        return (format, text).into_response();
    }
    // This takes milliseconds, in which other requests on the connection's thread would wait.
    match spawn_blocking(move || gzip(&text))
        .await
        .unwrap_or_else(|join_error| Err(join_error.into()))
    {
        Ok(bytes) => (format, [(header::CONTENT_ENCODING, "gzip")], bytes).into_response(),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// Whether `Accept-Encoding` gives gzip a higher weight than the plain text, as etcd decides it.
fn prefers_gzip(headers: &HeaderMap) -> bool {
    let weight = |names: &[&str]| {
        let lists = headers.get_all(header::ACCEPT_ENCODING).iter();
        let items = lists.filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(','));
        let weights = items.filter_map(|item| {
            let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = weight.trim().strip_prefix("q=")?.parse().ok();
            weight.filter(|_| names.contains(&name.trim()))
        });
        weights.fold(0.0, f32::max)
    };
    weight(&["gzip"]) > weight(&["identity", "*"])
}

fn gzip(text: &str) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text.as_bytes())?;
    encoder.finish()
}
