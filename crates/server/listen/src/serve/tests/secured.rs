//! Tests of connections with TLS.

use std::net::SocketAddr;

use axum::Router;
use axum::routing::get;
use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tls::{Acceptor, Connector, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time;

use super::super::ClientInfo;
use super::{ConnectionThreads, Options, WAIT_MAX, http_get, listen_at};

/// Larger than the socket buffers, so that the server has to wait for the reader.
const LARGE_BYTES: usize = 16 << 20;

/// A running TLS server, the sender that stops it, and a connector with a certificate that it
/// accepts.
struct TlsFixture {
    address: Option<SocketAddr>,
    connector: Connector,
    settings: Settings,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    directory: TempDir,
}

/// Starts a server with three endpoints: a small response, a large one, and the name in the
/// client's certificate.
async fn start_server(
    workers: ConnectionThreads,
    url: impl FnOnce(&TempDir) -> String,
) -> TlsFixture {
    let directory = TempDir::new().expect("a temporary directory is created");
    let settings =
        Authority::new("an authority").settings(directory.path(), Subject::here("client"));
    let acceptor = Acceptor::new(&settings, &[b"h2", b"http/1.1"]);
    let connector = Connector::new(&settings, &[b"http/1.1"]);
    let bound = listen_at(&url(&directory)).await.expect("the address is free");
    let address = bound.address();
    let (stop, stopped) = watch::channel(false);
    let router = Router::new()
        .route("/", get(async || "done"))
        .route("/large", get(async || "x".repeat(LARGE_BYTES)));
    let options = Options::peers(Some(acceptor));
    let service = move |connection: ClientInfo| {
        let name = format!("{:?}", connection.certificate);
        router.clone().route("/name", get(async move || name))
    };
    let serving =
        bound.serve_routers(std::sync::Arc::new(service), workers, options, stopped, WAIT_MAX);
    let serving = tokio::spawn(serving);
    TlsFixture { address, connector, settings, stop, serving, directory }
}

async fn start_on_tcp_port() -> TlsFixture {
    start_server(ConnectionThreads::per_core(), |_| "https://127.0.0.1:0".to_owned()).await
}

impl TlsFixture {
    fn address(&self) -> SocketAddr {
        self.address.expect("the server has a TCP port")
    }

    async fn shut_down(self) {
        self.stop.send_replace(true);
        self.serving.await.expect("the server stops");
    }
}

#[tokio::test]
async fn responses_arrive_complete_over_tls() {
    let fixture = start_on_tcp_port().await;
    let port = fixture.address().port();
    let connect = async || {
        fixture.connector.connect("127.0.0.1", port).await.expect("the TLS handshake succeeds")
    };
    let text = http_get(connect().await, "/").await;
    assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("done"), "{text}");
    assert!(http_get(connect().await, "/name").await.ends_with("Some(\"client\")"));
    let text = http_get(connect().await, "/large").await;
    let (_, body) = text.split_once("\r\n\r\n").expect("the response has a head");
    assert_eq!(body.len(), LARGE_BYTES);
    fixture.shut_down().await;
}

#[tokio::test]
async fn an_open_connection_is_closed_when_the_ca_file_drops_its_ca() {
    let fixture = start_on_tcp_port().await;
    let connected = fixture.connector.connect("127.0.0.1", fixture.address().port()).await;
    let mut stream = connected.expect("the TLS handshake succeeds");
    stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("the write succeeds");
    assert_eq!(stream.read_u8().await.expect("the client is served"), b'H');
    let bundle = fixture.settings.trusted.as_ref().expect("the server has a CA file");
    std::fs::write(bundle, Authority::new("another").certificate()).expect("it is writable");
    harness::soon(stream.read_to_end(&mut Vec::new())).await.expect_err("the server hangs up");
    fixture.shut_down().await;
}

