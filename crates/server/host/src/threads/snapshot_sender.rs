//! Sends a Raft snapshot in the cheapest format that the receiver accepts: an image (a copy of the
//! engine's files), key-value records, or a database file for etcd.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use backend::{Fault, Records, Table};
use bytes::Bytes;
use hosting::SnapshotEncoder;
use machine::Snapshot;
use node::Event;
use parking_lot::Mutex;
use state::Published;
use tokio::runtime::Handle as Runtime;
use tokio::sync::{RwLock, watch};
use tracing::{error, info, warn};
use transport::{CallError, Source, UnreadableSnapshot};
use units::{NodeId, Term};

use crate::disks::{ImageSnapshots, SharedStores, snapshot_for_etcd};
use crate::latest::LatestState;
use crate::monitoring::Metrics;
use crate::peers::{PeerNetwork, SnapshotPurpose};
use crate::policy::ClusterPolicy;
use crate::queues::WorkQueues;
use crate::shutdown::Shutdown;

/// The delay before a failed snapshot is retried. Without it, the leader would retry in a tight
/// loop when a peer without disk space rejects each snapshot immediately.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A warning is logged if a peer needs another snapshot within this time of the last one, because
/// it has then failed to catch up.
const REPEAT_WARNING_WINDOW: Duration = Duration::from_secs(60);

/// Chooses the format of each outgoing snapshot, starts its transfer, and reports the result to the
/// node.
pub(crate) struct SnapshotSender {
    pub(crate) images: Arc<ImageSnapshots>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) runtime: Runtime,
    /// The state from which each peer's latest snapshot was taken. Images and database files are
    /// built from it. The reference is weak, and the snapshot's record source keeps the state
    /// alive.
    pub(crate) states: Mutex<BTreeMap<NodeId, Weak<Published>>>,
    /// When each peer's last snapshot arrived.
    pub(crate) arrived_at: Mutex<BTreeMap<NodeId, Instant>>,
    /// The peer whose snapshot last failed because this member could not read its own data. A
    /// change triggers a leadership transfer.
    pub(crate) failed_receiver: watch::Sender<Option<NodeId>>,
    /// The damage that reading a snapshot has found in this member's data. The member stops once
    /// the cluster can do without it.
    pub(crate) damage: watch::Sender<Option<Fault>>,
    /// Read-locked by each task that is querying a peer for the formats that it accepts. Such a
    /// task owns a snapshot, which keeps the engine open, so `close` waits for it.
    pub(crate) negotiations: Arc<RwLock<()>>,
}

impl SnapshotSender {
    pub(crate) fn record_source_state(&self, to: NodeId, published: &Arc<Published>) {
        let mut states = self.states.lock();
        states.retain(|_, state| state.strong_count() > 0);
        states.insert(to, Arc::downgrade(published));
    }

    /// Starts the transfer. The node receives [`Event::SnapshotSent`] when it has finished or
    /// failed.
    pub(crate) fn send(self: &Arc<Self>, to: NodeId, header: Bytes, records: Snapshot) {
        let term = self.latest.leader_status().leadership.term;
        if self.images.format().is_none() || self.peers.etcd_release(to).is_some() {
            return self.start_transfer(to, term, (header, records), "");
        }
        // This fails only during shutdown, because only `close` takes the lock exclusively.
        let Ok(negotiation_guard) = Arc::clone(&self.negotiations).try_read_owned() else { return };
        let this = Arc::clone(self);
        self.runtime.spawn(async move {
            let snapshot: (Bytes, Snapshot) = (header, records);
            match this.peers.features_of(to).await {
                // The peer may be starting. Fail and retry rather than fall back to records, which
                // take many times longer than an image.
                Err(error @ CallError::Unreachable) => {
                    drop(snapshot);
                    this.metrics.snapshots_sent.begin(to);
                    this.metrics.snapshots_sent.end(to, false);
                    this.log_and_report_failure(to, &error);
                }
                Ok(Some(features)) => {
                    this.start_transfer(to, term, snapshot, &features.image_format)
                }
                Ok(None) | Err(_) => this.start_transfer(to, term, snapshot, ""),
            }
            drop(negotiation_guard);
        });
    }

    /// Waits for the tasks that are querying peers. After that, the only remaining snapshots are
    /// those in `PeerNetwork`. The member must have stopped.
    pub(crate) async fn close(&self) {
        debug_assert!(
            self.shutdown.has_stopped(),
            "the member must stop before the snapshot sender is closed"
        );
        drop(self.negotiations.write().await);
    }

    pub(crate) fn report_arrival(&self, to: NodeId) {
        self.arrived_at.lock().insert(to, Instant::now());
        self.queues.post(Event::SnapshotSent { to, arrived: true });
    }

