//! Sets up the proxy's leasing layer, the equivalent of etcd's `leasing` package.
//!
//! The layer takes ownership of the keys that clients read, and then serves them from memory. It
//! records its ownership in *leasing keys*, and a writer must revoke that ownership first. A
//! *session* is the period during which the layer keeps its lease alive and can own keys.

use std::time::Duration;

use layers::KeyOwner;
use services::Services;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

/// The delay before a failed session is restarted. It is longer than a leader election.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Wraps `services` in the leasing layer, with leasing keys under `prefix`. Returns them unchanged
/// if `prefix` is empty.
pub(crate) fn with_leasing(services: Services, prefix: &str) -> (Services, Option<KeyOwner>) {
    if prefix.is_empty() {
        return (services, None);
    }
    let (services, owner) = layers::leasing(services, prefix.as_bytes());
    // Run locks and elections on top of this layer, because the cluster's own services would write
    // owned keys without first revoking the ownership.
    (concurrency::over(services), Some(owner))
}

/// Runs leasing sessions, starting a new one after each failure, until `stop` is true.
pub(crate) async fn run_sessions(owner: Option<KeyOwner>, mut stop: watch::Receiver<bool>) {
    let Some(mut owner) = owner else { return };
    let mut last_error = String::new();
    while let Err(status) = owner.run_session(stopped(&mut stop)).await {
        // Log only when the error changes: with authentication enabled, every session fails in the
        // same way.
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
    // A dropped sender also counts as a stop.
    let _ = stop.wait_for(|stop| *stop).await;
}
