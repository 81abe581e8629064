use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use harness::within;
use http::Uri;
use rustix::net::sockopt;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tower_service::Service;

use super::{Connector, DialTarget, KEEPALIVE_IDLE};
use crate::authority::{Authority, Subject};
use crate::{Acceptor, ConnectError, ConnectErrorKind, Settings};

/// An address at which connection attempts hang. The listener's backlog is full, so the kernel
/// drops new SYN packets.
struct BlackHole {
    _listener: TcpListener,
    _queued: TcpStream,
}

impl BlackHole {
    async fn bind(address: SocketAddr) -> Option<Self> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4(),
            SocketAddr::V6(_) => TcpSocket::new_v6(),
        };
        let socket = socket.expect("a socket can be made");
        match socket.bind(address) {
            Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return None,
            bound => bound.expect("the loopback interface has IPv4 and IPv6"),
        }
        let listener = socket.listen(0).expect("a bound socket can listen");
        let queued = TcpStream::connect(address).await.expect("the queue has one place");
        Some(Self { _listener: listener, _queued: queued })
    }
}

/// Returns an IPv4 listener, an IPv6 black hole on the same port, and both addresses, IPv6 first.
async fn listener_and_black_hole() -> (TcpListener, BlackHole, Vec<SocketAddr>) {
    loop {
        let member = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port is free");
        let address = member.local_addr().expect("it is bound");
        let unresponsive = SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()));
        // Retry if another process is using this port on IPv6.
        if let Some(black_hole) = BlackHole::bind(unresponsive).await {
            return (member, black_hole, vec![unresponsive, address]);
        }
    }
}

struct TlsFixture {
    settings: Settings,
    _directory: TempDir,
}

impl TlsFixture {
    fn new() -> Self {
        let directory = TempDir::new().expect("a folder can be created");
        let settings =
            Authority::new("an authority").settings(directory.path(), Subject::here("member"));
        Self { settings, _directory: directory }
    }

    fn connector(&self) -> Connector {
        Connector::new(&self.settings, &[b"h2"])
    }
}

/// Connects to the URI, and reads everything that the server sends.
async fn read_greeting(mut connector: Connector, uri: &str) -> String {
    let connecting = connector.call(Uri::try_from(uri).expect("this is a URI"));
    let stream = within("an address that answers", connecting).await;
    let mut greeting = String::new();
    let mut stream = stream.expect("the member listens").into_inner();
    stream.read_to_string(&mut greeting).await.expect("the member sends text");
    greeting
}

async fn send_greeting(mut stream: impl super::Stream) {
    stream.write_all(b"hello").await.expect("the client reads");
    stream.shutdown().await.expect("the client reads");
}

/// Asserts that the connector reaches the server at `host`, both without and with TLS.
async fn assert_connects<S: super::Stream>(
    fixture: &TlsFixture,
    connector: Connector,
    host: &str,
    accept: impl AsyncFn() -> S,
) {
    let plain = format!("http://{host}");
    let secured = format!("https://{host}");
    let serving = async { send_greeting(accept().await).await };
    assert_eq!(
        tokio::join!(read_greeting(connector.clone(), &plain), serving).0,
        "hello",
        "{plain}"
    );
    let acceptor = Acceptor::new(&fixture.settings, &[b"h2"]);
    let serving = async {
        send_greeting(acceptor.accept(accept().await, None).await.expect("the client is trusted"))
            .await;
    };
    assert_eq!(tokio::join!(read_greeting(connector, &secured), serving).0, "hello", "{secured}");
}

#[tokio::test]
async fn an_unresponsive_address_does_not_block_the_others() {
    let fixture = TlsFixture::new();
    let (member, _black_hole, addresses) = listener_and_black_hole().await;
    let port = addresses[1].port();
    let connector = Connector { target: DialTarget::Addresses(addresses), ..fixture.connector() };
    let accept = async || member.accept().await.expect("it is reached").0;
    assert_connects(&fixture, connector, &format!("localhost:{port}"), accept).await;
}

