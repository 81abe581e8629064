//! [`MixedTransport`], the transport that chooses a protocol for each peer.
//!
//! In a closed cluster, everything goes to the native transport. In an open one, a task probes each
//! peer (`probing.rs`) and stores its route (`routes.rs`). The routes decide which transport sends,
//! and which events reach the sink (`filter.rs`).

mod filter;
mod probing;
mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use links::Options;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use transport::{
    CallError, CallTicket, ETCD_SNAPSHOT, Lane, Peer, PeerProgram, Sink, Source, Standing, Traffic,
    Transport,
};
use units::NodeId;

use self::filter::{FilteringSink, TransportKind};
use self::probing::TransportPair;
use self::routes::{PeerRoute, RouteKind, RouteTable};
use crate::{EtcdTransport, ExpectedCluster, Prober};

/// Uses etcd's protocol for peers that run etcd, and a native transport for all others. The cluster
/// counts as closed until [`Transport::set_standing`] opens it. Its tasks end when it is dropped.
pub struct MixedTransport {
    id: NodeId,
    runtime: Handle,
    transports: Arc<TransportPair>,
    state: Mutex<MixedState>,
}

/// What the member has set, and the tasks that follow from it.
#[derive(Default)]
struct MixedState {
    status: Standing,
    peers: Vec<Peer>,
    /// The task that probes each peer. Empty while the cluster is closed.
    probes: BTreeMap<NodeId, JoinSet<()>>,
}

impl MixedTransport {
    /// A transport without peers. `native` creates the native transport, which must deliver to the
    /// sink that it is given.
    #[must_use]
    pub fn new(
        options: Options,
        security: &tls::Settings,
        runtime: Handle,
        sink: Arc<dyn Sink>,
        native: impl FnOnce(Arc<dyn Sink>) -> Arc<dyn Transport>,
    ) -> Self {
        let (id, routes) = (options.id, Arc::new(RouteTable::default()));
        let filter = |protocol| {
            Arc::new(FilteringSink::new(protocol, Arc::clone(&routes), Arc::clone(&sink)))
        };
        let (native_filter, etcd_filter) =
            (filter(TransportKind::Native), filter(TransportKind::Etcd));
        let native = native(Arc::clone(&native_filter) as _);
        native_filter.track_native_connections(&native);
        let prober = Prober::new(security, options.connect_timeout, options.local_address)
            .expecting(ExpectedCluster::Id(options.cluster));
        let etcd = EtcdTransport::new(options, security, runtime.clone(), etcd_filter);
        let transports = Arc::new(TransportPair::new(native, etcd, routes, prober, sink));
        Self { id, runtime, transports, state: Mutex::default() }
    }

    /// The paths of etcd's protocol, for the peer port.
    pub fn router(&self) -> Router {
        self.transports.etcd.router()
    }

    /// Gives each peer a route and a task if the cluster is open, and removes all others. A peer
    /// without a route starts with `initial`.
    fn update_routes(&self, state: &mut MixedState, initial: RouteKind) {
        let MixedState { status, peers, probes } = state;
        let routes = &self.transports.routes;
        let (mut table, mut added) = (BTreeMap::new(), Vec::new());
        for peer in peers.iter().filter(|_| status.open_at.is_some()) {
            let route = match routes.get(peer.id) {
                Some(route) if route.peer == *peer => route,
                previous => {
                    // The connections to the former URLs stay until the new ones answer.
                    let server = previous.as_ref().and_then(|previous| previous.server_kind());
                    let route = previous.map_or(initial, |previous| previous.route());
                    let route = Arc::new(PeerRoute::new(peer.clone(), route, server));
                    added.push(Arc::clone(&route));
                    route
                }
            };
            table.insert(peer.id, route);
        }
        probes.retain(|id, _| table.contains_key(id));
        routes.replace(status.open_at.is_some().then_some(table));
        self.transports.publish_etcd_peers();
        for route in added {
            let (id, mut task) = (route.peer.id, JoinSet::new());
            task.spawn_on(Arc::clone(&self.transports).run_probe_loop(route), &self.runtime);
            probes.insert(id, task);
        }
    }
}

