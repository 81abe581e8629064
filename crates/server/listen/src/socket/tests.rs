//! Tests of address selection, dual-stack binding, TCP keep-alive and port sharing.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::net::sockopt;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use urls::Urls;

use super::{
    AnyListener, BindError, BindTarget, BoundAddress, BoundSocket, ClientStream, KEEPALIVE_PROBES,
    PortSharing,
};

fn choose_target(addresses: &[&str]) -> Option<BindTarget> {
    let addresses: Vec<SocketAddr> =
        addresses.iter().map(|address| address.parse().expect("the address is valid")).collect();
    BindTarget::choose(&addresses)
}

#[test]
fn addresses_are_chosen_as_go_chooses_them() {
    let one = |address: &str| Some(BindTarget::One(address.parse().expect("the address is valid")));
    let any = Some(BindTarget::Any { port: 2379 });
    let cases: [(&[&str], Option<BindTarget>); 7] = [
        (&["[::1]:2379", "127.0.0.1:2379"], one("127.0.0.1:2379")),
        (&["127.0.0.1:2379", "[::1]:2379"], one("127.0.0.1:2379")),
        (&["[2001:db8::1]:2379", "[2001:db8::2]:2379"], one("[2001:db8::1]:2379")),
        (&["192.0.2.1:2379"], one("192.0.2.1:2379")),
        (&["0.0.0.0:2379"], any),
        (&["[::]:2379"], any),
        (&[], None),
    ];
    for (addresses, expected) in cases {
        assert_eq!(choose_target(addresses), expected, "{addresses:?}");
    }
}

async fn bind(url: &str, ports: PortSharing) -> Result<BoundAddress, BindError> {
    let urls = Urls::parse(&[url]).expect("the URL is valid");
    BoundAddress::bind(urls.iter().next().expect("there is one URL"), ports).await
}

async fn bind_exclusive(url: &str) -> BoundAddress {
    bind(url, PortSharing::Exclusive).await.expect("a port is free")
}

#[tokio::test]
async fn a_wildcard_address_accepts_both_families() {
    for url in ["http://0.0.0.0:0", "http://[::]:0"] {
        let (listener, _) = bind_exclusive(url).await.listen().expect("listening succeeds");
        let port = listener.tcp_address().expect("the socket is bound").port();
        for address in
            [SocketAddr::from((Ipv4Addr::LOCALHOST, port)), (Ipv6Addr::LOCALHOST, port).into()]
        {
            let client = TcpStream::connect(address).await.expect("the server accepts");
            let (_, from) = listener.accept().await.expect("a client has connected");
            // The address must be reported as IPv4, which is what a client certificate would
            // contain.
            assert_eq!(from, client.local_addr().ok(), "{url}");
        }
    }
}

#[tokio::test]
async fn datagrams_to_a_wildcard_address_are_received_by_a_socket_for_each_family() {
    let BoundSocket::Udp(sockets) = bind_exclusive("quic://0.0.0.0:0").await.kind else {
        panic!("QUIC uses UDP")
    };
    let addresses: Vec<SocketAddr> =
        sockets.iter().map(|socket| socket.local_addr().expect("the socket is bound")).collect();
    let port = addresses[0].port();
    let expected =
        [SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)), (Ipv6Addr::UNSPECIFIED, port).into()];
    assert_eq!(addresses, expected);
}

#[tokio::test]
async fn tcp_keepalive_detects_a_dead_client_within_a_minute() {
    let (listener, _) =
        bind_exclusive("http://127.0.0.1:0").await.listen().expect("listening succeeds");
    let AnyListener::Tcp(tcp_listener) = &listener else { panic!("expected a TCP listener") };
    let address = tcp_listener.local_addr().expect("the socket is bound");
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    client.write_all(b"a").await.expect("the write succeeds");
    let (stream, _) = listener.accept().await.expect("a client has connected");
    let ClientStream::Tcp(stream) = stream else { panic!("expected a TCP connection") };
    assert_eq!(sockopt::socket_keepalive(&stream), Ok(true));
    assert_eq!(sockopt::tcp_keepcnt(&stream), Ok(KEEPALIVE_PROBES));
    let idle = sockopt::tcp_keepidle(&stream).expect("the option is readable");
    let interval = sockopt::tcp_keepintvl(&stream).expect("the option is readable");
    assert!(
        (idle + interval * KEEPALIVE_PROBES).as_secs() <= 60,
        "{idle:?}, {KEEPALIVE_PROBES} times {interval:?}"
    );
}

#[tokio::test]
async fn a_port_can_be_shared_if_both_sockets_opt_in() {
    let share = |url| bind(url, PortSharing::Shared);
    let first = share("http://127.0.0.1:0").await.expect("a port is free");
    let (listener, _) = first.listen().expect("listening succeeds");
    let address = listener.tcp_address().expect("the socket is bound");
    let url = format!("http://{address}");
    let second = share(&url).await.expect("the port is shared");
    second.listen().expect("both sockets can listen");
    let refused =
        bind(&url, PortSharing::Exclusive).await.expect_err("the port is in use").to_string();
    assert!(refused.ends_with("bind: address already in use"), "{refused}");

    let first = share("quic://127.0.0.1:0").await.expect("a port is free");
    let BoundSocket::Udp(sockets) = first.kind else { panic!("QUIC uses UDP") };
    let address = sockets[0].local_addr().expect("the socket is bound");
    let url = format!("quic://{address}");
    share(&url).await.expect("the port is shared");
    bind(&url, PortSharing::Exclusive).await.expect_err("the port is in use");
}
