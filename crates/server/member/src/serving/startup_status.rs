//! Reports what a starting member is waiting for, in the log and on the health endpoints.

use std::time::Duration;

use axum::http::StatusCode;
use lifecycle::WaitReason;
use listen::StartupGate;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// How long startup may take before the member logs a warning, and fails pending health checks. A
/// cluster's first election takes less time, so a script that checks the health only once, right
/// after startup, still succeeds.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The interval at which the warning is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// Publishes the reason why a member is not serving yet.
pub(super) struct StartupStatus {
    peer_urls: Vec<String>,
    started_at: Instant,
    /// The reason that the client URLs report; `None` once the member has joined its cluster.
    client_wait_reason: watch::Sender<Option<String>>,
    /// The reason that the metrics URLs report; `None` once the member runs and serves its own
    /// health endpoints.
    metrics_wait_reason: watch::Sender<Option<String>>,
    /// Advice for the operator, which is logged together with the reason.
    remedy: watch::Sender<Option<&'static str>>,
    _logging: JoinSet<()>,
}

impl StartupStatus {
    pub(super) fn new(peer_urls: Vec<String>) -> Self {
        let channel = || watch::Sender::new(Some(WaitReason::OpeningData.to_string()));
        let client_wait_reason = channel();
        let remedy = watch::Sender::new(None);
        let mut logging = JoinSet::new();
        logging.spawn(log_until_joined(client_wait_reason.subscribe(), remedy.subscribe()));
        let started_at = Instant::now();
        let metrics_wait_reason = channel();
        Self {
            peer_urls,
            started_at,
            client_wait_reason,
            metrics_wait_reason,
            remedy,
            _logging: logging,
        }
    }

    /// Updates the reason. Passing `None` lets client connections through.
    pub(super) fn set_reason(&self, wait_reason: Option<&WaitReason>) {
        let text = wait_reason.map(|wait_reason| wait_reason.describe(&self.peer_urls));
        self.remedy.send_replace(wait_reason.and_then(WaitReason::remedy));
        self.metrics_wait_reason.send_modify(|current| *current = current.take().and(text.clone()));
        self.client_wait_reason.send_replace(text);
    }

    /// Lets connections to the metrics URLs through.
    pub(super) fn mark_running(&self) {
        self.metrics_wait_reason.send_replace(None);
    }

    /// Subscribes to the reason, for the health endpoints of a member that runs but has not joined
    /// yet.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.client_wait_reason.subscribe()
    }

    pub(super) fn for_clients(&self) -> StartupGate {
        let grace_period = |path: &str| match path {
            "/livez" => Some(Duration::ZERO),
            "/health" | "/readyz" => Some(GRACE_PERIOD),
            _ => None,
        };
        StartupGate {
            waiting_for: self.client_wait_reason.subscribe(),
            started_at: self.started_at,
            respond_after: grace_period,
            response: health_response,
        }
    }

    pub(super) fn for_metrics(&self) -> StartupGate {
        StartupGate { waiting_for: self.metrics_wait_reason.subscribe(), ..self.for_clients() }
    }
}

/// Builds the response to a health check during startup. `/livez` succeeds, so that no supervisor
/// restarts a member that is only waiting.
fn health_response(path: &str, wait_reason: &str) -> (StatusCode, String) {
    let text = match path {
        "/livez" => return (StatusCode::OK, "ok\n".to_owned()),
        "/health" => {
            format!(
                "{{\"health\":\"false\",\"reason\":{}}}\n",
                serde_json::Value::from(wait_reason)
            )
        }
        _ => format!("[-]started failed: {wait_reason}\n"),
    };
    (StatusCode::SERVICE_UNAVAILABLE, text)
}

async fn log_until_joined(
    wait_reason: watch::Receiver<Option<String>>,
    remedy: watch::Receiver<Option<&'static str>>,
) {
    sleep(GRACE_PERIOD).await;
    loop {
        let Some(reason) = wait_reason.borrow().clone() else { return };
        warn!("reason" = reason, "remedy" = *remedy.borrow(), "not serving clients yet");
        sleep(LOG_INTERVAL).await;
    }
}
