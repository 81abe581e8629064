//! A *standby* is a read replica in another region. It measures how far it lags, and lists itself
//! in the registry, so that the autopilot keeps it through a long partition.

use std::time::{Duration, Instant};

use config::Config;
use datadir::Parts;
use metrics::Page;
use recovery::Timeline;
use state::Level;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::warn;
use units::NodeId;
use urls::Url;

use crate::enrolment::find_members;
use crate::lineage::recorded_timeline;
use crate::pilot::Pilot;

/// The pause between two measurements of the lag, and so its resolution.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How far a standby has followed its cluster. A promotion loses all later writes, including
/// revocations.
pub struct StandbyProgress {
    /// The standby's timeline.
    pub timeline: Timeline,
    /// The index of its last Raft entry.
    pub index: u64,
    /// The peer URL of the reachable member that is furthest ahead of the standby, if any.
    pub member_ahead: Option<Url>,
}

impl StandbyProgress {
    /// Asks the standby and its `peers`, which have had a CA with one of these `fingerprints`. If
    /// the standby's member does not respond, reads its data directory.
    ///
    /// # Errors
    ///
    /// Returns an error if the data directory cannot be read.
    pub async fn find(
        config: &Config,
        peers: &[Url],
        fingerprints: &[String],
    ) -> Result<Self, datadir::Error> {
        let storage = &config.storage;
        let timeline = recorded_timeline(&storage.data_dir)?;
        // After the loss of a site, it is normal that no peer responds.
        let mut members = find_members(peers, fingerprints).await.unwrap_or_default();
        members.retain(|(_, info)| info.lineage.timeline == timeline.id);
        let index = match members
            .iter()
            .find(|(url, _)| config.peers.advertise_urls.iter().any(|own| own == url))
        {
            Some((_, own)) => own.applied_index,
            None => {
                let wal_dir = storage.wal_dir.as_deref();
                datadir::last_index(&Parts::compiled_in(), &storage.data_dir, wal_dir)?.0
            }
        };
        members.retain(|(_, info)| info.applied_index > index);
        let member_ahead = members.into_iter().max_by_key(|(_, info)| info.applied_index);
        Ok(Self { timeline, index, member_ahead: member_ahead.map(|(url, _)| url) })
    }
}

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
