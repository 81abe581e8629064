//! Tests of binding, keep-alive pings and graceful shutdown, and the setup that the submodules
//! share.

use std::time::Duration;

use axum::Router;
use axum::routing::get;
use harness::WAIT_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch::{self, Sender};
use tokio::task::JoinHandle;
use urls::Urls;

use super::{BoundSockets, ConnectionThreads, Listeners, Options, for_all_clients};
use crate::{BindError, Keepalive, PortSharing};

mod limits;
mod secured;

async fn listen_on_free_port() -> Listeners {
    listen_at("http://127.0.0.1:0").await.expect("a port is free")
}

async fn listen_at(url: &str) -> Result<Listeners, BindError> {
    let urls = Urls::parse_list(url).expect("the URLs are valid");
    BoundSockets::bind(&urls, PortSharing::Exclusive).await.and_then(BoundSockets::listen)
}

/// Spawns a server, which runs until `true` is sent on the returned channel.
fn serve(listeners: Listeners, router: Router, options: Options) -> (Sender<bool>, JoinHandle<()>) {
    let (stop, stopped) = watch::channel(false);
    let service = for_all_clients(router);
    (
        stop,
        tokio::spawn(listeners.serve_routers(
            service,
            ConnectionThreads::per_core(),
            options,
            stopped,
            WAIT_MAX,
        )),
    )
}

/// Sends an HTTP/1.1 GET request, and returns the whole response.
async fn http_get(mut stream: impl AsyncReadExt + AsyncWriteExt + Unpin, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the write succeeds");
    stream.flush().await.expect("the write succeeds");
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("the connection closes");
    text
}

#[tokio::test]
async fn in_flight_requests_complete_before_shutdown() {
    // No other test uses this address, so the port stays closed after shutdown.
    let listeners = listen_at("http://127.0.0.2:0").await.expect("a port is free");
    let address = listeners.address().expect("the socket is bound");
    let (started, has_started) = watch::channel(false);
    let (release, released) = watch::channel(false);
    let slow_handler = move || {
        started.send_replace(true);
        let mut released = released.clone();
        async move { released.wait_for(|released| *released).await.map_or("lost", |_| "done") }
    };
    let (stop, serving) =
        serve(listeners, Router::new().route("/", get(slow_handler)), Options::PEERS);
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("the write succeeds");
    has_started.clone().wait_for(|started| *started).await.expect("the request starts");
    stop.send_replace(true);
    release.send_replace(true);
    let mut text = String::new();
    client.read_to_string(&mut text).await.expect("the connection closes");
    assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("done"), "{text}");
    serving.await.expect("the server stops");
    assert!(TcpStream::connect(address).await.is_err(), "the address does not listen any more");
}

#[tokio::test]
async fn a_connection_that_ignores_pings_is_closed() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const PING: u8 = 6;
    let listeners = listen_on_free_port().await;
    let address = listeners.address().expect("the socket is bound");
    let short_interval = Duration::from_millis(50);
    let options = Options {
        keepalive: Keepalive { interval: short_interval, timeout: short_interval },
        ..Options::PEERS
    };
    let (_stop, serving) = serve(listeners, Router::new(), options);
    let mut client = TcpStream::connect(address).await.expect("the server accepts");
    client.write_all(PREFACE).await.expect("the write succeeds");
    client.write_all(&SETTINGS).await.expect("the write succeeds");
    let mut frames = Vec::new();
    client.read_to_end(&mut frames).await.expect("the connection closes");
    let mut kinds = Vec::new();
    let mut rest = &frames[..];
    while let [a, b, c, kind, ..] = *rest {
        kinds.push(kind);
        let payload = u32::from_be_bytes([0, a, b, c]) as usize;
        rest = rest.get(SETTINGS.len() + payload..).unwrap_or_default();
    }
    assert!(kinds.contains(&PING), "{kinds:?}");
    serving.abort();
}

#[tokio::test]
async fn binding_an_address_in_use_fails() {
    let first = listen_on_free_port().await;
    let url = format!("http://{}", first.address().expect("the socket is bound"));
    let urls = Urls::parse(&[url]).expect("the URL is valid");
    let error = BoundSockets::bind(&urls, PortSharing::Exclusive)
        .await
        .expect_err("the address is in use")
        .to_string();
    assert!(error.starts_with("listen tcp 127.0.0.1:"), "{error}");
    assert!(error.ends_with("bind: address already in use"), "{error}");
}

#[tokio::test]
async fn the_file_of_a_unix_socket_exists_as_long_as_the_server_listens() {
    let dir = tempfile::tempdir().expect("a temporary directory is created");
    let path = dir.path().join("socket");
    let url = format!("unix://{}", path.display());
    // A stale socket file left by a killed process is replaced.
    drop(std::os::unix::net::UnixListener::bind(&path).expect("the address is free"));
    assert!(path.exists());
    let listeners = listen_at(&url).await.expect("the socket is not in use");
    let error = listen_at(&url).await.err().expect("the socket is in use").to_string();
    assert_eq!(error, format!("listen unix {}: bind: address already in use", path.display()));
    let router = Router::new().route("/", get(async || "done"));
    let (stop, serving) = serve(listeners, router, Options::PEERS);
    let text = http_get(UnixStream::connect(&path).await.expect("the server accepts"), "/").await;
    assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("done"), "{text}");
    stop.send_replace(true);
    serving.await.expect("the server stops");
    assert!(!path.exists());
}

#[tokio::test]
async fn a_file_that_is_not_a_socket_is_not_replaced() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file is created");
    let url = format!("unix://{}", file.path().display());
    let error = listen_at(&url).await.err().expect("the path is taken").to_string();
    assert!(error.ends_with("bind: address already in use"), "{error}");
    assert!(file.path().exists());
}
