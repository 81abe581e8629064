//! The proxy's HTTP endpoints: `/health` and `/metrics` for the cluster, and `/proxy/health` and
//! `/proxy/metrics` for the proxy itself.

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
use metrics::{Page, add_process_metrics};
use port::{get_only, text_response};
use serde_json::Value;
use tls::{Connector, http1, innermost};
use tokio::time::timeout;
use tracing::warn;
use urls::EndpointTarget;

/// The key that health checks read and watch. The key and the two timeouts below are the same as in
/// etcd.
const HEALTH_KEY: &str = "a";
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for fetching one member's metrics. Prometheus waits ten seconds by default, which
/// leaves time to try three members.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum size of a member's metrics response. Even with all histograms, it is below 1 MiB.
const METRICS_BYTES_MAX: usize = 16 << 20;

/// The content type of Prometheus' text format.
const METRICS_FORMAT: &str = "text/plain; version=0.0.4";

/// The state shared by the health and metrics endpoints.
pub(crate) struct MonitoringEndpoints {
    /// A client that calls the cluster directly.
    pub(crate) cluster: Client,
    /// A client whose requests pass through all layers of the proxy.
    pub(crate) proxy: Client,
    /// Opens the HTTP connections for fetching members' metrics.
    pub(crate) connector: Connector,
    /// Whether endpoints without a scheme use TLS.
    pub(crate) has_tls: bool,
    pub(crate) grpc: Grpc,
    pub(crate) counters: Arc<Counters>,
}

impl MonitoringEndpoints {
    pub(crate) fn router(self) -> Router {
        Router::new()
            .route("/health", get_only(cluster_health))
            .route("/metrics", any(cluster_metrics))
            .route("/proxy/health", get_only(proxy_health))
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

async fn cluster_health(State(state): State<Arc<MonitoringEndpoints>>) -> Response {
    health_response(check_read(&state.cluster).await)
}

async fn proxy_health(State(state): State<Arc<MonitoringEndpoints>>) -> Response {
    if let Err(reason) = check_read(&state.proxy).await {
        return health_response(Err(reason));
    }
    // As in etcd, any response counts as healthy, because the proxy may not have permission to
    // watch.
    let watch_result = timeout(WATCH_TIMEOUT, state.proxy.watch(Watch::new(HEALTH_KEY))).await;
    health_response(watch_result.map(drop).map_err(|_| HealthFailure::WatchTimeout))
}

/// Checks that the cluster responds to a read. The proxy has no credentials, so an auth error also
/// counts as healthy.
async fn check_read(client: &Client) -> Result<(), HealthFailure> {
    let client = client.with_timeout(Some(READ_TIMEOUT));
    match client.get(Get::new(HEALTH_KEY)).await {
        Err(error) if !matches!(error.reason(), Reason::PermissionDenied | Reason::UserEmpty) => {
            Err(HealthFailure::Get(error))
        }
        _ => Ok(()),
    }
}

fn health_response(result: Result<(), HealthFailure>) -> Response {
    let Err(reason) = result else { return r#"{"health":"true","reason":""}"#.into_response() };
    let output = format!(r#"{{"health":"false","reason":{}}}"#, Value::from(reason.to_string()));
    let code = StatusCode::SERVICE_UNAVAILABLE;
    warn!("output" = output, "status-code" = code.as_u16(), "/health error");
    text_response(code, output + "\n")
}

/// Serves the metrics of the first member that responds.
async fn cluster_metrics(State(state): State<Arc<MonitoringEndpoints>>) -> Response {
    for endpoint in state.cluster.endpoints() {
        let error = match timeout(METRICS_TIMEOUT, fetch_metrics(&state, endpoint)).await {
            Ok(Ok(text)) => {
                return ([(header::CONTENT_TYPE, METRICS_FORMAT)], text).into_response();
            }
            Ok(Err(error)) => innermost(&*error),
            Err(elapsed) => elapsed.to_string(),
        };
        warn!("endpoint" = endpoint, "error" = error, "failed to get the metrics of a member");
    }
    text_response(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error\n".to_owned())
}

async fn fetch_metrics(state: &MonitoringEndpoints, endpoint: &str) -> Result<Bytes, BoxError> {
    let EndpointTarget { uri, socket } = EndpointTarget::parse(endpoint, state.has_tls)?;
    let connector = state.connector.clone();
    let response = http1::get(connector, (&uri, socket), "/metrics", METRICS_BYTES_MAX).await?;
    if response.status() != StatusCode::OK {
        return Err(format!("unexpected http status {}", response.status()).into());
    }
    Ok(response.into_body())
}

async fn proxy_metrics(State(state): State<Arc<MonitoringEndpoints>>) -> Response {
    let mut output = Page::default();
    let counters = &state.counters;
    for (name, value) in [
        ("etcd_grpc_proxy_cache_hits_total", counters.cache_hits()),
        ("etcd_grpc_proxy_cache_keys_total", counters.cache_keys()),
        ("etcd_grpc_proxy_cache_misses_total", counters.cache_misses()),
        ("etcd_grpc_proxy_events_coalescing_total", counters.events_coalescing()),
        ("etcd_grpc_proxy_watchers_coalescing_total", counters.watchers_coalescing()),
    ] {
        output.add(name, &[], value);
    }
    state.grpc.write_metrics(&mut output);
    add_process_metrics(&mut output);
    #[cfg(feature = "profile")]
    debug::write_allocator_metrics(&mut output);
    ([(header::CONTENT_TYPE, METRICS_FORMAT)], output.finish()).into_response()
}
