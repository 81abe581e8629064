use std::time::Duration;

use axum::Router;
use axum::routing::get;
use harness::PATIENCE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch::{self, Sender};
use tokio::task::JoinHandle;
use urls::Urls;

use super::{Bound, Listening, Options, Workers, for_all_clients};
use crate::{BindError, Keepalive, Ports};

mod limits;
mod secured;

async fn listening() -> Listening {
    listening_at("http://127.0.0.1:0").await.expect("a port is free")
}

async fn listening_at(url: &str) -> Result<Listening, BindError> {
    let urls = Urls::parse_list(url).expect("it is a list of URLs");
    Bound::bind(&urls, Ports::Exclusive).await.and_then(Bound::listen)
}

/// Serves in a task, until the sender says to stop.
fn serve(bound: Listening, router: Router, options: Options) -> (Sender<bool>, JoinHandle<()>) {
    let (stop, stopped) = watch::channel(false);
    let service = for_all_clients(router);
    (stop, tokio::spawn(bound.serve(service, Workers::threads(), options, stopped, PATIENCE)))
}

/// Requests a page over HTTP/1.1, and returns the whole answer.
async fn asked(mut stream: impl AsyncReadExt + AsyncWriteExt + Unpin, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("written");
    stream.flush().await.expect("written");
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("it ends");
    text
}

#[tokio::test]
async fn requests_under_way_are_answered_before_the_end() {
    // No other test uses this host, so the port stays closed after the end.
    let bound = listening_at("http://127.0.0.2:0").await.expect("a port is free");
    let address = bound.address().expect("it is bound");
    let (begun, begin) = watch::channel(false);
    let (go, gone) = watch::channel(false);
    let answer = move || {
        begun.send_replace(true);
        let mut gone = gone.clone();
        async move { gone.wait_for(|gone| *gone).await.map_or("lost", |_| "done") }
    };
    let (stop, serving) = serve(bound, Router::new().route("/", get(answer)), Options::PEERS);
    let mut client = TcpStream::connect(address).await.expect("it listens");
    client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("written");
    begin.clone().wait_for(|begun| *begun).await.expect("it begins");
    stop.send_replace(true);
    go.send_replace(true);
    let mut text = String::new();
    client.read_to_string(&mut text).await.expect("it ends");
    assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("done"), "{text}");
    serving.await.expect("it ends");
    assert!(TcpStream::connect(address).await.is_err(), "the address does not listen any more");
}

#[tokio::test]
async fn a_connection_that_does_not_answer_a_ping_is_closed() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const PING: u8 = 6;
    let bound = listening().await;
    let address = bound.address().expect("it is bound");
    let soon = Duration::from_millis(50);
    let options =
        Options { keepalive: Keepalive { interval: soon, timeout: soon }, ..Options::PEERS };
    let (_stop, serving) = serve(bound, Router::new(), options);
    let mut client = TcpStream::connect(address).await.expect("it listens");
    client.write_all(PREFACE).await.expect("written");
    client.write_all(&SETTINGS).await.expect("written");
    let mut frames = Vec::new();
    client.read_to_end(&mut frames).await.expect("it ends");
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
async fn a_taken_address_is_refused() {
    let first = listening().await;
    let url = format!("http://{}", first.address().expect("it is bound"));
    let urls = Urls::parse(&[url]).expect("it is a URL");
    let error = Bound::bind(&urls, Ports::Exclusive).await.expect_err("it is taken").to_string();
    assert!(error.starts_with("listen tcp 127.0.0.1:"), "{error}");
    assert!(error.ends_with("bind: address already in use"), "{error}");
}

#[tokio::test]
async fn the_file_of_a_unix_socket_exists_as_long_as_the_server_listens() {
    let folder = tempfile::tempdir().expect("a folder can be created");
    let path = folder.path().join("socket");
    let url = format!("unix://{}", path.display());
    // A socket that a killed program has left behind is replaced.
    drop(std::os::unix::net::UnixListener::bind(&path).expect("it is free"));
    assert!(path.exists());
    let bound = listening_at(&url).await.expect("the socket is not in use");
    let error = listening_at(&url).await.err().expect("the socket is in use").to_string();
    assert_eq!(error, format!("listen unix {}: bind: address already in use", path.display()));
    let router = Router::new().route("/", get(async || "done"));
    let (stop, serving) = serve(bound, router, Options::PEERS);
    let text = asked(UnixStream::connect(&path).await.expect("it listens"), "/").await;
    assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("done"), "{text}");
    stop.send_replace(true);
    serving.await.expect("it ends");
    assert!(!path.exists());
}

#[tokio::test]
async fn a_file_that_is_not_a_socket_is_not_replaced() {
    let file = tempfile::NamedTempFile::new().expect("there is room for a file");
    let url = format!("unix://{}", file.path().display());
    let error = listening_at(&url).await.err().expect("the path is taken").to_string();
    assert!(error.ends_with("bind: address already in use"), "{error}");
    assert!(file.path().exists());
}
