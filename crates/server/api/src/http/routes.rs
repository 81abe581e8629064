//! The HTTP routers, and the version and health endpoints for browsers, load balancers, kubelets
//! and other members.
//!
//! Paths, bodies, status codes and headers match etcd's, except that header names may differ in
//! case.

use std::fmt::Write as _;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, RawQuery, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use lifecycle::{Requirements, UnavailableReason};
use port::{JSON, QueryString, TEXT, get_only, not_found, text_response};
use proto::etcdserverpb::{AlarmType, RangeRequest};
use proto::{ETCD_VERSION as VERSION, RELEASE_HEADER};
use state::read;

use crate::error;
use crate::http::metrics_endpoint::{HttpState, metrics};
use crate::http::peer_endpoints::{downgrade_enabled, hash_kv, members, promote};
use crate::shared::ApiContext;

/// Builds the router for the client port.
pub(crate) fn client_router(state: HttpState) -> Router {
    monitoring_routes().route("/version", get_only(version)).with_state(state)
}

/// Builds the router for monitoring, with only the health checks and the metrics.
pub(crate) fn monitoring_router(state: HttpState) -> Router {
    monitoring_routes().fallback(not_found).with_state(state)
}

/// Returns the routes that the client and monitoring routers share.
fn monitoring_routes() -> Router<HttpState> {
    Router::new()
        .route("/health", get_only(health))
        .route("/metrics", any(metrics))
        .route("/livez", get_only(livez))
        .route("/livez/{check}", get_only(livez_check))
        .route("/readyz", get_only(readyz))
        .route("/readyz/{check}", get_only(readyz_check))
}

/// Builds the router for the peer port.
pub(crate) fn peer_router(shared: ApiContext, release: &'static str) -> Router {
    // A starting peer reads the release from the member list, to find out whether it may join.
    let members = async move |state| ([(RELEASE_HEADER, release)], members(state).await);
    Router::new()
        .route("/downgrade/enabled", get_only(downgrade_enabled))
        .route("/members", get_only(members))
        .route("/members/hashkv", get_only(hash_kv))
        .route("/members/promote/{id}", any(promote))
        .route("/version", get_only(peer_version))
        .fallback(not_found)
        .with_state(shared)
}

async fn version(State(state): State<HttpState>) -> Response {
    ([(RELEASE_HEADER, state.build_info.release)], version_response(&state.shared, VERSION))
        .into_response()
}

/// Serves `/version` to peers. An etcd leader raises the cluster version to the lowest version that
/// any member reports here. So while the cluster can contain etcd members, this member reports the
/// etcd version that is allowed to join, instead of its own version.
async fn peer_version(State(shared): State<ApiContext>) -> Response {
    let server = shared
        .policy()
        .allowed_etcd_version
        .map_or(VERSION.to_owned(), |etcd_version| etcd_version.to_string());
    version_response(&shared, &server)
}

fn version_response(shared: &ApiContext, server: &str) -> Response {
    let cluster = shared.handle.cluster().published().cluster_version;
    let version_or =
        |unknown: &str| cluster.map_or(unknown.to_owned(), |version| version.to_string());
    let text = format!(
        "{{\"etcdserver\":\"{server}\",\"etcdcluster\":\"{}\",\"storage\":\"{}\"}}",
        version_or("not_decided"),
        version_or("unknown")
    );
    ([(header::CONTENT_TYPE, JSON)], text).into_response()
}

async fn health(State(state): State<HttpState>, RawQuery(query): RawQuery) -> Response {
    let query = QueryString(query.unwrap_or_default());
    let problem = state.health_problem(&query).await;
    let api_metrics = &state.shared.metrics;
    let count = if problem.is_none() { &api_metrics.healthy } else { &api_metrics.unhealthy };
    count.add(1);
    let (code, text) = match problem {
        None => (StatusCode::OK, "{\"health\":\"true\",\"reason\":\"\"}".to_owned()),
        Some(reason) => {
            let reason = serde_json::Value::from(reason);
            // etcd's trailing newline comes from Go's `http.Error`, so only the unhealthy response
            // has one.
            let text = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
            (StatusCode::SERVICE_UNAVAILABLE, text)
        }
    };
    (code, [(header::CONTENT_TYPE, TEXT)], text).into_response()
}

