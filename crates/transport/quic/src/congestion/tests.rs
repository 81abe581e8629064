//! Tests the choice between Cubic and BBR on real sockets. Other unit tests share the TLS and
//! server setup in this file.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Endpoint, ServerConfig};
use tempfile::TempDir;
use tls::{Acceptor, Settings};
use tokio::net::UdpSocket;
use tokio::runtime::Runtime;
use tokio::time;

use super::{CubicOrBbr, DISTANT_RTT_MIN};
use crate::dialer::QuicDialer;
use crate::tuning;
use crate::wire::PROTOCOL;

/// Returns TLS settings with a self-signed certificate, and the directory that contains it.
pub(crate) fn self_signed_settings() -> (TempDir, Settings) {
    let temp_dir = TempDir::new().expect("a directory can be created");
    let key_pair = tls::self_made(temp_dir.path(), &["127.0.0.1"], 1).expect("a new key pair");
    (temp_dir, Settings { own: Some(key_pair), trusts_any_server: true, ..Settings::default() })
}

pub(crate) fn server_config(settings: &Settings) -> ServerConfig {
    let crypto = Acceptor::new(settings, &[PROTOCOL]).config().expect("the files exist");
    let crypto = QuicServerConfig::try_from(crypto).expect("TLS 1.3 is enabled");
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(tuning::transport_config());
    config
}

/// Starts an endpoint that accepts all connections.
pub(crate) fn start_server(settings: &Settings) -> Endpoint {
    let endpoint = Endpoint::server(server_config(settings), (Ipv4Addr::LOCALHOST, 0).into());
    let endpoint = endpoint.expect("a loopback port is free");
    let accepting = endpoint.clone();
    tokio::spawn(async move {
        while let Some(incoming) = accepting.accept().await {
            tokio::spawn(async move {
                let connection = incoming.await.expect("the handshake succeeds");
                connection.closed().await;
            });
        }
    });
    endpoint
}

/// Starts a UDP relay to `server`, and returns its address. A round trip through it takes at least
/// twice `delay`.
async fn delaying_relay(server: SocketAddr, delay: Duration) -> SocketAddr {
    let front_socket =
        UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a loopback port is free");
    let back_socket =
        UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a loopback port is free");
    let address = front_socket.local_addr().expect("the socket is bound");
    tokio::spawn(async move {
        let mut to_server = vec![0; 1 << 16];
        let mut to_client = vec![0; 1 << 16];
        let mut sender = None;
        // One datagram at a time is enough for a handshake.
        loop {
            tokio::select! {
                Ok((length, from)) = front_socket.recv_from(&mut to_server) => {
                    sender = Some(from);
                    time::interval_at(time::Instant::now() + delay, delay).tick().await;
                    back_socket.send_to(&to_server[..length], server).await.expect("sent");
                }
                Ok((length, _)) = back_socket.recv_from(&mut to_client) => {
                    let sender = sender.expect("the client sends the first datagram");
                    time::interval_at(time::Instant::now() + delay, delay).tick().await;
                    front_socket.send_to(&to_client[..length], sender).await.expect("sent");
                }
            }
        }
    });
    address
}

/// Connects to the address, and returns whether the congestion controller considers it distant.
async fn is_distant(dialer: &QuicDialer, address: SocketAddr) -> bool {
    let connection = dialer.connect("127.0.0.1", address.port()).await.expect("a member listens");
    // The controller measures round trips only after the handshake.
    let (mut stream, _) = connection.open_bi().await.expect("one stream may be opened");
    stream.write_all(b"hello").await.expect("the window is open");
    stream.finish().expect("the stream is still open");
    assert_eq!(stream.stopped().await, Ok(None), "the server received all data");
    let controller = connection.congestion_state().into_any();
    controller.downcast::<CubicOrBbr>().expect("the controller is a `CubicOrBbr`").is_distant
}

#[test]
fn the_minimum_round_trip_time_selects_the_congestion_controller() {
    let (_temp_dir, settings) = self_signed_settings();
    let dialer = QuicDialer::new(&settings, None).expect("TLS 1.3 is enabled");
    Runtime::new().expect("a runtime can be built").block_on(async {
        let server = start_server(&settings);
        let address = server.local_addr().expect("the socket is bound");
        // On a busy CPU, all round trips of a connection may be slow, so try several connections.
        let mut any_was_nearby = false;
        for _ in 0..20 {
            any_was_nearby = any_was_nearby || !is_distant(&dialer, address).await;
        }
        assert!(any_was_nearby);
        assert!(is_distant(&dialer, delaying_relay(address, DISTANT_RTT_MIN / 2).await).await);
    });
}
