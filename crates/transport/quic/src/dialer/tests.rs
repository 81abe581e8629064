//! Tests how the dialer chooses among a host's addresses, and which source address it uses.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::QuicDialer;
use crate::congestion::tests::{self_signed_settings, start_server};

/// Binds a socket that is never read, so it never responds.
fn silent_socket() -> (UdpSocket, SocketAddr) {
    let socket = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).expect("a loopback port is free");
    let address = socket.local_addr().expect("the socket is bound");
    (socket, address)
}

#[tokio::test]
async fn an_unresponsive_address_does_not_delay_the_others() {
    let (_temp_dir, settings) = self_signed_settings();
    let server = start_server(&settings);
    let address = server.local_addr().expect("the socket is bound");
    let silent_sockets: Vec<_> = (0..10).map(|_| silent_socket()).collect();
    let addresses = silent_sockets.iter().map(|(_, address)| *address).chain([address]).collect();
    let dialer = QuicDialer::new(&settings, None).expect("TLS 1.3 is enabled");
    let connection = dialer.connect_any("127.0.0.1", addresses).await;
    assert_eq!(connection.expect("one address responds").remote_address(), address);
}

#[tokio::test]
async fn connections_come_from_the_local_address() {
    let (_temp_dir, settings) = self_signed_settings();
    let server = start_server(&settings);
    let address = server.local_addr().expect("the socket is bound");
    let (_socket, unreachable) = silent_socket();
    let from = Ipv4Addr::new(127, 0, 0, 3).into();
    let dialer = QuicDialer::new(&settings, Some(from)).expect("TLS 1.3 is enabled");
    let connection = dialer.connect_any("127.0.0.1", vec![unreachable, address]).await;
    assert_eq!(connection.expect("one address can be reached").remote_address(), address);
    let endpoint = dialer.endpoint(address).expect("the connection created an endpoint");
    assert_eq!(endpoint.local_addr().expect("the socket is bound").ip(), from);
    let error = dialer.connect_any("localhost", vec![unreachable]).await;
    let error = error.expect_err("IPv4 cannot reach an IPv6 address").to_string();
    assert_eq!(error, "localhost has no suitable address");
}
