//! The pages about the health and the metrics of the cluster, and those of the proxy.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{BoxError, Router};
use bytes::Bytes;
use client::{Client, Get, Reason, Watch};
use grpc::Grpc;
use layers::Counters;
use metrics::{Page, add_process};
use port::{failure, page};
use serde_json::Value;
use tls::{Connector, http1, innermost};
use tokio::time::timeout;
use tracing::warn;
use urls::Target;

/// The key that health checks read and watch, and how long each may take. etcd's values.
const KEY: &str = "a";
const READING: Duration = Duration::from_secs(1);
const WATCHING: Duration = Duration::from_secs(3);

/// How long one member may take for its metrics. Prometheus waits for ten seconds by default, which
/// leaves time for three members.
const FETCHING: Duration = Duration::from_secs(3);

/// The longest page of a member's metrics. With all histograms, it has less than 1 MiB.
const METRICS_BYTES_MAX: usize = 16 << 20;

/// The content type of Prometheus' text format.
const METRICS_FORMAT: &str = "text/plain; version=0.0.4";

/// What the pages report on.
pub(crate) struct Pages {
    /// A client of the cluster.
    pub(crate) cluster: Client,
    /// A client whose requests pass all layers of the proxy.
    pub(crate) proxy: Client,
    /// Opens the connections on which pages of members are requested.
    pub(crate) connector: Connector,
    /// Whether endpoints without a scheme use TLS.
    pub(crate) has_tls: bool,
    pub(crate) calls: Grpc,
    pub(crate) counters: Arc<Counters>,
}

impl Pages {
    pub(crate) fn router(self) -> Router {
        Router::new()
            .route("/health", page(cluster_health))
            .route("/metrics", any(cluster_metrics))
            .route("/proxy/health", page(proxy_health))
            .route("/proxy/metrics", any(proxy_metrics))
            .with_state(Arc::new(self))
    }
}

/// Why a health check fails. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
enum HealthFailure {
    #[error("GET ERROR:{0}")]
    Get(client::Error),
    #[error("WATCH TIMEOUT")]
    WatchTimeout,
}

async fn cluster_health(State(pages): State<Arc<Pages>>) -> Response {
    health(read(&pages.cluster).await)
}

async fn proxy_health(State(pages): State<Arc<Pages>>) -> Response {
    if let Err(reason) = read(&pages.proxy).await {
        return health(Err(reason));
    }
    // As in etcd, any answer counts, because the proxy may lack the permission to watch.
    let watching = timeout(WATCHING, pages.proxy.watch(Watch::new(KEY))).await;
    health(watching.map(drop).map_err(|_| HealthFailure::WatchTimeout))
}

/// Reads a key. A cluster that refuses the proxy, which has no user, has answered too.
async fn read(client: &Client) -> Result<(), HealthFailure> {
    let client = client.with_timeout(Some(READING));
    match client.get(Get::new(KEY)).await {
        Err(error) if !matches!(error.reason(), Reason::PermissionDenied | Reason::UserEmpty) => {
            Err(HealthFailure::Get(error))
        }
        _ => Ok(()),
    }
}

fn health(checked: Result<(), HealthFailure>) -> Response {
    let Err(reason) = checked else { return r#"{"health":"true","reason":""}"#.into_response() };
    let output = format!(r#"{{"health":"false","reason":{}}}"#, Value::from(reason.to_string()));
    let code = StatusCode::SERVICE_UNAVAILABLE;
    warn!("output" = output, "status-code" = code.as_u16(), "/health error");
    failure(code, output + "\n")
}

/// The metrics of the first member that answers.
async fn cluster_metrics(State(pages): State<Arc<Pages>>) -> Response {
    for endpoint in pages.cluster.endpoints() {
        let error = match timeout(FETCHING, fetch(&pages, endpoint)).await {
            Ok(Ok(text)) => {
                return ([(header::CONTENT_TYPE, METRICS_FORMAT)], text).into_response();
            }
            Ok(Err(error)) => innermost(&*error),
            Err(late) => late.to_string(),
        };
        warn!("endpoint" = endpoint, "error" = error, "failed to get the metrics of a member");
    }
    failure(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error\n".to_owned())
}

async fn fetch(pages: &Pages, endpoint: &str) -> Result<Bytes, BoxError> {
    let Target { uri, socket } = Target::parse(endpoint, pages.has_tls)?;
    let connector = pages.connector.clone();
    let answer = http1::get(connector, (&uri, socket), "/metrics", METRICS_BYTES_MAX).await?;
    if answer.status() != StatusCode::OK {
        return Err(format!("unexpected http status {}", answer.status()).into());
    }
    Ok(answer.into_body())
}

async fn proxy_metrics(State(pages): State<Arc<Pages>>) -> Response {
    let (mut figures, counters) = (Page::default(), &pages.counters);
    for (name, figure) in [
        ("etcd_grpc_proxy_cache_hits_total", counters.cache_hits()),
        ("etcd_grpc_proxy_cache_keys_total", counters.cache_keys()),
        ("etcd_grpc_proxy_cache_misses_total", counters.cache_misses()),
        ("etcd_grpc_proxy_events_coalescing_total", counters.events_coalescing()),
        ("etcd_grpc_proxy_watchers_coalescing_total", counters.watchers_coalescing()),
    ] {
        figures.add(name, &[], figure);
    }
    pages.calls.show(&mut figures);
    add_process(&mut figures);
    #[cfg(feature = "profile")]
    debug::show_allocations(&mut figures);
    ([(header::CONTENT_TYPE, METRICS_FORMAT)], figures.finish()).into_response()
}
