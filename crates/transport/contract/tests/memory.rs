//! Runs the conformance suite on the in-process network, and tests its fault injection.

use std::sync::Arc;
use std::time::Duration;

use transport::memory::Network;
use transport::suite::{self, World};
use transport::{Peer, Sink, Transport};
use units::{ClusterId, NodeId};

struct MemoryWorld(Network);

impl World for MemoryWorld {
    fn peer(&mut self, id: NodeId) -> Peer {
        Peer { id, urls: vec![format!("memory:{id}")] }
    }

    fn start(&mut self, cluster: ClusterId, id: NodeId, sink: Arc<dyn Sink>) -> Arc<dyn Transport> {
        Arc::new(self.0.join(cluster, id, sink))
    }

    fn stop(&mut self, id: NodeId) {
        self.0.leave(id);
    }

    fn shorten_timeouts(&mut self) {
        self.0.set_call_timeout(Duration::from_millis(100));
    }
}

#[test]
fn passes_the_suite() {
    suite::run(&mut || {
        let network = Network::default();
        network.set_call_timeout(Duration::from_secs(3600));
        Box::new(MemoryWorld(network))
    });
}

#[test]
fn injected_faults_take_effect() {
    let network = Network::default();
    let events = suite::Recorder::new();
    let one = NodeId(1);
    let two = NodeId(2);
    let sender = network.join(ClusterId(7), one, suite::Recorder::new());
    let _receiver = network.join(ClusterId(7), two, events.clone());
    sender.set_peers(&[Peer { id: two, urls: vec![] }]);
    network.lose(one, two, 1);
    sender.send(two, transport::Lane::Append, "lost".into());
    sender.send(two, transport::Lane::Append, "kept".into());
    events.wait_until("the second frame arrives", |events| !events.frames.is_empty());
    events.wait_until("the first frame was dropped", |events| events.frames[0].2 == "kept");

    network.cut(one, two);
    assert_eq!(sender.connected(two), None);
    network.heal();
    assert!(sender.connected(two).is_some());

    network.report_down(one, two);
    assert_eq!(events.peers_down(), [one]);
}
