use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::Dialer;
use crate::congestion::tests::{member, self_made};

/// A socket that is never read, so that it never answers.
fn silent() -> (UdpSocket, SocketAddr) {
    let socket = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).expect("a loopback port is free");
    let address = socket.local_addr().expect("a bound socket has one");
    (socket, address)
}

#[tokio::test]
async fn an_address_that_does_not_answer_does_not_hold_up_the_others() {
    let (_folder, settings) = self_made();
    let member = member(&settings);
    let address = member.local_addr().expect("a bound socket has one");
    let silent: Vec<_> = (0..10).map(|_| silent()).collect();
    let addresses = silent.iter().map(|(_, address)| *address).chain([address]).collect();
    let dialer = Dialer::new(&settings, None).expect("TLS 1.3 is among the versions");
    let connection = dialer.connect_any("127.0.0.1", addresses).await;
    assert_eq!(connection.expect("one address answers").remote_address(), address);
}

#[tokio::test]
async fn connections_come_from_the_local_address() {
    let (_folder, settings) = self_made();
    let member = member(&settings);
    let address = member.local_addr().expect("a bound socket has one");
    let (_socket, unreachable) = silent();
    let from = Ipv4Addr::new(127, 0, 0, 3).into();
    let dialer = Dialer::new(&settings, Some(from)).expect("TLS 1.3 is among the versions");
    let connection = dialer.connect_any("127.0.0.1", vec![unreachable, address]).await;
    assert_eq!(connection.expect("one address can be reached").remote_address(), address);
    let endpoint = dialer.endpoint(address).expect("it exists since the connection was opened");
    assert_eq!(endpoint.local_addr().expect("a bound socket has one").ip(), from);
    let error = dialer.connect_any("localhost", vec![unreachable]).await;
    let error = error.expect_err("it cannot be reached from there").to_string();
    assert_eq!(error, "localhost has no suitable address");
}
