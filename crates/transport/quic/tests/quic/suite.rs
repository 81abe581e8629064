//! Runs the transport conformance suite over QUIC on loopback.

use std::collections::BTreeMap;
use std::sync::Arc;

use links::suite::Timeouts;
use tls::authority::{Authority, Subject};
use transport::suite::{self, World};
use transport::{Peer, Sink, Transport};
use units::{ClusterId, NodeId};

use crate::member::{ReservedSocket, TestTls};

struct Loopback {
    sockets: BTreeMap<NodeId, ReservedSocket>,
    test_tls: TestTls,
    timeouts: Timeouts,
}

impl Loopback {
    fn new(test_tls: TestTls) -> Self {
        Self { sockets: BTreeMap::new(), test_tls, timeouts: Timeouts::Unlimited }
    }
}

impl World for Loopback {
    fn peer(&mut self, id: NodeId) -> Peer {
        Peer { id, urls: vec![self.sockets.entry(id).or_insert_with(ReservedSocket::new).url()] }
    }

    fn start(&mut self, cluster: ClusterId, id: NodeId, sink: Arc<dyn Sink>) -> Arc<dyn Transport> {
        let socket = self.sockets.entry(id).or_insert_with(ReservedSocket::new);
        socket.timeouts = self.timeouts;
        Arc::new(socket.start(cluster, id, &self.test_tls.settings, sink).0)
    }

    fn stop(&mut self, id: NodeId) {
        self.sockets.entry(id).or_insert_with(ReservedSocket::new).stop();
    }

    fn shorten_timeouts(&mut self) {
        self.timeouts = Timeouts::Short;
    }
}

#[test]
fn passes_the_suite_with_self_signed_certificates() {
    suite::run(&mut || Box::new(Loopback::new(TestTls::self_signed())));
}

#[test]
fn passes_the_suite_with_ca_signed_certificates() {
    let ca = Authority::new("test CA");
    suite::run(&mut || Box::new(Loopback::new(TestTls::signed_by(&ca, Subject::here("member")))));
}