#[tokio::test(start_paused = true)]
async fn addresses_in_one_family_share_the_connect_timeout() {
    let member = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port is free");
    let port = member.local_addr().expect("it is bound").port();
    let unresponsive = SocketAddr::from(([127, 0, 0, 2], port));
    let _black_hole = BlackHole::bind(unresponsive).await.expect("the address is free");
    let addresses = vec![unresponsive, member.local_addr().expect("it is bound")];
    let connector = Connector::new(&Settings::default(), &[]);
    let connector = connector.with_connect_timeout(Duration::from_millis(400));
    let connector = Connector { target: DialTarget::Addresses(addresses), ..connector };
    let connecting = within("a connection", connector.connect_plain("localhost", port)).await;
    connecting.expect("the second address answers");
}

#[tokio::test]
async fn connections_enable_tcp_keepalive_and_nodelay() {
    let member = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port is free");
    let port = member.local_addr().expect("it is bound").port();
    let connector = Connector::new(&Settings::default(), &[]);
    let stream = connector.connect_plain("127.0.0.1", port).await.expect("it listens");
    assert!(stream.nodelay().expect("the socket is open"));
    assert!(sockopt::socket_keepalive(&stream).expect("the socket is open"));
    assert_eq!(sockopt::tcp_keepidle(&stream).expect("the socket is open"), KEEPALIVE_IDLE);
}

#[tokio::test]
async fn connections_bind_to_the_configured_local_address() {
    let member = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port is free");
    let address = member.local_addr().expect("it is bound");
    let from = Ipv4Addr::new(127, 0, 0, 3).into();
    let connector = Connector::new(&Settings::default(), &[]).with_local_address(Some(from));
    // The IPv6 address cannot be reached from an IPv4 address.
    let unreachable = SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()));
    let connector =
        Connector { target: DialTarget::Addresses(vec![unreachable, address]), ..connector };
    let stream = connector.connect_plain("localhost", address.port()).await;
    let stream = stream.expect("one address can be reached");
    assert_eq!(stream.local_addr().expect("it is open").ip(), from);
}

#[tokio::test]
async fn unix_sockets_work_with_and_without_tls() {
    let fixture = TlsFixture::new();
    let directory = TempDir::new().expect("a folder can be created");
    let path = directory.path().join("localhost:2379");
    let member = UnixListener::bind(&path).expect("the path is free");
    let connector = fixture.connector().with_unix_socket(&path);
    let accept = async || member.accept().await.expect("it is reached").0;
    assert_connects(&fixture, connector, "localhost", accept).await;
}

#[tokio::test]
async fn dial_errors_include_the_address() {
    let refusing = TcpSocket::new_v4().expect("a socket can be made");
    refusing.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a port is free");
    let port = refusing.local_addr().expect("it is bound").port();
    let connector = Connector::new(&Settings::default(), &[]);
    let error = connector.connect_plain("127.0.0.1", port).await.expect_err("it does not listen");
    assert_eq!(error.to_string(), format!("dial tcp 127.0.0.1:{port}: connection refused"));
    assert!(ConnectError::of(&error).is_refused());
    let connector = connector.with_unix_socket("/nowhere/socket");
    let error = connector.open(&Uri::from_static("http://localhost")).await.err();
    let error = error.expect("there is no such socket").to_string();
    assert_eq!(error, "dial unix /nowhere/socket: no such file or directory");
}

#[tokio::test]
async fn alpn_mismatch_and_unknown_ca_have_distinct_error_kinds() {
    let own = TlsFixture::new();
    let foreign = TlsFixture::new();
    for (server, protocol, kind) in [
        (&own, b"h3", ConnectErrorKind::NoApplicationProtocol),
        (&foreign, b"h2", ConnectErrorKind::UnknownCa),
    ] {
        let (client_io, server_io) = tokio::io::duplex(1 << 16);
        let connector = own.connector();
        let acceptor = Acceptor::new(&server.settings, &[protocol]);
        let (result, _) =
            tokio::join!(connector.over(client_io, "localhost"), acceptor.accept(server_io, None));
        assert_eq!(result.err().map(|error| ConnectError::of(&error).kind), Some(kind));
    }
}
