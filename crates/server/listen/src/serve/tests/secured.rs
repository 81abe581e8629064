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

use super::super::Client;
use super::{Options, PATIENCE, Workers, asked, listening_at};

/// More than the buffers of sockets hold, so that the server has to wait for the reader.
const LARGE_BYTES: usize = 16 << 20;

/// A server, the sender that stops it, and a client that it accepts.
struct World {
    address: Option<SocketAddr>,
    connector: Connector,
    settings: Settings,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    directory: TempDir,
}

/// Serves a short answer, a large one, and the name in the client's certificate.
async fn serving(workers: Workers, url: impl FnOnce(&TempDir) -> String) -> World {
    let directory = TempDir::new().expect("a folder can be created");
    let settings =
        Authority::new("an authority").settings(directory.path(), Subject::here("client"));
    let acceptor = Acceptor::new(&settings, &[b"h2", b"http/1.1"]);
    let connector = Connector::new(&settings, &[b"http/1.1"]);
    let bound = listening_at(&url(&directory)).await.expect("it is free");
    let address = bound.address();
    let (stop, stopped) = watch::channel(false);
    let router = Router::new()
        .route("/", get(async || "done"))
        .route("/large", get(async || "x".repeat(LARGE_BYTES)));
    let options = Options::peers(Some(acceptor));
    let service = move |connection: Client| {
        let name = format!("{:?}", connection.certificate);
        router.clone().route("/name", get(async move || name))
    };
    let serving = bound.serve(service, workers, options, stopped, PATIENCE);
    let serving = tokio::spawn(serving);
    World { address, connector, settings, stop, serving, directory }
}

async fn served_at_a_port() -> World {
    serving(Workers::threads(), |_| "https://127.0.0.1:0".to_owned()).await
}

impl World {
    fn address(&self) -> SocketAddr {
        self.address.expect("it is bound to a port")
    }

    async fn end(self) {
        self.stop.send_replace(true);
        self.serving.await.expect("it ends");
    }
}

#[tokio::test]
async fn requests_are_answered_whole() {
    let world = served_at_a_port().await;
    let port = world.address().port();
    let connect = async || world.connector.connect("127.0.0.1", port).await.expect("it is valid");
    let text = asked(connect().await, "/").await;
    assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("done"), "{text}");
    assert!(asked(connect().await, "/name").await.ends_with("Some(\"client\")"));
    let text = asked(connect().await, "/large").await;
    let (_, body) = text.split_once("\r\n\r\n").expect("there is a head");
    assert_eq!(body.len(), LARGE_BYTES);
    world.end().await;
}

#[tokio::test]
async fn silent_clients_delay_neither_others_nor_the_end() {
    // All tasks run on this thread, so that the test controls their clock.
    let world = serving(Workers::here(), |_| "https://127.0.0.1:0".to_owned()).await;
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(TcpStream::connect(world.address()).await.expect("it listens"));
    }
    let port = world.address().port();
    let stream = world.connector.connect("localhost", port).await.expect("it is valid");
    assert!(asked(stream, "/").await.ends_with("done"));
    // A paused clock advances only when all tasks wait.
    time::pause();
    let ended = time::timeout(tls::HANDSHAKE_TIMEOUT / 10, world.end()).await;
    ended.expect("the server does not wait for the silent clients");
    drop(silent);
}

#[tokio::test]
async fn clients_without_tls_or_certificate_are_disconnected() {
    let world = served_at_a_port().await;
    let mut plain = TcpStream::connect(world.address()).await.expect("it listens");
    plain.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("written");
    let mut answer = Vec::new();
    // The client gets an alert or nothing, but never an answer.
    drop(plain.read_to_end(&mut answer).await);
    assert!(!answer.starts_with(b"HTTP"), "{answer:?}");
    let stranger = Settings { own: None, ..world.settings.clone() };
    let port = world.address().port();
    let stranger = Connector::new(&stranger, &[]).connect("127.0.0.1", port).await;
    // With TLS 1.3 the client's handshake is complete before the server refuses the client.
    if let Ok(mut stream) = stranger {
        let error = stream.read_u8().await.expect_err("it has no certificate").to_string();
        assert!(error.contains("certificate required"), "{error}");
    }
    world.end().await;
}

#[tokio::test]
async fn a_unix_socket_can_be_secured_too() {
    let world = serving(Workers::threads(), |directory| {
        format!("unixs://{}", directory.path().join("socket").display())
    });
    let world = world.await;
    let path = world.directory.path().join("socket");
    let stream = UnixStream::connect(&path).await.expect("it listens");
    let stream = world.connector.over(stream, "localhost").await.expect("it is valid");
    assert!(asked(stream, "/").await.ends_with("done"));
    world.end().await;
}

/// A URL with TLS and one without, for the same address.
#[tokio::test]
async fn clients_decide_about_tls_if_both_schemes_have_one_address() {
    let world =
        serving(Workers::threads(), |_| "http://127.0.0.1:0,https://127.0.0.1:0".to_owned()).await;
    let port = world.address().port();
    let plain = TcpStream::connect(world.address()).await.expect("it listens");
    assert!(asked(plain, "/name").await.ends_with("None"));
    let stream = world.connector.connect("127.0.0.1", port).await.expect("it is valid");
    assert!(asked(stream, "/name").await.ends_with("Some(\"client\")"));
    // Like a handshake that is never completed, a missing first byte does not delay the end.
    let silent = TcpStream::connect(world.address()).await.expect("it listens");
    world.end().await;
    drop(silent);

    let both = |directory: &TempDir| {
        let path = directory.path().join("socket");
        format!("unix://{0},unixs://{0}", path.display())
    };
    let world = serving(Workers::threads(), both).await;
    let connect = || UnixStream::connect(world.directory.path().join("socket"));
    assert!(asked(connect().await.expect("it listens"), "/name").await.ends_with("None"));
    let stream = connect().await.expect("it listens");
    let stream = world.connector.over(stream, "localhost").await.expect("it is valid");
    assert!(asked(stream, "/name").await.ends_with("Some(\"client\")"));
    world.end().await;
}
