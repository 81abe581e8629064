//! Tests the delivery of Raft messages (frames) over network paths that lose datagrams or change
//! addresses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use transport::suite::{Heard, Recorder};
use transport::{Lane, Peer, Transport};
use transport_quic::Quic;
use units::{ClusterId, NodeId};

use crate::member::{ReservedSocket, TestTls};
use crate::network::{RelayFaults, UdpRelay};

const CLUSTER: ClusterId = ClusterId(0xc1);
const SENDER: NodeId = NodeId(1);
const RECEIVER: NodeId = NodeId(2);

/// Two members. The first reaches the second through a [`UdpRelay`].
struct RelayedPair {
    relay: UdpRelay,
    sender: Quic,
    sender_events: Arc<Recorder>,
    receiver_events: Arc<Recorder>,
    _receiver: Quic,
    _sockets: (ReservedSocket, ReservedSocket),
    /// Keeps the certificate files, because each handshake reads them.
    _test_tls: TestTls,
}

impl RelayedPair {
    fn new(faults: RelayFaults) -> Self {
        let test_tls = TestTls::self_signed();
        let mut sender_socket = ReservedSocket::new();
        let mut receiver_socket = ReservedSocket::new();
        let relay = UdpRelay::in_front_of(receiver_socket.address(), faults);
        let sender_events = Recorder::new();
        let receiver_events = Recorder::new();
        let (sender, _) =
            sender_socket.start(CLUSTER, SENDER, &test_tls.settings, sender_events.clone());
        let (receiver, _) =
            receiver_socket.start(CLUSTER, RECEIVER, &test_tls.settings, receiver_events.clone());
        receiver.set_peers(&[Peer { id: SENDER, urls: vec![sender_socket.url()] }]);
        sender.set_peers(&[Peer { id: RECEIVER, urls: vec![relay.url()] }]);
        let _sockets = (sender_socket, receiver_socket);
        Self {
            relay,
            sender,
            sender_events,
            receiver_events,
            _receiver: receiver,
            _sockets,
            _test_tls: test_tls,
        }
    }

    fn send(&self, lane: Lane, numbers: std::ops::Range<u32>) {
        for number in numbers {
            let mut frame = number.to_le_bytes().to_vec();
            frame.resize(4 + number as usize % 3000, 7);
            self.sender.send(RECEIVER, lane, Bytes::from(frame));
        }
    }
}

fn frame_numbers(events: &Heard, lane: Lane) -> Vec<u32> {
    let in_lane = events.frames.iter().filter(|(_, frame_lane, _)| *frame_lane == lane);
    in_lane
        .map(|(_, _, frame)| u32::from_le_bytes([frame[0], frame[1], frame[2], frame[3]]))
        .collect()
}

#[test]
fn frames_arrive_in_order_although_datagrams_are_lost() {
    for seed in 0..3 {
        let delay = Duration::from_millis(2);
        let pair =
            RelayedPair::new(RelayFaults { seed, loss_to_member: 10, loss_from_member: 10, delay });
        for lane in Lane::ALL {
            pair.send(lane, 0..300);
        }
        pair.receiver_events.wait_until("all frames arrive", |events| {
            Lane::ALL.into_iter().all(|lane| frame_numbers(events, lane) == Vec::from_iter(0..300))
        });
        let nothing_dropped = |events: &Heard| events.unreachable.is_empty();
        pair.sender_events.wait_until("no frame was dropped", nothing_dropped);
    }
}

#[test]
fn a_connection_survives_a_change_of_addresses() {
    let pair = RelayedPair::new(RelayFaults::NONE);
    pair.send(Lane::Append, 0..100);
    pair.receiver_events.wait_until("the first frames arrive", |events| events.frames.len() == 100);
    for round in 1..4 {
        pair.relay.rebind();
        pair.send(Lane::Append, round * 100..(round + 1) * 100);
        let count = (round as usize + 1) * 100;
        pair.receiver_events
            .wait_until("more frames arrive", |events| events.frames.len() == count);
    }
    pair.receiver_events.wait_until("the frames are in order", |events| {
        frame_numbers(events, Lane::Append) == Vec::from_iter(0..400)
    });
    assert!(pair.sender.connected(RECEIVER).is_some());
    pair.sender_events.wait_until("no frame was dropped", |events| events.unreachable.is_empty());
}