    /// Reports a failure to the node after a delay, which spaces out its retries.
    pub(crate) fn report_failure(&self, to: NodeId) {
        let queues = Arc::clone(&self.queues);
        self.shutdown.spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            queues.post(Event::SnapshotSent { to, arrived: false });
        });
    }

    fn log_and_report_failure(&self, to: NodeId, error: &dyn std::error::Error) {
        warn!("remote-peer-id" = %to, "error" = %error, "failed to send database snapshot");
        self.report_failure(to);
    }

    /// Encodes the snapshot and passes it to the transport. `image_format` is the image format that
    /// the peer accepts, and is empty if it accepts none.
    fn start_transfer(
        &self,
        to: NodeId,
        term: Term,
        snapshot: (Bytes, Snapshot),
        image_format: &str,
    ) {
        // The peer is already receiving a copy of the data, to repair its own. The node retries
        // later.
        if self.peers.is_sending_snapshot(to) {
            return self.report_failure(to);
        }
        let (header, content) = match self.encode(to, snapshot, image_format) {
            Ok(snapshot) => snapshot,
            Err(error) => return self.log_and_report_failure(to, &error),
        };
        let format = if ImageSnapshots::is_image(&header) { "files" } else { "records" };
        info!("remote-peer-id" = %to, "format" = format, "sending database snapshot");
        self.metrics.snapshots_sent.begin(to);
        if self.arrived_at.lock().remove(&to).is_some_and(|at| at.elapsed() < REPEAT_WARNING_WINDOW)
        {
            warn!(
                "remote-peer-id" = %to,
                "advice" = "if this repeats, its link is too slow for the writes, or this disk is \
                    too small to keep their log during a transfer",
                "peer needs another snapshot right after the last one"
            );
        }
        let latest = Arc::clone(&self.latest);
        let failed_receiver = self.failed_receiver.clone();
        let content = Box::new(LeaderSnapshotSource { content, to, term, latest, failed_receiver });
        if !self.peers.send_snapshot(to, (header, content), SnapshotPurpose::CatchUp) {
            self.metrics.snapshots_sent.end(to, false);
            self.report_failure(to);
        }
    }

    fn encode(
        &self,
        to: NodeId,
        snapshot: (Bytes, Snapshot),
        image_format: &str,
    ) -> Result<(Bytes, Box<dyn Source>), UnreadableSnapshot> {
        let state = self.states.lock().remove(&to).and_then(|state| state.upgrade());
        if state.as_ref().is_some_and(|state| state.out_of_service().is_some()) {
            return Err(UnreadableSnapshot("this member is out of service".into()));
        }
        if self.peers.etcd_release(to).is_none() {
            let image = state
                .and_then(|published| self.images.export(&published, &snapshot.0, image_format));
            let (header, records) = image.unwrap_or(snapshot);
            let records = Box::new(DamageReporter { records, damage: self.damage.clone() });
            return Ok((
                header,
                Box::new(SnapshotEncoder::new(self.stores.pace.paced_records(records))),
            ));
        }
        // The peer runs etcd. It can use only a state from a time when the cluster was mixed.
        let not_mixed = || UnreadableSnapshot("it was taken in an etcdd-only cluster".into());
        let state = state
            .filter(|state| ClusterPolicy::of(state).admitted_etcd.is_some())
            .ok_or_else(not_mixed)?;
        let state = Arc::new(self.stores.pace.awaited_state(&state));
        snapshot_for_etcd((self.latest.identity.node, to), &snapshot.0, state, &self.shutdown)
    }
}

/// Reports the damage that reading these records finds.
struct DamageReporter {
    records: Snapshot,
    damage: watch::Sender<Option<Fault>>,
}

impl Records for DamageReporter {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        self.records.next().inspect_err(|fault| {
            if matches!(fault, Fault::Corrupt { .. }) {
                self.damage.send_replace(Some(fault.clone()));
            }
        })
    }
}

/// Wraps the data of a leader's snapshot, in any format. It aborts the transfer when the term
/// changes. If the data cannot be read, it triggers a leadership transfer.
struct LeaderSnapshotSource {
    content: Box<dyn Source>,
    to: NodeId,
    term: Term,
    latest: Arc<LatestState>,
    failed_receiver: watch::Sender<Option<NodeId>>,
}

impl Source for LeaderSnapshotSource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        // After a term change, the peer would discard this snapshot. Abort the transfer, because
        // the peer cannot accept a snapshot from the next leader until this one ends.
        if self.latest.leader_status().leadership.term > self.term {
            return Err(UnreadableSnapshot("the leader has changed".into()));
        }
        self.content.next().inspect_err(|cause| {
            error!(
                "error" = cause.0,
                "this member cannot read its snapshot, so another voter should send one"
            );
            self.failed_receiver.send_replace(Some(self.to));
        })
    }
}
