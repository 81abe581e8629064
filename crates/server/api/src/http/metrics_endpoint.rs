//! The Prometheus `/metrics` endpoint, and the state that it shares with the health endpoints.

use std::io::{self, Write};
use std::sync::Arc;

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use metrics::{Page, add_process_metrics};
use port::text_response;
use services::{Caller, Connection};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::error;
use crate::shared::ApiContext;
use crate::telemetry::api_metrics::ApiMetrics;

/// The content type of Prometheus' text format, as etcd sends it.
const PROMETHEUS_CONTENT_TYPE: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8; escaping=underscores");

/// The state of the client and monitoring endpoints. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HttpState {
    pub(crate) shared: ApiContext,
    pub(crate) tenant_metrics: TenantMetrics,
    /// While the member is starting, a description of the step that it is waiting for.
    pub(crate) startup_status: Option<watch::Receiver<Option<String>>>,
    pub(crate) build_info: Arc<BuildInfo>,
    /// Sources of additional metrics, such as the front ends.
    pub(crate) extra_metrics: Arc<Vec<MetricsSource>>,
}

/// Who sees the metrics that name users and key prefixes. Others get only the totals of rejections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TenantMetrics {
    /// Users with the `root` role, or everyone while authentication is disabled.
    #[default]
    ForRoot,
    /// No client.
    Hidden,
    /// All clients.
    Public,
}

/// A callback that adds metrics to the `/metrics` response.
type MetricsSource = Arc<dyn Fn(&mut Page) + Send + Sync>;

/// Build information and feature gates, which are exported as metrics.
#[derive(Clone, Debug, Default)]
pub struct BuildInfo {
    /// The feature gates.
    pub features: Vec<FeatureGate>,
    /// The language runtime's version, as `--version` shows it.
    pub runtime: &'static str,
    /// The etcdd release, followed by `+` and the commit if that is known.
    pub release: &'static str,
}

/// A feature gate.
#[derive(Clone, Copy, Debug)]
pub struct FeatureGate {
    /// The feature's name.
    pub name: &'static str,
    /// The feature's maturity stage, in upper case.
    pub stage: &'static str,
    /// Whether the feature is enabled.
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

/// Decrements the gauge of in-flight scrapes on drop.
struct ScrapeGuard<'a>(&'a ApiMetrics);

impl Drop for ScrapeGuard<'_> {
    fn drop(&mut self) {
        self.0.scrapes_in_flight.add(-1);
    }
}

/// Renders all metrics of the member, the API and the process, as `user` may see them. `user` is
/// empty without a login.
pub(crate) async fn metrics_text(state: &HttpState, user: &str) -> String {
    let shared = &state.shared;
    shared.metrics.scrapes_in_flight.add(1);
    let scrape = ScrapeGuard(&shared.metrics);
    let mut page = Page::default();
    shared.handle.write_metrics(&mut page).await;
    for (reason, count) in shared.handle.metrics().promotions_failed() {
        let reason = error::from_host_error(reason);
        let labels = [("Reason", reason.message())];
        page.add("etcd_server_learner_promote_failures", &labels, count);
    }
    state.extra_metrics.iter().for_each(|add_metrics| add_metrics(&mut page));
    shared.metrics.add_metrics(&mut page);
    let limits = shared.keyspace.published().limits().list();
    let is_root = shared.keyspace.peek(|published| published.auth.check_root(user).is_ok());
    match (state.tenant_metrics, is_root) {
        (TenantMetrics::Public, _) | (TenantMetrics::ForRoot, true) => {
            shared.tenants.add_metrics(&limits, &mut page);
        }
        _ => shared.tenants.add_total_metrics(&limits, &mut page),
    }
    state.build_info.add_metrics(&mut page);
    add_process_metrics(&mut page);
    drop(scrape);
    shared.metrics.scrapes.add(1);
    page.finish()
}

pub(crate) async fn metrics(State(state): State<HttpState>, head: Parts) -> Response {
    let Parts { headers, extensions, .. } = head;
    let connection = extensions.get::<Arc<Connection>>().cloned().unwrap_or_default();
    let user = state.shared.identify_without_waiting(&Caller::new(&connection, &headers));
    let text = metrics_text(&state, user.as_deref().unwrap_or_default()).await;
    let format = [(header::CONTENT_TYPE, PROMETHEUS_CONTENT_TYPE)];
    if !prefers_gzip(&headers) {
        return (format, text).into_response();
    }
    // Compression takes milliseconds, and would block other requests on the connection's thread.
    match spawn_blocking(move || gzip(&text))
        .await
        .unwrap_or_else(|join_error| Err(join_error.into()))
    {
        Ok(bytes) => (format, [(header::CONTENT_ENCODING, "gzip")], bytes).into_response(),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// Returns whether `Accept-Encoding` gives gzip a higher weight than no compression, by etcd's
/// rules.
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
