//! Tests the size of a new connection's first flight.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, ServerConfig};
use quinn_proto::{Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint};
use tls::Connector;

use super::FIRST_FLIGHT_BYTES_MAX;
use crate::congestion::tests::{self_signed_settings, server_config};
use crate::tuning;
use crate::wire::PROTOCOL;

/// One side of a connection, driven without a socket.
struct SimulatedEndpoint {
    address: SocketAddr,
    endpoint: Endpoint,
    connection: Option<(ConnectionHandle, Connection)>,
}

impl SimulatedEndpoint {
    fn new(port: u16, server: Option<ServerConfig>) -> Self {
        let endpoint =
            Endpoint::new(Arc::new(tuning::endpoint_config()), server.map(Arc::new), true, None);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self { address, endpoint, connection: None }
    }

    fn connection(&mut self) -> &mut Connection {
        &mut self.connection.as_mut().expect("a connection exists").1
    }

    /// Returns the datagrams that this side sends at `now`.
    fn send(&mut self, now: Instant) -> Vec<Vec<u8>> {
        let Some((_, connection)) = &mut self.connection else { return Vec::new() };
        let mut datagrams = Vec::new();
        loop {
            let mut datagram = Vec::new();
            match connection.poll_transmit(now, 1, &mut datagram) {
                Some(_) => datagrams.push(datagram),
                None => return datagrams,
            }
        }
    }

    fn receive(&mut self, now: Instant, from: SocketAddr, datagrams: Vec<Vec<u8>>) {
        for datagram in datagrams {
            let mut response = Vec::new();
            let datagram = BytesMut::from(&datagram[..]);
            match self.endpoint.handle(now, from, None, None, datagram, &mut response) {
                Some(DatagramEvent::NewConnection(incoming)) => {
                    let accepted = self.endpoint.accept(incoming, now, &mut response, None);
                    self.connection = Some(accepted.expect("the server accepts the client"));
                }
                Some(DatagramEvent::ConnectionEvent(_, event)) => {
                    self.connection().handle_event(event);
                }
                Some(DatagramEvent::Response(_)) => panic!("the server accepts the connection"),
                None => {}
            }
            let (handle, connection) = self.connection.as_mut().expect("a connection exists");
            while let Some(event) = connection.poll_endpoint_events() {
                if let Some(event) = self.endpoint.handle_event(*handle, event) {
                    connection.handle_event(event);
                }
            }
        }
    }
}

/// Returns how many bytes a client with plenty of data sends before the first acknowledgement can
/// arrive.
fn first_flight_bytes(delay: Duration) -> u64 {
    let (_temp_dir, settings) = self_signed_settings();
    let mut client = SimulatedEndpoint::new(1, None);
    let mut server = SimulatedEndpoint::new(2, Some(server_config(&settings)));

    let crypto = Connector::new(&settings, &[PROTOCOL]).config().expect("the files exist");
    let crypto = QuicClientConfig::try_from(crypto).expect("TLS 1.3 is enabled");
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(tuning::transport_config());
    let mut now = Instant::now();
    let connecting = client.endpoint.connect(now, config, server.address, "127.0.0.1");
    client.connection = Some(connecting.expect("the address and the name are valid"));
    while client.connection().is_handshaking() {
        let datagrams = client.send(now);
        now += delay;
        server.receive(now, client.address, datagrams);
        let datagrams = server.send(now);
        now += delay;
        client.receive(now, server.address, datagrams);
    }
    let stream = client.connection().streams().open(Dir::Bi).expect("one stream may be opened");
    let content = [7; 64 << 10];
    client.connection().send_stream(stream).write(&content).expect("the stream is open");
    let first_ack_at = now + 2 * delay;
    let mut flight = 0;
    loop {
        flight += client.send(now).iter().map(Vec::len).sum::<usize>();
        match client.connection().poll_timeout() {
            Some(next) if next < first_ack_at => now = next,
            _ => return flight as u64,
        }
        client.connection().handle_timeout(now);
    }
}

/// The short delay selects Cubic, and the long one selects BBR.
#[test]
fn the_first_flight_stays_within_the_rfc_9002_limit() {
    for delay in [Duration::from_millis(1), Duration::from_millis(50)] {
        let flight = first_flight_bytes(delay);
        assert!(flight <= FIRST_FLIGHT_BYTES_MAX, "{flight} bytes with a delay of {delay:?}");
        assert!(flight > FIRST_FLIGHT_BYTES_MAX / 2, "only {flight} bytes, delay {delay:?}");
    }
}
