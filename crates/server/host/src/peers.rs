//! Owns the transport: tracks which peers exist and are connected, and sends peer RPCs and
//! snapshots to them.
//!
//! The transport also needs this member's [`MixedStatus`]: whether the cluster is mixed, and its
//! command level.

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
use transport::{CallError, MixedStatus, Peer, Source, Transport};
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
    transport_state: Mutex<TransportState>,
    /// Each [`SharedTransport`] has a receiver of this channel, so the channel closes when the
    /// transport is dropped.
    transport_in_use: watch::Sender<()>,
    /// Notified whenever a peer may have connected or disconnected.
    connection_changes: watch::Sender<()>,
    /// The outgoing peer RPCs that are waiting for a response.
    pub(crate) pending_calls: Waiters<Result<Bytes, CallError>>,
    /// The snapshots that are being sent, by receiver.
    snapshots: Mutex<BTreeMap<NodeId, (SnapshotPurpose, Arc<SnapshotTransfer>)>>,
    transfer_started: Notify,
    /// The features that each member last reported.
    features: Mutex<BTreeMap<NodeId, Option<PeerFeatures>>>,
    /// The number of Raft messages from peers that were rejected before they reached the node.
    frames_rejected: AtomicU64,
    /// Whether this is a mixed cluster with etcd. Cached here for threads that must not wait for a
    /// lock.
    is_mixed_cluster: AtomicBool,
}

/// Why a snapshot is being sent.
pub(crate) enum SnapshotPurpose {
    /// Raft sends it to a peer that is too far behind.
    CatchUp,
    /// The peer is repairing its damaged data, and needs a copy of this member's. The channel
    /// reports whether the copy has arrived.
    Repair(oneshot::Sender<bool>),
}

/// The transport, with a guard that is dropped after it. Shutdown waits for the guard, to know that
/// the transport has been dropped.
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
    /// The local status that was last passed to the transport.
    local_status: MixedStatus,
}

/// A snapshot that is being sent.
pub(crate) struct SnapshotTransfer {
    /// The snapshot's data, or the reason for which the transfer was aborted.
    content: Mutex<Result<Box<dyn Source>, &'static str>>,
    /// Whether the cluster cannot commit until this snapshot arrives. See [`Source::is_urgent`].
    pub(crate) is_urgent: AtomicBool,
    /// The lowest number of obsolete bytes that the engine has reported during the transfer. Any
    /// growth above this value is blamed on the transfer, which keeps old engine files open.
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
            transport_state: Mutex::default(),
            transport_in_use: watch::Sender::new(()),
            connection_changes: watch::Sender::new(()),
            pending_calls: Waiters::new(),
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
        self.transport_state.lock().transport.clone()
    }

    /// Starts using the transport, with these initial peers.
    pub(crate) fn connect(&self, transport: Arc<dyn Transport>, peers: Vec<Peer>) {
        let local_status = local_status(&self.latest.published());
        let mut transport_state = self.transport_state.lock();
        assert!(
            transport_state.transport.is_none(),
            "member {} already has a transport",
            self.node
        );
        peers.iter().for_each(|peer| self.log_peer_change(None, peer));
        transport_state.peers = peers.into_iter().map(|peer| (peer.id, peer)).collect();
        transport_state.transport = Some(Arc::new(SharedTransport {
            transport,
            _in_use: self.transport_in_use.subscribe(),
        }));
        self.set_local_status(&mut transport_state, local_status);
        transport_state.update_transport();
    }

    /// Stops using the transport: nothing is sent or received any more.
    pub(crate) fn disconnect(&self) {
        self.pending_calls.close(|| Err(CallError::NoAnswer));
        let transport = self.transport_state.lock().transport.take();
        drop(transport);
        self.note_connection_change();
    }

    /// After [`disconnect`](Self::disconnect), waits until no thread has the transport.
    pub(crate) async fn wait_for_transport_drop(&self) {
        self.transport_in_use.closed().await;
    }

    /// Whether this is a mixed cluster. In that case, proposals that peers forward need extra
    /// checks.
    pub(crate) fn is_mixed_cluster(&self) -> bool {
        self.is_mixed_cluster.load(Ordering::Relaxed)
    }

    /// Updates the transport from the applied state `published`: passes on a changed local status,
    /// and members that were added, removed or have new URLs.
    pub(crate) fn update(&self, published: &Published) {
        let members = &published.members;
        let local_status = local_status(published);
        let mut transport_state = self.transport_state.lock();
        if transport_state.local_status != local_status {
            self.set_local_status(&mut transport_state, local_status);
        }
        // This function runs after each batch of entries, but the membership rarely changes.
        if transport_state.members.as_ref().is_some_and(|previous| Arc::ptr_eq(previous, members)) {
            return;
        }
        transport_state.members = Some(Arc::clone(members));
        for (id, member) in &members.current {
            if *id != self.node {
                let peer = Peer { id: *id, urls: member.peer_urls.clone() };
                self.log_peer_change(transport_state.peers.get(id), &peer);
                transport_state.peers.insert(*id, peer);
            }
        }
        for id in members.removed.iter().filter(|id| transport_state.peers.remove(id).is_some()) {
            info!(
                "local-member-id" = %self.node,
                "removed-remote-peer-id" = %id,
                "removed remote peer"
            );
        }
        transport_state.update_transport();
        self.note_connection_change();
    }

    /// Subscribes to notifications that a peer may have connected or disconnected.
    pub(crate) fn watch_connections(&self) -> watch::Receiver<()> {
        self.connection_changes.subscribe()
    }

    pub(crate) fn note_connection_change(&self) {
        self.connection_changes.send_replace(());
    }

    /// Waits until `condition` holds. It is checked after each connection or membership change.
    pub(crate) async fn wait_for_connections(&self, condition: impl Fn() -> bool) {
        let mut connection_changes = self.watch_connections();
        while !condition() && connection_changes.changed().await.is_ok() {}
    }

    /// Polls for connection changes if the transport does not
    /// [report](Transport::reports_connections) them. Otherwise returns immediately.
    pub(crate) async fn poll_connections(&self) {
        let mut previous = Vec::new();
        while self.transport().is_some_and(|transport| !transport.reports_connections()) {
            let mut connected: Vec<NodeId> =
                self.transport_state.lock().peers.keys().copied().collect();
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
            let connected_for = transport.as_ref().and_then(|transport| transport.connected(**id));
            **id == self.node
                || connected_for.is_some_and(|connected_for| connected_for >= duration_min)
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

    fn set_local_status(&self, transport_state: &mut TransportState, local_status: MixedStatus) {
        transport_state.local_status = local_status;
        self.is_mixed_cluster.store(local_status.mixed_version.is_some(), Ordering::Relaxed);
        if let Some(transport) = &transport_state.transport {
            transport.set_mixed_status(local_status);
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

/// Derives the local status from the applied state. The transport uses it to decide whether peers
/// may run etcd, and which entries they may be sent.
fn local_status(published: &Published) -> MixedStatus {
    let mut local_status = MixedStatus::default();
    local_status.mixed_version = ClusterPolicy::of(published)
        .admitted_etcd
        .map(|Version { major, minor, patch }| [major, minor, patch]);
    local_status.level = published.level.0;
    // Whether the cluster can switch between mixed and etcdd-only.
    local_status.can_reopen = published.level >= Level::MIGRATION;
    // Entries up to this index must not be sent to etcd.
    local_status.floor = published.floor().map_or(Index(0), |floor| floor.index);
    local_status
}
