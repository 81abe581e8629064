//! Adds the layer for leasing keys, and runs its sessions.

use std::time::Duration;

use layers::KeyOwner;
use services::Services;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

/// The pause after a session has failed. It is longer than an election.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The services with leasing keys below `prefix`; the same services if it is empty.
pub(crate) fn with_leasing(services: Services, prefix: &str) -> (Services, Option<KeyOwner>) {
    if prefix.is_empty() {
        return (services, None);
    }
    let (services, owner) = layers::leasing(services, prefix.as_bytes());
    // The cluster's own services for locks and elections would write keys that have an owner.
    (concurrency::with_locks_and_elections(services), Some(owner))
}

/// Runs one session after another, until `stop` is true.
pub(crate) async fn run_sessions(owner: Option<KeyOwner>, mut stop: watch::Receiver<bool>) {
    let Some(mut owner) = owner else { return };
    let mut last_error = String::new();
    while let Err(status) = owner.run_session(stopped(&mut stop)).await {
        // While authentication is enabled, each session fails in the same way.
        if last_error != status.message() {
            last_error = status.message().to_owned();
            warn!("error" = last_error, "leasing session failed; reads go to the cluster");
        }
        if timeout(RETRY_DELAY, stopped(&mut stop)).await.is_ok() {
            break;
        }
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A sender that is gone also stops the proxy.
    let _ = stop.wait_for(|stop| *stop).await;
}
