//! The transport, the peers that it connects to, and questions to them.

pub(crate) mod first_election;
pub(crate) mod probing;
mod rpc;
mod server_names;
mod snapshots;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hosting::{RequestIdGenerator, Waiters};
use parking_lot::Mutex;
use state::{Level, Members, Published, Version};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;
use tracing::info;
use transport::{CallError, Peer, Source, Standing, Transport};
use units::{Index, NodeId};
use upkeep::peer_rpc::PeerFeatures;

use crate::latest::LatestState;
use crate::policy::ClusterPolicy;

/// How often the connections of a transport are compared that does not report their changes.
const CONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The peers of a member, and how they are reached.
pub(crate) struct PeerNetwork {
    /// This member, which is no peer of itself.
    pub(crate) node: NodeId,
    latest: Arc<LatestState>,
    ids: Arc<RequestIdGenerator>,
    routes: Mutex<TransportState>,
    /// Has a receiver until the transport is dropped.
    in_use: watch::Sender<()>,
    /// Changes whenever a peer may have connected or disconnected.
    connections: watch::Sender<()>,
    /// Calls to other members that wait for an answer.
    pub(crate) calls: Waiters<Result<Bytes, CallError>>,
    /// The snapshots that are being sent.
    snapshots: Mutex<BTreeMap<NodeId, (SnapshotPurpose, Arc<SnapshotTransfer>)>>,
    transfer_started: Notify,
    /// The last response of each member about its features.
    features: Mutex<BTreeMap<NodeId, Option<PeerFeatures>>>,
    /// How many frames of peers were rejected before they reached the node.
    frames_rejected: AtomicU64,
    /// Whether the cluster is open for etcd, for threads that must not wait for a lock.
    is_mixed_cluster: AtomicBool,
}

/// What a snapshot is sent for.
pub(crate) enum SnapshotPurpose {
    CatchUp,
    /// With the channel for whether the copy has arrived.
    Repair(oneshot::Sender<bool>),
}

/// The transport, with a guard that is dropped after it.
pub(crate) struct SharedTransport {
    transport: Arc<dyn Transport>,
    _in_use: watch::Receiver<()>,
}

impl Deref for SharedTransport {
    type Target = dyn Transport;

    fn deref(&self) -> &Self::Target {
        &*self.transport
    }
}

#[derive(Default)]
struct TransportState {
    /// `None` before the member has started, and once it has stopped.
    transport: Option<Arc<SharedTransport>>,
    /// Every peer that was named and not removed. One that is missing in the applied list of
    /// members stays: it may be in a later list that this member has not applied yet.
    peers: BTreeMap<NodeId, Peer>,
    members: Option<Arc<Members>>,
    /// The standing that the transport knows.
    local_status: Standing,
}

/// A snapshot that is being sent.
pub(crate) struct SnapshotTransfer {
    /// The error is the reason for which it was aborted.
    content: Mutex<Result<Box<dyn Source>, &'static str>>,
    /// See [`Source::is_urgent`].
    pub(crate) is_urgent: AtomicBool,
    /// The fewest obsolete bytes that the engine has had during the transfer.
    pub(crate) obsolete_bytes_min: AtomicU64,
}

impl SnapshotTransfer {
    /// Drops the content and its view at once. The transport fails with its next read.
    pub(crate) fn abort(&self, reason: &'static str) {
        *self.content.lock() = Err(reason);
    }
}

impl PeerNetwork {
    pub(crate) fn new(latest: Arc<LatestState>, ids: Arc<RequestIdGenerator>) -> Self {
        Self {
            node: latest.identity.node,
            latest,
            ids,
            routes: Mutex::default(),
            in_use: watch::Sender::new(()),
            connections: watch::Sender::new(()),
            calls: Waiters::new(),
            snapshots: Mutex::default(),
            transfer_started: Notify::new(),
            features: Mutex::default(),
            frames_rejected: AtomicU64::new(0),
            is_mixed_cluster: AtomicBool::new(false),
        }
    }

    /// The transport, while the member runs. A stop waits for it, so no `await` may hold it.
    pub(crate) fn transport(&self) -> Option<Arc<SharedTransport>> {
        self.routes.lock().transport.clone()
    }

    /// Starts to use the transport, with these peers.
    pub(crate) fn connect(&self, transport: Arc<dyn Transport>, peers: Vec<Peer>) {
        let local_status = local_status(&self.latest.published());
        let mut routes = self.routes.lock();
        assert!(routes.transport.is_none(), "member {} already has a transport", self.node);
        peers.iter().for_each(|peer| self.log_peer_change(None, peer));
        routes.peers = peers.into_iter().map(|peer| (peer.id, peer)).collect();
        routes.transport =
            Some(Arc::new(SharedTransport { transport, _in_use: self.in_use.subscribe() }));
        self.set_local_status(&mut routes, local_status);
        routes.update_transport();
    }

    /// Stops using the transport: nothing is sent or received any more.
    pub(crate) fn disconnect(&self) {
        self.calls.close(|| Err(CallError::NoAnswer));
        let transport = self.routes.lock().transport.take();
        drop(transport);
        self.note_connection_change();
    }

    /// After [`disconnect`](Self::disconnect), waits until no thread has the transport.
    pub(crate) async fn wait_for_transport_drop(&self) {
        self.in_use.closed().await;
    }

