//! Owns the transport: tracks which peers exist and are connected, and sends peer RPCs and
//! snapshots to them.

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

/// How often connections are polled, for a transport that does not report connection changes.
const CONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A member's peers, and the transport that reaches them.
pub(crate) struct PeerNetwork {
    /// The ID of the local member, which is not its own peer.
    pub(crate) node: NodeId,
    latest: Arc<LatestState>,
    ids: Arc<RequestIdGenerator>,
    routes: Mutex<TransportState>,
    /// Has a receiver for as long as any thread holds the transport.
    in_use: watch::Sender<()>,
    /// Notified whenever a peer may have connected or disconnected.
    connections: watch::Sender<()>,
    /// The outgoing peer RPCs that are waiting for a response.
    pub(crate) calls: Waiters<Result<Bytes, CallError>>,
    /// The snapshots that are being sent, by receiver.
    snapshots: Mutex<BTreeMap<NodeId, (SnapshotPurpose, Arc<SnapshotTransfer>)>>,
    transfer_started: Notify,
    /// The features that each member last reported.
    features: Mutex<BTreeMap<NodeId, Option<PeerFeatures>>>,
    /// The number of peer frames that were rejected before they reached the node.
    frames_rejected: AtomicU64,
    /// Whether this is a mixed cluster with etcd. Cached here for threads that must not wait for a
    /// lock.
    is_mixed_cluster: AtomicBool,
}

/// Why a snapshot is being sent.
pub(crate) enum SnapshotPurpose {
    /// Raft sends it to a peer that is too far behind.
    CatchUp,
    /// It is the copy that a peer needs for its repair. The channel reports whether it has arrived.
    Repair(oneshot::Sender<bool>),
}

/// The transport, with a guard that is dropped after it, so that shutdown can wait until it is
/// gone.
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
    /// Every peer that is known and has not been removed. A peer that is missing from the applied
    /// member list stays, because it may be in a later list that this member has not applied yet.
    peers: BTreeMap<NodeId, Peer>,
    members: Option<Arc<Members>>,
    /// The local status (cluster mode and command level) that was last given to the transport.
    local_status: Standing,
}

/// A snapshot that is being sent.
pub(crate) struct SnapshotTransfer {
    /// The snapshot's data, or the reason for which the transfer was aborted.
    content: Mutex<Result<Box<dyn Source>, &'static str>>,
    /// See [`Source::is_urgent`].
    pub(crate) is_urgent: AtomicBool,
    /// The lowest number of obsolete bytes in the engine during the transfer. Growth above it is
    /// attributed to the files that the transfer keeps open.
    pub(crate) obsolete_bytes_min: AtomicU64,
}

impl SnapshotTransfer {
    /// Drops the snapshot's data and its engine view immediately. The transport's next read fails.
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

    /// Returns the transport while the member runs. Shutdown waits for it to be dropped, so it must
    /// not be held across an `await`.
    pub(crate) fn transport(&self) -> Option<Arc<SharedTransport>> {
        self.routes.lock().transport.clone()
    }

    /// Starts using the transport, with these initial peers.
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

    /// Whether this is a mixed cluster, in which the proposals of peers need further checks.
    pub(crate) fn is_mixed_cluster(&self) -> bool {
        self.is_mixed_cluster.load(Ordering::Relaxed)
    }

    /// Passes changes in `published` on to the transport: the local status, and members that were
    /// added, removed or given new URLs.
    pub(crate) fn update(&self, published: &Published) {
        let (members, local_status) = (&published.members, local_status(published));
        let mut routes = self.routes.lock();
        if routes.local_status != local_status {
            self.set_local_status(&mut routes, local_status);
        }
        // This function runs after each batch of entries, but the membership rarely changes.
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

    /// Subscribes to notifications that a peer may have connected or disconnected.
    pub(crate) fn watch_connections(&self) -> watch::Receiver<()> {
        self.connections.subscribe()
    }

    pub(crate) fn note_connection_change(&self) {
        self.connections.send_replace(());
    }

    /// Waits until `condition` holds. It is checked after each connection or membership change.
    pub(crate) async fn wait_for_connections(&self, condition: impl Fn() -> bool) {
        let mut connections = self.watch_connections();
        while !condition() && connections.changed().await.is_ok() {}
    }

    /// Polls for connection changes if the transport does not
    /// [report](Transport::reports_connections) them. Otherwise returns immediately.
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

    /// Returns how long the peer has been connected; `None` if it is not connected.
    pub(crate) fn connected_for(&self, peer: NodeId) -> Option<Duration> {
        self.transport()?.connected(peer)
    }

    /// Whether `member` is connected. The local member counts as connected.
    pub(crate) fn is_connected(&self, member: NodeId) -> bool {
        self.count_connected(&[member], Duration::ZERO) > 0
    }

    /// Counts the `members` that have been connected for at least `duration_min`. The local member
    /// counts as connected.
    pub(crate) fn count_connected(&self, members: &[NodeId], duration_min: Duration) -> usize {
        let transport = self.transport();
        let is_connected = |id: &&NodeId| {
            let known = transport.as_ref().and_then(|transport| transport.connected(**id));
            **id == self.node || known.is_some_and(|known| known >= duration_min)
        };
        members.iter().filter(is_connected).count()
    }

    /// Counts a rejected frame, and returns the new total.
    pub(crate) fn count_rejected_frame(&self) -> u64 {
        self.frames_rejected.fetch_add(1, Ordering::Relaxed) + 1
    }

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

    /// Logs, with etcd's wording, that a peer was added or its URLs have changed.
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

/// Derives the status from which the transport decides whether peers may run etcd, and which
/// entries they may be sent.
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
