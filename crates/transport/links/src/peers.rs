//! The table of a member's peers. It passes outgoing Raft messages (frames), RPCs and snapshots to
//! the right peer, and decides which callers (members that connect to this one) are admitted.
//!
//! A peer is *listed* if it is in the peer list that was passed to [`PeerTable::set_peers`]. An
//! *unlisted* member belongs to this cluster, but is not in that list yet, for example because this
//! member has not applied the entry that added it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tracing::{info, warn};
use transport::{CallError, CallTicket, Lane, Peer, Sink, Source, Traffic};
use units::NodeId;

use crate::rejected_peers::RejectedPeers;
use crate::rpc::PendingCall;
use crate::snapshot::{self, OutgoingSnapshot};
use crate::{
    ConnectionSource, HelloRejection, InboundLink, Options, PeerHello, PeerLink, QueueReader,
    RemotePeer, TrafficMeters,
};

/// The maximum number of unlisted members. Further ones are rejected until some of them have joined
/// the peer list or have disconnected.
const UNLISTED_MAX: usize = 16;

/// The transport-specific means of connecting to peers.
pub trait Dialer: Send + Sync + 'static {
    /// The connection state that the transport stores for each peer. The default value means that
    /// there has been no connection yet.
    type ConnectionState: Clone + Default + Send + Sync + 'static;
}

/// The local member's options and resources, shared by the tasks of all peers.
pub struct LocalMember<D> {
    /// This member's identity, limits and timeouts.
    pub options: Options,
    /// Connects to peers.
    pub dialer: D,
    /// Runs the tasks that serve peers.
    pub runtime: Handle,
    /// Receives everything that peers send.
    pub sink: Arc<dyn Sink>,
    /// The traffic counters of each peer.
    pub meters: TrafficMeters,
}

/// All members with which this member exchanges messages.
pub struct PeerTable<D: Dialer> {
    local: Arc<LocalMember<D>>,
    start_tasks: StartPeerFn<D>,
    maps: RwLock<PeerMaps<D>>,
    rejected_peers: Mutex<RejectedPeers>,
}

/// Starts the tasks that keep a new peer connected.
type StartPeerFn<D> = Box<dyn Fn(&RemotePeer<D>) + Send + Sync>;

struct PeerMaps<D: Dialer> {
    peers: BTreeMap<NodeId, Arc<RemotePeer<D>>>,
    /// Callers that claim to belong to this cluster, but are not in `peers`.
    unlisted: BTreeMap<NodeId, Arc<RemotePeer<D>>>,
    /// For each peer whose URLs have changed, the entry that is still connected to its old URLs.
    /// That entry stays in use until the new URLs respond, because an operator first updates the
    /// URLs in the member list, and only then restarts the member with them.
    old_urls: BTreeMap<NodeId, Arc<RemotePeer<D>>>,
    removed: BTreeSet<NodeId>,
}

impl<D: Dialer> PeerMaps<D> {
    /// Returns whether a listed or removed member is admitted, or `None` for any other caller.
    fn admission(&self, from: NodeId) -> Option<Result<(), HelloRejection>> {
        if self.removed.contains(&from) {
            return Some(Err(HelloRejection::Removed));
        }
        self.peers.contains_key(&from).then_some(Ok(()))
    }
}

impl<D: Dialer> PeerTable<D> {
    /// Creates an empty table. `start_tasks` is called for each new peer, and starts the tasks that
    /// keep it connected.
    pub fn new(
        local: LocalMember<D>,
        start_tasks: impl Fn(&RemotePeer<D>) + Send + Sync + 'static,
    ) -> Self {
        let maps = PeerMaps {
            peers: BTreeMap::new(),
            unlisted: BTreeMap::new(),
            old_urls: BTreeMap::new(),
            removed: BTreeSet::new(),
        };
        Self {
            local: Arc::new(local),
            start_tasks: Box::new(start_tasks),
            maps: RwLock::new(maps),
            rejected_peers: Mutex::default(),
        }
    }

    /// Returns the local member.
    pub fn local(&self) -> &Arc<LocalMember<D>> {
        &self.local
    }

    /// Returns the listed or unlisted peer with this ID. After a URL change, returns the entry for
    /// the old URLs for as long as the old URLs are connected and the new ones are not.
    pub fn get(&self, id: NodeId) -> Option<Arc<RemotePeer<D>>> {
        let maps = self.maps.read();
        let remote = maps.peers.get(&id).or_else(|| maps.unlisted.get(&id)).cloned();
        let Some(previous) = maps.old_urls.get(&id) else { return remote };
        let is_connected = |remote: &Arc<RemotePeer<D>>| remote.link.is_dialed();
        if is_connected(previous) && !remote.as_ref().is_some_and(is_connected) {
            return Some(Arc::clone(previous));
        }
        drop(maps);
        self.maps.write().old_urls.remove(&id);
        remote
    }