    /// Whether the cluster is open for etcd.
    pub(crate) fn is_mixed_cluster(&self) -> bool {
        self.is_mixed_cluster.load(Ordering::Relaxed)
    }

    /// Tells the transport if the standing has changed, or if members were added, moved or removed.
    pub(crate) fn update(&self, published: &Published) {
        let (members, local_status) = (&published.members, local_status(published));
        let mut routes = self.routes.lock();
        if routes.local_status != local_status {
            self.set_local_status(&mut routes, local_status);
        }
        // This function runs after each group of entries, but members seldom change.
        if routes.members.as_ref().is_some_and(|known| Arc::ptr_eq(known, members)) {
            return;
        }
        routes.members = Some(Arc::clone(members));
        for (id, member) in &members.current {
            if *id != self.node {
                let peer = Peer { id: *id, urls: member.peer_urls.clone() };
                self.log_peer_change(routes.peers.get(id), &peer);
                routes.peers.insert(*id, peer);
            }
        }
        for id in members.removed.iter().filter(|id| routes.peers.remove(id).is_some()) {
            info!(
                "local-member-id" = %self.node,
                "removed-remote-peer-id" = %id,
                "removed remote peer"
            );
        }
        routes.update_transport();
        self.note_connection_change();
    }

    /// A channel that changes whenever a peer may have connected or disconnected.
    pub(crate) fn watch_connections(&self) -> watch::Receiver<()> {
        self.connections.subscribe()
    }

    pub(crate) fn note_connection_change(&self) {
        self.connections.send_replace(());
    }

    /// Waits until the condition holds. It is checked after each change of the connections or of
    /// the members.
    pub(crate) async fn wait_for_connections(&self, condition: impl Fn() -> bool) {
        let mut connections = self.watch_connections();
        while !condition() && connections.changed().await.is_ok() {}
    }

    /// Finds the changes of connections for a transport that does not
    /// [report](Transport::reports_connections) them. Returns at once for all others.
    pub(crate) async fn poll_connections(&self) {
        let mut previous = Vec::new();
        while self.transport().is_some_and(|transport| !transport.reports_connections()) {
            let mut connected: Vec<NodeId> = self.routes.lock().peers.keys().copied().collect();
            connected.retain(|id| self.is_connected(*id));
            if connected != previous {
                previous = connected;
                self.note_connection_change();
            }
            sleep(CONNECTION_POLL_INTERVAL).await;
        }
    }

    /// For how long the peer has been connected; `None` if it is not connected.
    pub(crate) fn connected_for(&self, peer: NodeId) -> Option<Duration> {
        self.transport()?.connected(peer)
    }

    /// Whether the member is connected. This member counts as connected.
    pub(crate) fn is_connected(&self, member: NodeId) -> bool {
        self.count_connected(&[member], Duration::ZERO) > 0
    }

    /// How many of the members have been connected for at least this long. This member counts as
    /// connected.
    pub(crate) fn count_connected(&self, members: &[NodeId], duration_min: Duration) -> usize {
        let transport = self.transport();
        let is_connected = |id: &&NodeId| {
            let known = transport.as_ref().and_then(|transport| transport.connected(**id));
            **id == self.node || known.is_some_and(|known| known >= duration_min)
        };
        members.iter().filter(is_connected).count()
    }

    /// Counts a frame that was rejected; returns how many there are.
    pub(crate) fn count_rejected_frame(&self) -> u64 {
        self.frames_rejected.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// How many frames were rejected.
    pub(crate) fn frames_rejected(&self) -> u64 {
        self.frames_rejected.load(Ordering::Relaxed)
    }

    fn set_local_status(&self, routes: &mut TransportState, local_status: Standing) {
        routes.local_status = local_status;
        self.is_mixed_cluster.store(local_status.open_at.is_some(), Ordering::Relaxed);
        if let Some(transport) = &routes.transport {
            transport.set_standing(local_status);
        }
    }

    /// Logs, in etcd's words, that a peer is new or has other URLs.
    fn log_peer_change(&self, previous: Option<&Peer>, peer: &Peer) {
        match previous {
            None => info!(
                "local-member-id" = %self.node,
                "remote-peer-id" = %peer.id,
                "remote-peer-urls" = ?peer.urls,
                "added remote peer"
            ),
            Some(previous) if previous != peer => info!(
                "local-member-id" = %self.node,
                "updated-remote-peer-id" = %peer.id,
                "updated-remote-peer-urls" = ?peer.urls,
                "updated remote peer"
            ),
            Some(_) => {}
        }
    }
}

impl TransportState {
    fn update_transport(&self) {
        let Some(transport) = &self.transport else { return };
        transport.set_peers(&self.peers.values().cloned().collect::<Vec<_>>());
        if let Some(members) = &self.members {
            transport.set_removed(&members.removed.iter().copied().collect::<Vec<_>>());
        }
    }
}

/// What a state says about the programs that peers may run.
fn local_status(published: &Published) -> Standing {
    let mut local_status = Standing::default();
    local_status.open_at = ClusterPolicy::of(published)
        .admitted_etcd
        .map(|Version { major, minor, patch }| [major, minor, patch]);
    local_status.level = published.level.0;
    local_status.can_reopen = published.level >= Level::MIGRATION;
    local_status.floor = published.floor().map_or(Index(0), |floor| floor.index);
    local_status
}
