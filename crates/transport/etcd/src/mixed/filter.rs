//! Decides which events of the two transports reach the member.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use transport::{Answer, CallError, CallTicket, Lane, Sink, Source, Transport, UnreadableSnapshot};
use units::NodeId;

use super::routes::{Route, Routes};

/// The transport that delivers to a filter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Native,
    Etcd,
}

/// The sink of one transport.
pub(super) struct Filter {
    protocol: Protocol,
    routes: Arc<Routes>,
    sink: Arc<dyn Sink>,
    /// Set only for the native transport. The reference is weak, because that transport owns this.
    native: OnceLock<Weak<dyn Transport>>,
}

impl Filter {
    pub(super) fn new(protocol: Protocol, routes: Arc<Routes>, sink: Arc<dyn Sink>) -> Self {
        Self { protocol, routes, sink, native: OnceLock::new() }
    }

    /// Ends the route of each peer that this native transport reports as disconnected.
    pub(super) fn follow_connections(&self, native: &Arc<dyn Transport>) {
        self.native.get_or_init(|| Arc::downgrade(native));
    }

    fn own_route(&self) -> Route {
        match self.protocol {
            Protocol::Native => Route::Native,
            Protocol::Etcd => Route::Etcd,
        }
    }

    /// Whether this transport is used for members that have no route.
    fn is_in_use(&self) -> bool {
        self.protocol == Protocol::Native || self.routes.is_open()
    }

    /// Whether this transport is the one that sends to the peer.
    fn is_chosen(&self, id: NodeId) -> bool {
        self.routes.get(id).map_or_else(|| self.is_in_use(), |to| to.route() == self.own_route())
    }

    /// Whether the member may receive what this peer has sent.
    fn admits(&self, from: NodeId) -> bool {
        let Some(peer) = self.routes.get(from) else { return self.is_in_use() };
        let route = peer.route();
        if route == self.own_route() {
            return true;
        }
        // Only etcd and members of an open cluster send in etcd's protocol.
        let is_suitable = self.protocol == Protocol::Etcd;
        // A refused etcdd keeps sending, which is no sign of a change.
        if is_suitable || route != Route::Refused {
            peer.outdated.notify_one();
        }
        is_suitable
    }
}

impl Sink for Filter {
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes) {
        if self.admits(from) {
            self.sink.frame(from, lane, frame);
        }
    }

    fn call(&self, from: NodeId, request: Bytes, answer: Box<dyn Answer>) {
        if self.admits(from) {
            self.sink.call(from, request, answer);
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
        if !self.admits(from) {
            let why = format!("member {from} is not known to run a program that suits the cluster");
            return Err(UnreadableSnapshot(why));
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
        if self.is_chosen(peer) {
            self.sink.unreachable(peer);
        }
    }

    fn removed(&self, by: NodeId) {
        if self.admits(by) {
            self.sink.removed(by);
        }
    }

    fn wants_connection(&self, peer: NodeId) -> bool {
        // etcd rejects each attempt of the native transport, which would fill the log.
        self.protocol == Protocol::Etcd
            || self.routes.get(peer).is_none_or(|peer| peer.route() != Route::Etcd)
    }

    fn connection_changed(&self, peer: NodeId) {
        let was_chosen = self.is_chosen(peer);
        if let Some(route) = self.routes.get(peer) {
            let native = self.native.get().and_then(Weak::upgrade);
            if native.is_some_and(|native| native.connected(peer).is_none()) {
                route.native_disconnected();
            }
            route.outdated.notify_one();
        }
        if was_chosen {
            self.sink.connection_changed(peer);
        }
    }

    fn peer_down(&self, peer: NodeId) {
        // A native route has ended with its connection, so it is unknown when this report arrives.
        let route = self.routes.get(peer).map_or(Route::Native, |to| to.route());
        if self.protocol == Protocol::Native && matches!(route, Route::Native | Route::Unknown) {
            self.sink.peer_down(peer);
        }
    }
}