#[tokio::test]
async fn silent_clients_delay_neither_other_clients_nor_shutdown() {
    // All tasks run on this thread, so that the test controls their clock.
    let fixture =
        start_server(ConnectionThreads::on_current_runtime(), |_| "https://127.0.0.1:0".to_owned())
            .await;
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(fixture.address()).await.expect("the server accepts"));
    }
    let port = fixture.address().port();
    let stream =
        fixture.connector.connect("localhost", port).await.expect("the TLS handshake succeeds");
    assert!(http_get(stream, "/").await.ends_with("done"));
    // A paused clock advances only when all tasks wait.
    time::pause();
    let ended = time::timeout(tls::HANDSHAKE_TIMEOUT / 10, fixture.shut_down()).await;
    ended.expect("the server does not wait for the silent clients");
    drop(silent);
}

#[tokio::test]
async fn clients_without_tls_or_certificate_are_disconnected() {
    let fixture = start_on_tcp_port().await;
    let mut plain = TcpStream::connect(fixture.address()).await.expect("the server accepts");
    plain.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("the write succeeds");
    let mut response = Vec::new();
    // The client gets a TLS alert or nothing, but never an HTTP response.
    drop(plain.read_to_end(&mut response).await);
    assert!(!response.starts_with(b"HTTP"), "{response:?}");
    let anonymous = Settings { own: None, ..fixture.settings.clone() };
    let port = fixture.address().port();
    let anonymous = Connector::new(&anonymous, &[]).connect("127.0.0.1", port).await;
    // With TLS 1.3, the client completes its handshake before the server rejects it.
    if let Ok(mut stream) = anonymous {
        let error = stream.read_u8().await.expect_err("the client has no certificate").to_string();
        assert!(error.contains("certificate required"), "{error}");
    }
    fixture.shut_down().await;
}

#[tokio::test]
async fn tls_works_on_a_unix_socket() {
    let fixture = start_server(ConnectionThreads::per_core(), |directory| {
        format!("unixs://{}", directory.path().join("socket").display())
    });
    let fixture = fixture.await;
    let path = fixture.directory.path().join("socket");
    let stream = UnixStream::connect(&path).await.expect("the server accepts");
    let stream =
        fixture.connector.over(stream, "localhost").await.expect("the TLS handshake succeeds");
    assert!(http_get(stream, "/").await.ends_with("done"));
    fixture.shut_down().await;
}

/// Listens on a TLS URL and a plaintext URL with the same address.
#[tokio::test]
async fn tls_is_optional_if_both_schemes_share_an_address() {
    let fixture = start_server(ConnectionThreads::per_core(), |_| {
        "http://127.0.0.1:0,https://127.0.0.1:0".to_owned()
    })
    .await;
    let port = fixture.address().port();
    let plain = TcpStream::connect(fixture.address()).await.expect("the server accepts");
    assert!(http_get(plain, "/name").await.ends_with("None"));
    let stream =
        fixture.connector.connect("127.0.0.1", port).await.expect("the TLS handshake succeeds");
    assert!(http_get(stream, "/name").await.ends_with("Some(\"client\")"));
    // Like an unfinished handshake, a client that never sends its first byte does not delay
    // shutdown.
    let silent = TcpStream::connect(fixture.address()).await.expect("the server accepts");
    fixture.shut_down().await;
    drop(silent);

    let both_schemes = |directory: &TempDir| {
        let path = directory.path().join("socket");
        format!("unix://{0},unixs://{0}", path.display())
    };
    let fixture = start_server(ConnectionThreads::per_core(), both_schemes).await;
    let connect = || UnixStream::connect(fixture.directory.path().join("socket"));
    assert!(
        http_get(connect().await.expect("the server accepts"), "/name").await.ends_with("None")
    );
    let stream = connect().await.expect("the server accepts");
    let stream =
        fixture.connector.over(stream, "localhost").await.expect("the TLS handshake succeeds");
    assert!(http_get(stream, "/name").await.ends_with("Some(\"client\")"));
    fixture.shut_down().await;
}
