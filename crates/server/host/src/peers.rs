//! The transport, and the peers that it connects to.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use state::Members;
use tracing::info;
use transport::{Peer, Transport};
use units::NodeId;

/// The peers of a member, and how they are reached.
pub(crate) struct Peers {
    /// This member, which is no peer of itself.
    node: NodeId,
    wire: Mutex<Wire>,
    /// How many frames of peers were rejected before they reached the node.
    frames_rejected: AtomicU64,
}

#[derive(Default)]
struct Wire {
    /// `None` before the member has started, and once it has stopped.
    transport: Option<Arc<dyn Transport>>,
    /// Every peer that was named and not removed. One that is missing in the applied list of
    /// members stays: it may be in a later list that this member has not applied yet.
    peers: BTreeMap<NodeId, Peer>,
    members: Option<Arc<Members>>,
}

impl Peers {
    pub(crate) fn new(node: NodeId) -> Self {
        Self { node, wire: Mutex::default(), frames_rejected: AtomicU64::new(0) }
    }

    /// The transport, while the member runs.
    pub(crate) fn transport(&self) -> Option<Arc<dyn Transport>> {
        self.wire().transport.clone()
    }

    /// Starts to use the transport, with these peers.
    pub(crate) fn connect(&self, transport: Arc<dyn Transport>, peers: Vec<Peer>) {
        let mut wire = self.wire();
        peers.iter().for_each(|peer| self.log(None, peer));
        wire.peers = peers.into_iter().map(|peer| (peer.id, peer)).collect();
        wire.transport = Some(transport);
        wire.announce();
    }

    /// Stops using the transport: nothing is sent or received any more.
    pub(crate) fn disconnect(&self) {
        let transport = self.wire().transport.take();
        drop(transport);
    }

    /// Updates the transport's peers if members were added, moved or removed.
    pub(crate) fn update(&self, members: &Arc<Members>) {
        let mut wire = self.wire();
        // This function runs after each group of entries, but members seldom change.
        if wire.members.as_ref().is_some_and(|known| Arc::ptr_eq(known, members)) {
            return;
        }
        wire.members = Some(Arc::clone(members));
        for (id, member) in &members.current {
            if *id != self.node {
                let peer = Peer { id: *id, urls: member.peer_urls.clone() };
                self.log(wire.peers.get(id), &peer);
                wire.peers.insert(*id, peer);
            }
        }
        for id in members.removed.iter().filter(|id| wire.peers.remove(id).is_some()) {
            info!(
                "local-member-id" = %self.node,
                "removed-remote-peer-id" = %id,
                "removed remote peer"
            );
        }
        wire.announce();
    }

    /// How many of the members have been connected for at least this long. This member counts as
    /// connected.
    pub(crate) fn connected(&self, members: &[NodeId], span: Duration) -> usize {
        let transport = self.transport();
        let is_connected = |id: &&NodeId| {
            let known = transport.as_ref().and_then(|transport| transport.connected(**id));
            **id == self.node || known.is_some_and(|known| known >= span)
        };
        members.iter().filter(is_connected).count()
    }

    /// Counts a frame that was rejected; returns how many there are.
    pub(crate) fn reject_frame(&self) -> u64 {
        self.frames_rejected.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// How many frames were rejected.
    pub(crate) fn frames_rejected(&self) -> u64 {
        self.frames_rejected.load(Ordering::Relaxed)
    }

    /// Logs, in etcd's words, that a peer is new or has other URLs.
    fn log(&self, former: Option<&Peer>, peer: &Peer) {
        match former {
            None => info!(
                "local-member-id" = %self.node,
                "remote-peer-id" = %peer.id,
                "remote-peer-urls" = ?peer.urls,
                "added remote peer"
            ),
            Some(former) if former != peer => info!(
                "local-member-id" = %self.node,
                "updated-remote-peer-id" = %peer.id,
                "updated-remote-peer-urls" = ?peer.urls,
                "updated remote peer"
            ),
            Some(_) => {}
        }
    }

    fn wire(&self) -> MutexGuard<'_, Wire> {
        // No code that holds this lock panics in the middle of a change.
        self.wire.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wire {
    fn announce(&self) {
        let Some(transport) = &self.transport else { return };
        transport.set_peers(&self.peers.values().cloned().collect::<Vec<_>>());
        if let Some(members) = &self.members {
            transport.set_removed(&members.removed.iter().copied().collect::<Vec<_>>());
        }
    }
}
