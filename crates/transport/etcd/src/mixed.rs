//! [`MixedTransport`], which chooses for each peer between etcd's protocol and etcdd's native one.
//!
//! In an etcdd-only cluster, all traffic uses the native transport. In a mixed cluster, a task
//! probes each peer (`probing.rs`) and records its *route*, which is the protocol to use for that
//! peer (`routes.rs`). The routes determine which transport sends, and which incoming events reach
//! the sink (`filter.rs`).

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
    CallError, CallTicket, ETCD_SNAPSHOT, Lane, MixedStatus, Peer, PeerProgram, Sink, Source,
    Traffic, Transport,
};
use units::NodeId;

use self::filter::{FilteringSink, TransportKind};
use self::probing::TransportPair;
use self::routes::{PeerRoute, RouteKind, RouteTable};
use crate::{EtcdTransport, ExpectedCluster, Prober};

/// A transport that uses etcd's protocol for peers that run etcd, and a native transport for all
/// others. It treats the cluster as etcdd-only until [`Transport::set_mixed_status`] marks it as
/// mixed. Its tasks stop when it is dropped.
pub struct MixedTransport {
    id: NodeId,
    runtime: Handle,
    transports: Arc<TransportPair>,
    state: Mutex<MixedState>,
}

/// The status and peer list that the member has set, and the probe tasks derived from them.
#[derive(Default)]
struct MixedState {
    status: MixedStatus,
    peers: Vec<Peer>,
    /// The probe task of each peer. Empty in an etcdd-only cluster.
    probes: BTreeMap<NodeId, JoinSet<()>>,
}

impl MixedTransport {
    /// Creates a transport without peers. The `native` closure creates the native transport, which
    /// must deliver to the sink passed to the closure.
    #[must_use]
    pub fn new(
        options: Options,
        security: &tls::Settings,
        runtime: Handle,
        sink: Arc<dyn Sink>,
        native: impl FnOnce(Arc<dyn Sink>) -> Arc<dyn Transport>,
    ) -> Self {
        let id = options.id;
        let routes = Arc::new(RouteTable::default());
        let filter = |protocol| {
            Arc::new(FilteringSink::new(protocol, Arc::clone(&routes), Arc::clone(&sink)))
        };
        let native_filter = filter(TransportKind::Native);
        let etcd_filter = filter(TransportKind::Etcd);
        let native = native(Arc::clone(&native_filter) as _);
        native_filter.track_native_connections(&native);
        let prober = Prober::new(security, options.connect_timeout, options.local_address)
            .expecting(ExpectedCluster::Id(options.cluster));
        let etcd = EtcdTransport::new(options, security, runtime.clone(), etcd_filter);
        let transports = Arc::new(TransportPair::new(native, etcd, routes, prober, sink));
        Self { id, runtime, transports, state: Mutex::default() }
    }

    /// Returns the endpoints of etcd's protocol, to be served on the peer port.
    pub fn router(&self) -> Router {
        self.transports.etcd.router()
    }

    /// In a mixed cluster, ensures that every peer has a route and a probe task. Removes all other
    /// routes and tasks. A peer that had no route starts with `initial_route`.
    fn update_routes(&self, state: &mut MixedState, initial_route: RouteKind) {
        let MixedState { status, peers, probes } = state;
        let routes = &self.transports.routes;
        let mut table = BTreeMap::new();
        let mut new_routes = Vec::new();
        for peer in peers.iter().filter(|_| status.mixed_version.is_some()) {
            let route = match routes.get(peer.id) {
                Some(route) if route.peer == *peer => route,
                previous => {
                    // Keep the previous route, because the connections to the old URLs stay in use
                    // until the new URLs respond.
                    let server = previous.as_ref().and_then(|previous| previous.implementation());
                    let route = previous.map_or(initial_route, |previous| previous.route());
                    let route = Arc::new(PeerRoute::new(peer.clone(), route, server));
                    new_routes.push(Arc::clone(&route));
                    route
                }
            };
            table.insert(peer.id, route);
        }
        probes.retain(|id, _| table.contains_key(id));
        routes.replace(status.mixed_version.is_some().then_some(table));
        self.transports.publish_etcd_peers();
        for route in new_routes {
            let id = route.peer.id;
            let mut task = JoinSet::new();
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
            // The peer may have switched between etcd and etcdd since the member chose the snapshot
            // format.
            _ => self.transports.sink.snapshot_sent(to, false),
        }
    }

    fn set_peers(&self, peers: &[Peer]) {
        let mut state = self.state.lock();
        state.peers = peers.iter().filter(|peer| peer.id != self.id).cloned().collect();
        // Both transports get the full list, because each treats a missing peer as removed.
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
        let counters = [self.transports.native.traffic(peer), self.transports.etcd.traffic(peer)];
        counters.into_iter().flatten().reduce(|a, b| Traffic {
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

    fn set_mixed_status(&self, status: MixedStatus) {
        let mut state = self.state.lock();
        let previous = std::mem::replace(&mut state.status, status);
        self.transports.etcd.set_mixed_status(status);
        if previous.mixed_version.is_some() == status.mixed_version.is_some() {
            return;
        }
        // `can_reopen` implies that all members run an etcdd release that supports mixed clusters.
        // Their native connections therefore stay in use while they are probed.
        let initial_route =
            if previous.can_reopen { RouteKind::Native } else { RouteKind::Unknown };
        self.update_routes(&mut state, initial_route);
        let peers: Vec<NodeId> = state.peers.iter().map(|peer| peer.id).collect();
        let sink = Arc::clone(&self.transports.sink);
        // Report the change from a task, because the caller may hold a lock that the sink needs.
        self.runtime.spawn(async move {
            for peer in peers {
                sink.connection_changed(peer);
            }
        });
    }

    fn program(&self, peer: NodeId) -> Option<PeerProgram> {
        self.transports.routes.get(peer)?.implementation()
    }
}

#[cfg(test)]
mod tests;
