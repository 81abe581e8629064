//! A *standby* is a read replica in another region. It measures how far it lags, and lists itself
//! in the registry, so that the autopilot keeps it through a long partition.

use std::time::{Duration, Instant};

use metrics::Page;
use state::Level;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::warn;
use units::NodeId;

use crate::pilot::Pilot;

/// The pause between two measurements of the lag, and so its resolution.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Measures the lag of a standby, and keeps the registry's entry for this member up to date.
/// Returns once the member is neither a standby nor listed as one.
pub async fn maintain(pilot: Pilot) {
    let is_standby = pilot.config.cluster.is_standby;
    let own_id = pilot.handle.identity().node.0;
    let is_listed = || pilot.registry_and_members().0.standbys.contains(&own_id);
    while is_standby || is_listed() {
        // After a linearizable read, the member has every write from before its start.
        let started = Instant::now();
        let read = timeout(pilot.config.request_timeout(), pilot.handle.keyspace().linearize());
        if let Ok(Ok(())) = read.await {
            *pilot.runtime.caught_up_at.lock() = started;
            if is_listed() != is_standby
                && pilot.handle.cluster().peek(|state| state.level >= Level::STANDBYS)
                && let Err(status) = record(&pilot, own_id).await
            {
                warn!("error" = status.message(), "failed to record whether this is a standby");
            }
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// Adds the lag to `page`, if this member is a standby.
pub fn write_metrics(pilot: &Pilot, page: &mut Page) {
    if pilot.config.cluster.is_standby {
        let lag = pilot.runtime.caught_up_at.lock().elapsed();
        page.add("etcdd_standby_lag_seconds", &[], lag.as_secs_f64());
    }
}

async fn record(pilot: &Pilot, own_id: u64) -> Result<(), Status> {
    let recorded = pilot.update_registry(|registry, members| {
        registry.standbys.retain(|id| *id != own_id && members.current.contains_key(&NodeId(*id)));
        registry.standbys.extend(pilot.config.cluster.is_standby.then_some(own_id));
        Ok(())
    });
    recorded.await
}
