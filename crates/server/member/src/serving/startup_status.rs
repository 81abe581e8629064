//! Says in the log and on the health pages what a member waits for before it serves clients.

use std::time::Duration;

use axum::http::StatusCode;
use lifecycle::WaitReason;
use listen::StartupGate;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// A start that takes longer than this is logged, and fails the health checks that wait for it. The
/// first election of a cluster takes less, so a script that checks only once still sees success.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The pause between two further lines of the log.
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// What a member waits for.
pub(super) struct StartupStatus {
    peer_urls: Vec<String>,
    started_at: Instant,
    /// For the client URLs; `None` once the member has joined.
    until_joined: watch::Sender<Option<String>>,
    /// For the metrics URLs; `None` once the member runs, and has its own pages.
    until_running: watch::Sender<Option<String>>,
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

    /// Changes the wait. `None` lets the clients in.
    pub(super) fn set_reason(&self, wait: Option<&WaitReason>) {
        let text = wait.map(|wait| wait.describe(&self.peer_urls));
        self.remedy.send_replace(wait.and_then(WaitReason::remedy));
        self.until_running.send_modify(|current| *current = current.take().and(text.clone()));
        self.until_joined.send_replace(text);
    }

    /// Lets the connections to the metrics URLs in.
    pub(super) fn mark_running(&self) {
        self.until_running.send_replace(None);
    }

    /// The wait, for the pages of a running member.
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

/// A member that waits is alive, so no supervisor may restart it.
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
