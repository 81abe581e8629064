//! Filters the events of the native and etcd transports, so that the member only receives traffic
//! from compatible peers, and only sees failures of the transport that currently serves a peer.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use transport::{
    CallError, CallTicket, Lane, Responder, Sink, Source, Transport, UnreadableSnapshot,
};
use units::NodeId;

use super::routes::{RouteKind, RouteTable};

/// Which of the two transports a filter belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TransportKind {
    Native,
    Etcd,
}

/// The sink of one of the two transports. It forwards the relevant events to the member's sink.
pub(super) struct FilteringSink {
    kind: TransportKind,
    routes: Arc<RouteTable>,
    sink: Arc<dyn Sink>,
    /// Set only for the native transport. The reference is weak because that transport owns this
    /// sink.
    native: OnceLock<Weak<dyn Transport>>,
}

impl FilteringSink {
    pub(super) fn new(kind: TransportKind, routes: Arc<RouteTable>, sink: Arc<dyn Sink>) -> Self {
        Self { kind, routes, sink, native: OnceLock::new() }
    }

    /// Makes this sink reset a peer's route whenever `native` reports that peer as disconnected.
    pub(super) fn track_native_connections(&self, native: &Arc<dyn Transport>) {
        self.native.get_or_init(|| Arc::downgrade(native));
    }

    /// Returns the route that selects this sink's transport.
    fn own_route(&self) -> RouteKind {
        match self.kind {
            TransportKind::Native => RouteKind::Native,
            TransportKind::Etcd => RouteKind::Etcd,
        }
    }

    /// Returns whether this transport serves members that have no route.
    fn serves_unrouted_peers(&self) -> bool {
        self.kind == TransportKind::Native || self.routes.is_mixed()
    }

    /// Returns whether this transport is the one that sends to the peer.
    fn is_selected(&self, id: NodeId) -> bool {
        self.routes.get(id).map_or_else(
            || self.serves_unrouted_peers(),
            |peer_route| peer_route.route() == self.own_route(),
        )
    }

    /// Returns whether traffic from this peer may be delivered to the member. If the peer used an
    /// unexpected protocol, also triggers a new probe.
    fn accepts_from(&self, from: NodeId) -> bool {
        let Some(peer) = self.routes.get(from) else { return self.serves_unrouted_peers() };
        let route = peer.route();
        if route == self.own_route() {
            return true;
        }
        // Only etcd and the members of a mixed cluster use etcd's protocol, and both are
        // compatible.
        let is_compatible = self.kind == TransportKind::Etcd;
        // A peer that is known to be incompatible keeps sending native traffic. That is no sign of
        // a change, so it does not trigger a probe.
        if is_compatible || route != RouteKind::Incompatible {
            peer.reprobe.notify_one();
        }
        is_compatible
    }
}

impl Sink for FilteringSink {
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes) {
        if self.accepts_from(from) {
            self.sink.frame(from, lane, frame);
        }
    }

    fn call(&self, from: NodeId, request: Bytes, responder: Box<dyn Responder>) {
        if self.accepts_from(from) {
            self.sink.call(from, request, responder);
        }
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        self.sink.called(ticket, result);
    }

    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        if !self.accepts_from(from) {
            let reason =
                format!("member {from} is not known to run a program that suits the cluster");
            return Err(UnreadableSnapshot(reason));
        }
        self.sink.snapshot(from, header, source)
    }

    fn resumes_snapshot(&self, header: &[u8]) -> bool {
        self.sink.resumes_snapshot(header)
    }

    fn snapshot_sent(&self, to: NodeId, arrived: bool) {
        self.sink.snapshot_sent(to, arrived);
    }

    fn unreachable(&self, peer: NodeId) {
        if self.is_selected(peer) {
            self.sink.unreachable(peer);
        }
    }

    fn removed(&self, by: NodeId) {
        if self.accepts_from(by) {
            self.sink.removed(by);
        }
    }

    fn wants_connection(&self, peer: NodeId) -> bool {
        // etcd rejects every native connection attempt, which would flood the log.
        self.kind == TransportKind::Etcd
            || self.routes.get(peer).is_none_or(|peer| peer.route() != RouteKind::Etcd)
    }

    fn connection_changed(&self, peer: NodeId) {
        let was_selected = self.is_selected(peer);
        if let Some(route) = self.routes.get(peer) {
            let native = self.native.get().and_then(Weak::upgrade);
            if native.is_some_and(|native| native.connected(peer).is_none()) {
                route.reset_native_route();
            }
            route.reprobe.notify_one();
        }
        if was_selected {
            self.sink.connection_changed(peer);
        }
    }

    fn peer_down(&self, peer: NodeId) {
        // A native route is reset when its connection closes, so it is already `Unknown` when this
        // report arrives.
        let route =
            self.routes.get(peer).map_or(RouteKind::Native, |peer_route| peer_route.route());
        if self.kind == TransportKind::Native
            && matches!(route, RouteKind::Native | RouteKind::Unknown)
        {
            self.sink.peer_down(peer);
        }
    }
}