async fn livez(State(state): State<HttpState>, RawQuery(query): RawQuery) -> Response {
    state.run_checks(LIVEZ, &HealthCheck::LIVE, query).await
}

async fn readyz(State(state): State<HttpState>, RawQuery(query): RawQuery) -> Response {
    state.run_checks(READYZ, &HealthCheck::READY, query).await
}

async fn livez_check(
    State(state): State<HttpState>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
    request: Request,
) -> Response {
    match HealthCheck::LIVE.into_iter().find(|check| check.name() == name) {
        Some(check) => state.run_checks(LIVEZ, &[check], query).await,
        None => not_found(request).await,
    }
}

async fn readyz_check(
    State(state): State<HttpState>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
    request: Request,
) -> Response {
    match HealthCheck::READY.into_iter().find(|check| check.name() == name) {
        Some(check) => state.run_checks(READYZ, &[check], query).await,
        None => not_found(request).await,
    }
}

/// The names of the health endpoints, as they appear in metric labels.
const LIVEZ: &str = "livez";
const READYZ: &str = "readyz";

/// A health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HealthCheck {
    DataCorruption,
    LinearizableRead,
    NonLearner,
    SerializableRead,
}

/// The reason why a `/livez` or `/readyz` check failed.
#[derive(Debug, thiserror::Error)]
enum HealthCheckFailure {
    #[error("alarm activated: CORRUPT")]
    CorruptAlarm,
    #[error("not supported for learner")]
    Learner,
    #[error("{0}")]
    Unhealthy(&'static str),
    #[error("{}", .0.message())]
    Status(tonic::Status),
}

impl HealthCheck {
    /// The checks of `/livez`. A member that fails them should be restarted.
    const LIVE: [Self; 1] = [Self::SerializableRead];

    /// The checks of `/readyz`. A member that fails them should not be sent requests.
    const READY: [Self; 4] =
        [Self::DataCorruption, Self::SerializableRead, Self::LinearizableRead, Self::NonLearner];

    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::SerializableRead => "serializable_read",
        }
    }
}

impl HttpState {
    /// Runs an endpoint's health checks, and continues after a failure so that all results are
    /// listed.
    async fn run_checks(
        &self,
        endpoint: &'static str,
        checks: &[HealthCheck],
        query: Option<String>,
    ) -> Response {
        let query = QueryString(query.unwrap_or_default());
        let mut lines = String::new();
        let mut is_healthy = true;
        for check in checks.iter().filter(|check| !is_excluded(&query, check.name())) {
            let result = self.run_check(*check).await;
            self.shared.metrics.record_health_check(endpoint, check.name(), result.is_ok());
            match result {
                Ok(()) => writeln!(lines, "[+]{} ok", check.name()),
                Err(reason) => {
                    is_healthy = false;
                    writeln!(lines, "[-]{} failed: {reason}", check.name())
                }
            }
            .expect("writing to a string does not fail");
        }
        if !is_healthy {
            if let Some(status) =
                self.startup_status.as_ref().and_then(|status| status.borrow().clone())
            {
                lines += &format!("[-]started failed: {status}\n");
            }
            return text_response(StatusCode::SERVICE_UNAVAILABLE, lines);
        }
        let text = if query.has("verbose") { lines + "ok\n" } else { "ok\n".to_owned() };
        // etcd sends a success with the same headers as a failure.
        text_response(StatusCode::OK, text)
    }