    /// See [`transport::Transport::send`].
    pub fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        let is_sendable = frame.len() <= self.local.options.frame_bytes_max;
        if !is_sendable {
            warn!(
                "remote-peer-id" = %to,
                "bytes" = frame.len(),
                "dropped a frame that exceeds the size limit"
            );
        }
        let remote = self.get(to).filter(|_| is_sendable);
        if !remote.is_some_and(|remote| remote.link.push(lane, frame)) {
            self.local.sink.unreachable(to);
        }
    }

    /// See [`transport::Transport::call`]. `send` sends the request and returns the response.
    pub fn call<F>(
        &self,
        to: NodeId,
        ticket: CallTicket,
        request: Bytes,
        send: impl FnOnce(Arc<PeerLink<D>>, Bytes) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<Bytes, CallError>> + Send,
    {
        // If the peer is unknown, dropping `pending` reports it as unreachable.
        let pending = PendingCall::new(Arc::clone(&self.local.sink), ticket);
        if let Some(remote) = self.get(to) {
            remote.spawn_call(pending, request, send);
        }
    }

    /// See [`transport::Transport::send_snapshot`]. `transmit` makes one attempt, and returns the
    /// content length.
    pub fn send_snapshot<F>(
        &self,
        to: NodeId,
        header: Bytes,
        source: Box<dyn Source>,
        transmit: impl Fn(Arc<PeerLink<D>>, OutgoingSnapshot) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<u64, snapshot::TransferError>> + Send,
    {
        match self.get(to) {
            Some(remote) => {
                snapshot::send(&remote, OutgoingSnapshot::new(header, source), transmit)
            }
            None => self.local.sink.snapshot_sent(to, false),
        }
    }

    /// See [`transport::Transport::connected`].
    pub fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.get(peer)?.link.connected_for()
    }

    /// See [`transport::Transport::is_inbound_only`].
    pub fn is_inbound_only(&self, peer: NodeId) -> bool {
        self.get(peer).is_some_and(|remote| remote.link.is_inbound_only())
    }

    /// Registers a connection that the peer has opened, as a fallback for when dialing the peer
    /// fails.
    ///
    /// Returns a guard that keeps the connection registered, and a stream of outgoing frames for
    /// each lane, indexed by `Lane as usize`. These streams end when a newer connection replaces
    /// this one, or when the peer is removed or changes its URLs. Returns `None` unless the caller
    /// is a listed peer and `source` is trusted.
    pub async fn register_inbound(
        &self,
        from: NodeId,
        source: ConnectionSource,
    ) -> Option<(InboundLink<D>, [QueueReader; Lane::ALL.len()])> {
        // An unlisted member supplied its own URLs, so they prove nothing.
        let remote = self.maps.read().peers.get(&from).cloned()?;
        source.is_trusted_for(&remote.link.peer.urls).await.then(|| remote.link.attach_inbound())
    }

    /// See [`transport::Transport::traffic`].
    pub fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.local.meters.traffic(peer)
    }

    /// See [`transport::Transport::set_peers`].
    pub fn set_peers(&self, peers: &[Peer]) {
        let mut maps = self.maps.write();
        let mut previous = std::mem::take(&mut maps.peers);
        for peer in peers.iter().filter(|peer| peer.id != self.local.options.id) {
            // An unlisted member that becomes a peer keeps its connections, so that frames in
            // flight are not lost.
            let existing = previous.remove(&peer.id).or_else(|| maps.unlisted.remove(&peer.id));
            let remote = match existing {
                Some(remote) if remote.link.peer == *peer => remote,
                replaced => {
                    let remote = self.start_peer(peer.clone(), replaced.as_deref());
                    let still_connected = replaced.filter(|previous| previous.link.is_dialed());
                    maps.old_urls.extend(still_connected.map(|previous| (peer.id, previous)));
                    remote
                }
            };
            maps.peers.insert(peer.id, remote);
        }
        maps.old_urls.retain(|id, _| !previous.contains_key(id));
        maps.removed.extend(previous.into_keys());
    }

    /// See [`transport::Transport::set_removed`].
    pub fn set_removed(&self, members: &[NodeId]) {
        let mut maps = self.maps.write();
        for id in members {
            maps.peers.remove(id);
            maps.unlisted.remove(id);
            maps.old_urls.remove(id);
            maps.removed.insert(*id);
            self.local.meters.remove(*id);
        }
    }

    /// Decides whether to accept a caller. Once a caller is admitted, frames can be sent to it.
    ///
    /// # Errors
    ///
    /// Returns the reason if the caller is rejected.
    pub fn admit(&self, caller: &PeerHello) -> Result<(), HelloRejection> {
        let admission = self.check_hello(caller);
        // Log only when the outcome changes, because a rejected peer keeps retrying and would flood
        // the log.
        let has_changed = self.rejected_peers.lock().record(caller, admission);
        if let (Err(rejection), true) = (admission, has_changed) {
            warn!(
                "local-member-id" = %self.local.options.id,
                "local-cluster-id" = %self.local.options.cluster,
                "remote-peer-id" = %caller.from,
                "remote-cluster-id" = %caller.cluster,
                "reason" = %rejection,
                "rejected a peer"
            );
            self.log_as_etcd(caller, rejection);
        }
        admission
    }

    /// Also logs etcd's own message for a rejection, if etcd has one.
    fn log_as_etcd(&self, caller: &PeerHello, rejection: HelloRejection) {
        let options = &self.local.options;
        match rejection {
            HelloRejection::ClusterMismatch => warn!(
                "local-member-id" = %options.id,
                "local-member-cluster-id" = %options.cluster,
                "remote-peer-server-name" = %caller.from,
                "remote-peer-cluster-id" = %caller.cluster,
                "request cluster ID mismatch"
            ),
            HelloRejection::Removed => warn!(
                "local-member-id" = %options.id,
                "remote-peer-id-stream-handler" = %options.id,
                "remote-peer-id-from" = %caller.from,
                "rejected stream from remote peer because it was removed"
            ),
            HelloRejection::MemberMismatch | HelloRejection::UnknownSender => {}
        }
    }

    fn check_hello(&self, caller: &PeerHello) -> Result<(), HelloRejection> {
        let options = &self.local.options;
        if caller.cluster != options.cluster {
            return Err(HelloRejection::ClusterMismatch);
        }
        if caller.to != options.id || caller.from == options.id {
            return Err(HelloRejection::MemberMismatch);
        }
        // Release the read lock before calling `admit_unlisted`, which would otherwise deadlock on
        // the write lock.
        let admission = self.maps.read().admission(caller.from);
        admission.unwrap_or_else(|| self.admit_unlisted(caller))
    }

    /// Admits a caller that is not in the peer list. A lagging member may not know the current
    /// leader yet, and would never catch up if it rejected that leader.
    fn admit_unlisted(&self, caller: &PeerHello) -> Result<(), HelloRejection> {
        let mut maps = self.maps.write();
        // The caller may have become a peer or been removed since the table was read.
        if let Some(admission) = maps.admission(caller.from) {
            return admission;
        }
        let peer = Peer { id: caller.from, urls: caller.urls.clone() };
        if maps.unlisted.get(&caller.from).is_some_and(|remote| remote.link.peer == peer) {
            return Ok(());
        }
        // Evict entries without streams: a member that exited before it was added to the peer list
        // is never removed otherwise.
        if maps.unlisted.len() >= UNLISTED_MAX {
            for (id, _) in maps.unlisted.extract_if(.., |_, remote| remote.is_abandoned()) {
                self.local.meters.remove(id);
            }
        }
        let is_full = maps.unlisted.len() >= UNLISTED_MAX;
        if peer.urls.is_empty() || (is_full && !maps.unlisted.contains_key(&caller.from)) {
            return Err(HelloRejection::UnknownSender);
        }
        info!(
            "local-member-id" = %self.local.options.id,
            "remote-peer-id" = %peer.id,
            "remote-peer-urls" = ?peer.urls,
            "added remote peer"
        );
        let remote = self.start_peer(peer, maps.unlisted.get(&caller.from).map(Arc::as_ref));
        maps.unlisted.insert(caller.from, remote);
        Ok(())
    }

    /// Returns whether the member with this ID was removed from the cluster.
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.maps.read().removed.contains(&id)
    }

    /// Creates the entry for a peer, and starts its tasks. `previous` is the entry that it
    /// replaces.
    fn start_peer(&self, peer: Peer, previous: Option<&RemotePeer<D>>) -> Arc<RemotePeer<D>> {
        let remote = RemotePeer::new(Arc::clone(&self.local), peer, previous);
        (self.start_tasks)(&remote);
        Arc::new(remote)
    }
}

#[cfg(test)]
mod tests;
