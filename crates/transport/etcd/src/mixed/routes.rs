//! Which protocol each peer of an open cluster is reached with.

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
    /// Not at all until it answers a probe.
    Unknown,
    /// With the native transport.
    Native,
    /// With etcd's protocol.
    Etcd,
    /// Not at all, because it would apply the cluster's entries by other rules.
    Incompatible,
}

impl RouteKind {
    /// The route to a peer that runs this program.
    pub(super) fn of(server: PeerProgram) -> Self {
        match server {
            PeerProgram::Etcd(_) => Self::Etcd,
            PeerProgram::Etcdd(status) if status.suits_open_cluster() => Self::Native,
            _ => Self::Incompatible,
        }
    }
}

/// What the probes have found out about one peer.
pub(super) struct PeerRoute {
    pub(super) peer: Peer,
    /// Notified when there is a sign that the route is outdated.
    pub(super) reprobe: Notify,
    /// The route, and the program of the last answer.
    state: Mutex<(RouteKind, Option<PeerProgram>)>,
}

impl PeerRoute {
    pub(super) fn new(peer: Peer, route: RouteKind, server: Option<PeerProgram>) -> Self {
        Self { peer, reprobe: Notify::new(), state: Mutex::new((route, server)) }
    }

    pub(super) fn route(&self) -> RouteKind {
        self.state.lock().0
    }

    pub(super) fn server_kind(&self) -> Option<PeerProgram> {
        self.state.lock().1
    }

    /// Stores the answer to a probe. Returns the former route and program.
    pub(super) fn record(&self, server: PeerProgram) -> (RouteKind, Option<PeerProgram>) {
        std::mem::replace(&mut *self.state.lock(), (RouteKind::of(server), Some(server)))
    }

    /// Ends a native route, because the peer may return as an etcdd that must be refused. A route
    /// to etcd needs no such care: only suitable programs use that protocol.
    pub(super) fn reset_native_route(&self) {
        let mut state = self.state.lock();
        if state.0 == RouteKind::Native {
            state.0 = RouteKind::Unknown;
        }
    }
}

/// The routes of all peers. A closed cluster has none.
#[derive(Default)]
pub(super) struct RouteTable {
    is_mixed: AtomicBool,
    table: RwLock<BTreeMap<NodeId, Arc<PeerRoute>>>,
}

impl RouteTable {
    pub(super) fn is_mixed(&self) -> bool {
        self.is_mixed.load(Ordering::Relaxed)
    }

    /// The route of a peer. `None` in a closed cluster, and for a member that is not a peer.
    pub(super) fn get(&self, id: NodeId) -> Option<Arc<PeerRoute>> {
        if self.is_mixed() { self.table.read().get(&id).cloned() } else { None }
    }

    /// Replaces all routes. `None` stands for a closed cluster.
    pub(super) fn replace(&self, routes: Option<BTreeMap<NodeId, Arc<PeerRoute>>>) {
        let mut table = self.table.write();
        self.is_mixed.store(routes.is_some(), Ordering::Relaxed);
        *table = routes.unwrap_or_default();
    }

    /// The peers that are reached with etcd's protocol.
    pub(super) fn etcd_peers(&self) -> Vec<NodeId> {
        let table = self.table.read();
        table.values().filter(|peer| peer.route() == RouteKind::Etcd).map(|to| to.peer.id).collect()
    }
}