impl Transport for MixedTransport {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        match self.transports.select(to) {
            Some(transport) => transport.send(to, lane, frame),
            None => self.transports.sink.unreachable(to),
        }
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        match self.transports.select(to) {
            Some(transport) => transport.call(to, ticket, request),
            None => self.transports.sink.called(ticket, Err(CallError::Unreachable)),
        }
    }

    fn call_with_token(&self, to: NodeId, ticket: CallTicket, request: Bytes, token: &str) {
        match self.transports.select(to) {
            Some(transport) => transport.call_with_token(to, ticket, request, token),
            None => self.transports.sink.called(ticket, Err(CallError::Unreachable)),
        }
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        match (self.transports.route(to), header.starts_with(ETCD_SNAPSHOT)) {
            (RouteKind::Etcd, true) => self.transports.etcd.send_snapshot(to, header, source),
            (RouteKind::Native, false) => self.transports.native.send_snapshot(to, header, source),
            // The peer may have changed its program since the member chose the format.
            _ => self.transports.sink.snapshot_sent(to, false),
        }
    }

    fn set_peers(&self, peers: &[Peer]) {
        let mut state = self.state.lock();
        state.peers = peers.iter().filter(|peer| peer.id != self.id).cloned().collect();
        // Each transport gets all peers, because it takes a missing one for removed.
        self.transports.native.set_peers(peers);
        self.transports.etcd.set_peers(peers);
        self.update_routes(&mut state, RouteKind::Unknown);
    }

    fn set_removed(&self, members: &[NodeId]) {
        let mut state = self.state.lock();
        state.peers.retain(|peer| !members.contains(&peer.id));
        self.transports.native.set_removed(members);
        self.transports.etcd.set_removed(members);
        self.update_routes(&mut state, RouteKind::Unknown);
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.transports.select(peer)?.connected(peer)
    }

    fn reports_connections(&self) -> bool {
        self.transports.native.reports_connections()
    }

    fn is_inbound_only(&self, peer: NodeId) -> bool {
        self.transports.select(peer).unwrap_or(&*self.transports.native).is_inbound_only(peer)
    }

    fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        let both = [self.transports.native.traffic(peer), self.transports.etcd.traffic(peer)];
        both.into_iter().flatten().reduce(|a, b| Traffic {
            sent_bytes: a.sent_bytes + b.sent_bytes,
            received_bytes: a.received_bytes + b.received_bytes,
            send_failures: a.send_failures + b.send_failures,
            receive_failures: a.receive_failures + b.receive_failures,
            disconnections: a.disconnections + b.disconnections,
        })
    }

    fn speaks_etcd(&self) -> bool {
        true
    }

    fn set_standing(&self, status: Standing) {
        let mut state = self.state.lock();
        let previous = std::mem::replace(&mut state.status, status);
        self.transports.etcd.set_standing(status);
        if previous.open_at.is_some() == status.open_at.is_some() {
            return;
        }
        // All members of a cluster that can be reopened know open clusters, so their connections
        // continue while they are probed.
        let initial = if previous.can_reopen { RouteKind::Native } else { RouteKind::Unknown };
        self.update_routes(&mut state, initial);
        let peers: Vec<NodeId> = state.peers.iter().map(|peer| peer.id).collect();
        let sink = Arc::clone(&self.transports.sink);
        // A task reports the change, because the caller may hold a lock that the sink needs.
        self.runtime.spawn(async move {
            for peer in peers {
                sink.connection_changed(peer);
            }
        });
    }

    fn program(&self, peer: NodeId) -> Option<PeerProgram> {
        self.transports.routes.get(peer)?.server_kind()
    }
}

#[cfg(test)]
mod tests;
