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
pub(super) enum Route {
    /// Not at all until it answers a probe.
    Unknown,
    /// With the native transport.
    Native,
    /// With etcd's protocol.
    Etcd,
    /// Not at all, because it would apply the cluster's entries by other rules.
    Refused,
}

impl Route {
    /// The route to a peer that runs this program.
    pub(super) fn of(program: PeerProgram) -> Self {
        match program {
            PeerProgram::Etcd(_) => Self::Etcd,
            PeerProgram::Etcdd(standing) if standing.suits_open_cluster() => Self::Native,
            _ => Self::Refused,
        }
    }
}

/// What the probes have found out about one peer.
pub(super) struct PeerRoute {
    pub(super) peer: Peer,
    /// Notified when there is a sign that the route is outdated.
    pub(super) outdated: Notify,
    /// The route, and the program of the last answer.
    found: Mutex<(Route, Option<PeerProgram>)>,
}

impl PeerRoute {
    pub(super) fn new(peer: Peer, route: Route, program: Option<PeerProgram>) -> Self {
        Self { peer, outdated: Notify::new(), found: Mutex::new((route, program)) }
    }

    pub(super) fn route(&self) -> Route {
        self.found.lock().0
    }

    pub(super) fn program(&self) -> Option<PeerProgram> {
        self.found.lock().1
    }

    /// Stores the answer to a probe. Returns the former route and program.
    pub(super) fn record(&self, program: PeerProgram) -> (Route, Option<PeerProgram>) {
        std::mem::replace(&mut *self.found.lock(), (Route::of(program), Some(program)))
    }

    /// Ends a native route, because the peer may return as an etcdd that must be refused. A route
    /// to etcd needs no such care: only suitable programs use that protocol.
    pub(super) fn native_disconnected(&self) {
        let mut found = self.found.lock();
        if found.0 == Route::Native {
            found.0 = Route::Unknown;
        }
    }
}

/// The routes of all peers. A closed cluster has none.
#[derive(Default)]
pub(super) struct Routes {
    is_open: AtomicBool,
    table: RwLock<BTreeMap<NodeId, Arc<PeerRoute>>>,
}

impl Routes {
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// The route of a peer. `None` in a closed cluster, and for a member that is not a peer.
    pub(super) fn get(&self, id: NodeId) -> Option<Arc<PeerRoute>> {
        if self.is_open() { self.table.read().get(&id).cloned() } else { None }
    }

    /// Replaces all routes. `None` stands for a closed cluster.
    pub(super) fn replace(&self, routes: Option<BTreeMap<NodeId, Arc<PeerRoute>>>) {
        let mut table = self.table.write();
        self.is_open.store(routes.is_some(), Ordering::Relaxed);
        *table = routes.unwrap_or_default();
    }

    /// The peers that are reached with etcd's protocol.
    pub(super) fn etcd_peers(&self) -> Vec<NodeId> {
        let table = self.table.read();
        table.values().filter(|peer| peer.route() == Route::Etcd).map(|to| to.peer.id).collect()
    }
}