    async fn run_check(&self, check: HealthCheck) -> Result<(), HealthCheckFailure> {
        match check {
            HealthCheck::DataCorruption | HealthCheck::LinearizableRead
                if self.shared.unavailable_reason(Requirements::DATA).is_some() =>
            {
                Err(HealthCheckFailure::Status(error::out_of_service()))
            }
            HealthCheck::DataCorruption => {
                let is_corrupt = self.shared.keyspace.published().alarms.any(AlarmType::Corrupt);
                if is_corrupt { Err(HealthCheckFailure::CorruptAlarm) } else { Ok(()) }
            }
            HealthCheck::LinearizableRead => {
                let member_health = self.shared.diversion.health();
                match member_health.problem() {
                    // Wait for the read, as etcd does, instead of failing immediately. Otherwise a
                    // brief loss of quorum would make a load balancer drop all members.
                    Some(problem) if member_health == lifecycle::ServingHealth::Partitioned => self
                        .probe_read(ReadConsistency::Linearizable)
                        .await
                        .map_err(|_| HealthCheckFailure::Unhealthy(problem)),
                    Some(problem) if !member_health.is_ready() => {
                        Err(HealthCheckFailure::Unhealthy(problem))
                    }
                    _ => self.probe_read(ReadConsistency::Linearizable).await,
                }
            }
            HealthCheck::NonLearner => {
                let is_learner = self.shared.unavailable_reason(Requirements::VOTER)
                    == Some(UnavailableReason::Learner);
                if is_learner { Err(HealthCheckFailure::Learner) } else { Ok(()) }
            }
            HealthCheck::SerializableRead => self.probe_read(ReadConsistency::Serializable).await,
        }
    }

    /// Returns the reason that `/health` reports for an unhealthy member, or `None` if the member
    /// is healthy.
    async fn health_problem(&self, query: &QueryString) -> Option<String> {
        // Older kubelets use the serializable check as a liveness probe. A member that is out of
        // service (its data is corrupt) passes this check, because it still votes, and a restart
        // would take that vote away from the cluster.
        let is_serializable = query.values("serializable").next() == Some("true");
        let unavailable_reason = self.shared.unavailable_reason(if is_serializable {
            Requirements::DATA
        } else {
            Requirements::LINEARIZABLE
        });
        if unavailable_reason == Some(UnavailableReason::OutOfService) {
            return (!is_serializable).then(|| error::http_body(&error::out_of_service()));
        }
        let alarms = Arc::clone(&self.shared.keyspace.published().alarms);
        for alarm in alarms.of(AlarmType::None) {
            let name =
                AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
            if !is_excluded(query, name) {
                return Some(format!("ALARM {name}"));
            }
        }
        let consistency = if is_serializable {
            ReadConsistency::Serializable
        } else {
            ReadConsistency::Linearizable
        };
        match unavailable_reason {
            // This endpoint is unauthenticated, so it reports only the kind of fault.
            Some(UnavailableReason::Journal(fault)) => Some(format!("JOURNAL ERROR:{fault}")),
            Some(UnavailableReason::NoLeader) => Some("RAFT NO LEADER".to_owned()),
            _ => self
                .probe_read(consistency)
                .await
                .err()
                .map(|failure| format!("RANGE ERROR:{failure}")),
        }
    }

    /// Reads at most one key, to check that reads work.
    async fn probe_read(&self, consistency: ReadConsistency) -> Result<(), HealthCheckFailure> {
        let read = async {
            if consistency == ReadConsistency::Linearizable {
                self.shared.linearize().await?;
            }
            let request = RangeRequest { keys_only: true, limit: 1, ..RangeRequest::default() };
            self.shared.read(move |state| read::range(state, &request)).await
        };
        match read.await {
            Ok(_) => Ok(()),
            Err(status) => Err(HealthCheckFailure::Status(status)),
        }
    }
}

/// How up to date a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadConsistency {
    /// The read sees all writes that completed before it started.
    Linearizable,
    /// The read may be stale.
    Serializable,
}

/// Returns whether the query string excludes the check or alarm with this name.
fn is_excluded(query: &QueryString, name: &str) -> bool {
    query.values("exclude").any(|value| value == name)
}
