//! The routing table of a mixed cluster. It records whether each peer is reached with etcd's
//! protocol, with etcdd's native protocol, or not at all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use transport::{Peer, PeerProgram};
use units::NodeId;

/// How a peer is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteKind {
    /// Nothing is sent until the peer responds to a probe.
    Unknown,
    /// Through etcdd's native transport.
    Native,
    /// Through etcd's HTTP protocol.
    Etcd,
    /// Nothing is sent, because the peer would apply the cluster's entries differently from the
    /// other members.
    Incompatible,
}

impl RouteKind {
    /// Returns the route to a peer that runs this implementation.
    pub(super) fn for_implementation(server: PeerProgram) -> Self {
        match server {
            PeerProgram::Etcd(_) => Self::Etcd,
            PeerProgram::Etcdd(status) if status.suits_mixed_cluster() => Self::Native,
            _ => Self::Incompatible,
        }
    }
}

/// The route to one peer, as determined by probes.
pub(super) struct PeerRoute {
    pub(super) peer: Peer,
    /// Notified when the route may be stale, to trigger an early probe.
    pub(super) reprobe: Notify,
    /// The route, and the implementation that the last successful probe found.
    state: Mutex<(RouteKind, Option<PeerProgram>)>,
}

impl PeerRoute {
    pub(super) fn new(peer: Peer, route: RouteKind, server: Option<PeerProgram>) -> Self {
        Self { peer, reprobe: Notify::new(), state: Mutex::new((route, server)) }
    }

    pub(super) fn route(&self) -> RouteKind {
        self.state.lock().0
    }

    pub(super) fn implementation(&self) -> Option<PeerProgram> {
        self.state.lock().1
    }

    /// Stores the result of a probe. Returns the previous route and implementation.
    pub(super) fn record(&self, server: PeerProgram) -> (RouteKind, Option<PeerProgram>) {
        std::mem::replace(
            &mut *self.state.lock(),
            (RouteKind::for_implementation(server), Some(server)),
        )
    }

    /// Resets a native route after a disconnection, because the peer may come back as an
    /// incompatible etcdd. An etcd route needs no reset, because only compatible servers use that
    /// protocol.
    pub(super) fn reset_native_route(&self) {
        let mut state = self.state.lock();
        if state.0 == RouteKind::Native {
            state.0 = RouteKind::Unknown;
        }
    }
}

/// The routes of all peers. Empty in an etcdd-only cluster.
#[derive(Default)]
pub(super) struct RouteTable {
    is_mixed: AtomicBool,
    table: RwLock<BTreeMap<NodeId, Arc<PeerRoute>>>,
}

impl RouteTable {
    pub(super) fn is_mixed(&self) -> bool {
        self.is_mixed.load(Ordering::Relaxed)
    }

    /// Returns a peer's route, or `None` in an etcdd-only cluster or for a member that is not in
    /// the peer list.
    pub(super) fn get(&self, id: NodeId) -> Option<Arc<PeerRoute>> {
        if self.is_mixed() { self.table.read().get(&id).cloned() } else { None }
    }

    /// Replaces all routes. `None` means that the cluster is etcdd-only.
    pub(super) fn replace(&self, routes: Option<BTreeMap<NodeId, Arc<PeerRoute>>>) {
        let mut table = self.table.write();
        self.is_mixed.store(routes.is_some(), Ordering::Relaxed);
        *table = routes.unwrap_or_default();
    }

    /// Returns the peers that are reached with etcd's protocol.
    pub(super) fn etcd_peers(&self) -> Vec<NodeId> {
        let table = self.table.read();
        table
            .values()
            .filter(|peer| peer.route() == RouteKind::Etcd)
            .map(|route| route.peer.id)
            .collect()
    }
}
