//! The page `/metrics`.

use std::io::{self, Write};
use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use metrics::{Page, add_process};
use port::failure;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::error;
use crate::shared::Shared;
use crate::telemetry::monitor::Monitor;

/// The content type of Prometheus' text format, as etcd sends it.
const FORMAT: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8; escaping=underscores");

/// The state of the pages for clients and for monitoring. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Pages {
    pub(crate) shared: Shared,
    /// Whether the metrics leave out users and prefixes.
    pub(crate) hides_tenants: bool,
    /// What the member waits for before it serves clients.
    pub(crate) wait: Option<watch::Receiver<Option<String>>>,
    pub(crate) facts: Arc<ProgramInfo>,
    /// The figures of front ends, and others that the member does not know.
    pub(crate) more_metrics: Arc<Vec<ShowMetrics>>,
}

/// Adds figures to the page of metrics.
type ShowMetrics = Arc<dyn Fn(&mut Page) + Send + Sync>;

/// Facts about the program that the page shows.
#[derive(Clone, Debug, Default)]
pub struct ProgramInfo {
    /// The feature gates.
    pub features: Vec<Feature>,
    /// The version of the language's runtime, as `--version` shows it.
    pub runtime: &'static str,
    /// The release of etcdd, and its commit after a `+` if that is known.
    pub release: &'static str,
}

/// A feature gate.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// Its name.
    pub name: &'static str,
    /// Its stage, in capitals.
    pub stage: &'static str,
    /// Whether it is on.
    pub is_on: bool,
}

impl ProgramInfo {
    fn show(&self, page: &mut Page) {
        for Feature { name, stage, is_on } in &self.features {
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
struct Scrape<'a>(&'a Monitor);

impl Drop for Scrape<'_> {
    fn drop(&mut self) {
        self.0.scraping.add(-1);
    }
}

/// All metrics of the member, the API and the process.
pub(crate) async fn metrics_text(pages: &Pages) -> String {
    let service = &pages.shared;
    service.monitor.scraping.add(1);
    let scrape = Scrape(&service.monitor);
    let mut page = Page::default();
    service.handle.show(&mut page).await;
    for (reason, count) in service.handle.metrics().promotions_failed() {
        let reason = error::of_host(reason);
        let labels = [("Reason", reason.message())];
        page.add("etcd_server_learner_promote_failures", &labels, count);
    }
    pages.more_metrics.iter().for_each(|show| show(&mut page));
    service.monitor.show(&mut page);
    let limits = service.handle.published().limits().list();
    match pages.hides_tenants {
        true => service.tenants.show_totals(&limits, &mut page),
        false => service.tenants.show(&limits, &mut page),
    }
    pages.facts.show(&mut page);
    add_process(&mut page);
    drop(scrape);
    service.monitor.scrapes.add(1);
    page.finish()
}

pub(crate) async fn metrics(State(pages): State<Pages>, headers: HeaderMap) -> Response {
    let text = metrics_text(&pages).await;
    let format = [(header::CONTENT_TYPE, FORMAT)];
    if !prefers_gzip(&headers) {
        return (format, text).into_response();
    }
    // This takes milliseconds, in which other requests on the connection's thread would wait.
    match spawn_blocking(move || gzip(&text)).await.unwrap_or_else(|ended| Err(ended.into())) {
        Ok(bytes) => (format, [(header::CONTENT_ENCODING, "gzip")], bytes).into_response(),
        Err(error) => failure(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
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
