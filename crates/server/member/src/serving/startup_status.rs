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
    until_joined: watch::Sender<Option<String>>,
    /// The reason that the metrics URLs report; `None` once the member runs and serves its own
    /// health endpoints.
    until_running: watch::Sender<Option<String>>,
    /// Advice for the operator, which is logged together with the reason.
    remedy: watch::Sender<Option<&'static str>>,
    _logging: JoinSet<()>,
}

impl StartupStatus {
    pub(super) fn new(peer_urls: Vec<String>) -> Self {
        let channel = || watch::Sender::new(Some(WaitReason::OpeningData.to_string()));
        let (until_joined, remedy, mut logging) =
            (channel(), watch::Sender::new(None), JoinSet::new());
        logging.spawn(log_until_joined(until_joined.subscribe(), remedy.subscribe()));
        let (started_at, until_running) = (Instant::now(), channel());
        Self { peer_urls, started_at, until_joined, until_running, remedy, _logging: logging }
    }

    /// Updates the reason. Passing `None` lets client connections through.
    pub(super) fn set_reason(&self, wait: Option<&WaitReason>) {
        let text = wait.map(|wait| wait.describe(&self.peer_urls));
        self.remedy.send_replace(wait.and_then(WaitReason::remedy));
        self.until_running.send_modify(|current| *current = current.take().and(text.clone()));
        self.until_joined.send_replace(text);
    }

    /// Lets connections to the metrics URLs through.
    pub(super) fn mark_running(&self) {
        self.until_running.send_replace(None);
    }

    /// Subscribes to the reason, for the health endpoints of a member that runs but has not joined
    /// yet.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.until_joined.subscribe()
    }

    pub(super) fn for_clients(&self) -> StartupGate {
        let grace_period = |path: &str| match path {
            "/livez" => Some(Duration::ZERO),
            "/health" | "/readyz" => Some(GRACE_PERIOD),
            _ => None,
        };
        StartupGate {
            waiting_for: self.until_joined.subscribe(),
            started_at: self.started_at,
            respond_after: grace_period,
            response: health_response,
        }
    }

    pub(super) fn for_metrics(&self) -> StartupGate {
        StartupGate { waiting_for: self.until_running.subscribe(), ..self.for_clients() }
    }
}

/// Builds the response to a health check during startup. `/livez` succeeds, so that no supervisor
/// restarts a member that is only waiting.
fn health_response(path: &str, wait: &str) -> (StatusCode, String) {
    let text = match path {
        "/livez" => return (StatusCode::OK, "ok\n".to_owned()),
        "/health" => {
            format!("{{\"health\":\"false\",\"reason\":{}}}\n", serde_json::Value::from(wait))
        }
        _ => format!("[-]started failed: {wait}\n"),
    };
    (StatusCode::SERVICE_UNAVAILABLE, text)
}

async fn log_until_joined(
    wait: watch::Receiver<Option<String>>,
    remedy: watch::Receiver<Option<&'static str>>,
) {
    sleep(GRACE_PERIOD).await;
    loop {
        let Some(reason) = wait.borrow().clone() else { return };
        warn!("reason" = reason, "remedy" = *remedy.borrow(), "not serving clients yet");
        sleep(LOG_INTERVAL).await;
    }
}
