//! Tests the JSON gateway over WebSockets.

use std::io::{Read, Write};
use std::net::TcpStream;

use integration::{Cluster, Server, Tools, WAIT_MAX, eventually};
use serde_json::Value;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{Message, WebSocket};

use crate::debug::metric;
use crate::gateway::{call, connect, log_in};

/// A request that watches the key `a`.
pub(crate) const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;

/// Builds a handshake request with additional headers. The key is the example from RFC 6455.
pub(crate) fn handshake(path: &str, headers: &str) -> String {
    format!(
        "GET /v3/{path} HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\n\
         Upgrade: WebSocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
    )
}

/// Sends a request, and reads only the status line and headers of the response.
fn head(url: &str, request: &str) -> (String, TcpStream) {
    let mut stream = connect(url);
    let mut head = String::new();
    let mut byte = [0];
    stream.write_all(request.as_bytes()).expect("it is sent");
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte).expect("the member answers");
        head.push(byte[0].into());
    }
    (head, stream)
}

pub(crate) struct Socket(pub(crate) WebSocket<TcpStream>);

impl Socket {
    pub(crate) fn open(url: &str, path: &str, headers: &str) -> Self {
        let (head, stream) = head(url, &handshake(path, headers));
        assert!(head.contains(" 101 ") && head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
        assert_eq!(head.contains(": Bearer\r\n"), headers.contains("Protocol: Bearer"), "{head}");
        Self(WebSocket::from_raw_socket(stream, Role::Client, None))
    }

    fn send(&mut self, message: impl Into<Message>) {
        self.0.send(message.into()).expect("the websocket is open");
    }

    pub(crate) fn receive(&mut self) -> Value {
        match self.0.read() {
            Ok(Message::Text(text)) if !text.contains('\n') => {
                serde_json::from_str(&text).expect("it is JSON")
            }
            other => panic!("no answer: {other:?}"),
        }
    }

    pub(crate) fn round_trip(&mut self, message: impl Into<Message>) -> Value {
        self.send(message);
        self.receive()
    }

    fn close_code(&mut self) -> u16 {
        match self.0.read() {
            Ok(Message::Close(Some(frame))) => frame.code.into(),
            other => panic!("not closed: {other:?}"),
        }
    }
}

/// Runs a test against etcd 3.7, and then against the server under test.
pub(crate) fn with_etcd_and_etcdd(flags: &[&str], test: impl Fn(&Cluster, &str)) {
    for server in [&Server::at(Tools::installed().etcd_3_7()), Server::under_test()] {
        println!("testing {}", server.path.display());
        let cluster = Cluster::start_server(server, 1, flags);
        test(&cluster, &cluster.members[0].client_url);
    }
}

#[test]
fn watches_and_keep_alives_work_as_in_etcd() {
    with_etcd_and_etcdd(&[], |cluster, url| {
        let mut watch = Socket::open(url, "watch", "");
        assert_eq!(watch.round_trip(WATCH)["result"]["created"], true);
        cluster.client().put("a", &"\0".repeat(1_200_000)).expect("it is written");
        assert!(watch.receive()["result"]["events"][0]["kv"]["value"] == "A".repeat(1_600_000));
        // A message can be binary, and can contain a fragment of a JSON object or several objects.
        watch.send(r#"{"cancel_request":"#.as_bytes());
        assert_eq!(watch.round_trip(format!("{{}}}}{WATCH}"))["result"]["canceled"], true);
        assert_eq!(watch.receive()["result"]["watch_id"], "1");
        watch.send(Message::Ping("p".into()));
        assert_eq!(watch.0.read().expect("it is open"), Message::Pong("p".into()));
        watch.send(Message::Close(None));
        assert!(watch.0.read().expect("the member confirms it").is_close());

        call(url, "lease/grant", r#"{"ID":7,"TTL":600}"#);
        let mut renewals = Socket::open(url, "lease/keepalive", "");
        assert_eq!(renewals.round_trip(r#"{"ID":8}"#)["result"]["TTL"], Value::Null);
        assert_eq!(renewals.round_trip(r#"{"ID":7}"#)["result"]["TTL"], "600");
        assert_eq!(Socket::open(url, "other", "").receive()["message"], "Not Found");
    });
}

#[test]
fn a_library_may_send_its_own_origin_but_a_page_of_another_origin_is_refused() {
    let cluster = Cluster::start(1);
    let url = &cluster.members[0].client_url;
    let created = Socket::open(url, "watch", "Origin: http://a\r\n").round_trip(WATCH);
    assert_eq!(created["result"]["created"], true);
    let (head, _) = head(url, &handshake("watch", "Origin: https://page.example\r\n"));
    assert!(head.starts_with("HTTP/1.1 403"), "{head}");
}

#[test]
fn handshakes_and_tokens_are_checked_as_in_etcd() {
    with_etcd_and_etcdd(
        &["--host-whitelist=a", "--cors=http://a:80", "--bcrypt-cost=4"],
        |_, url| {
            for (valid, changed, code) in [
                ("Host: a", "Host: b", 421),
                ("Host: a", "Host: a\r\nOrigin: http://a:80", 101),
                ("Host: a", "Host: a\r\nOrigin: http://a", 101),
                ("/v3/", "/v3beta/", 101),
                ("GET", "POST", 405),
                (": 13", ": 12", 400),
                ("dGhl", "", 400),
                ("-Key", "-Other", 400),
                (", Upgrade", "", 501),
            ] {
                let (head, _) = head(url, &handshake("watch", "").replace(valid, changed));
                assert!(head.starts_with(&format!("HTTP/1.1 {code}")), "{valid}: {head}");
            }
            let token = log_in(url);
            for (header, refusal) in [
                ("Sec-WebSocket-Protocol: Bearer, TOKEN", None),
                ("Sec-WebSocket-Protocol: Bearer,TOKEN", None),
                ("Sec-WebSocket-Protocol: Bearer, x.1\r\nCookie: a=b; token=TOKEN", None),
                ("Cookie: token=\"TOKEN\"", None),
                ("Sec-WebSocket-Protocol: Bearer, x.1", Some("invalid auth token")),
                ("Authorization: TOKEN", Some("user name is empty")),
            ] {
                let headers = header.replace("TOKEN", &token) + "\r\n";
                let response =
                    Socket::open(url, "watch", &headers).round_trip(WATCH)["result"].take();
                let reason =
                    response["cancel_reason"].as_str().and_then(|text| text.rsplit(": ").next());
                assert!(response["created"] == true && reason == refusal, "{header}: {response}");
            }
        },
    );
}

#[test]
fn a_websocket_closes_with_its_call_and_vice_versa() {
    let mut cluster = Cluster::start(1);
    let url = cluster.members[0].client_url.clone();
    let open = |path| Socket::open(&url, path, "");
    for (path, text, pointer, expected) in [
        ("kv/put", r#"{"key":"Yg=="}"#, "/header/revision", Value::from("2")),
        ("kv/put", "{}", "/message", "etcdserver: key is not provided".into()),
        ("watch", "nonsense", "/code", 3.into()),
    ] {
        let mut socket = open(path);
        assert_eq!(socket.round_trip(text).pointer(pointer), Some(&expected));
        assert_eq!(socket.close_code(), 1000);
    }
    // A frame header that announces a 16 MiB payload.
    let mut long = open("watch");
    long.0.get_mut().write_all(b"\x81\xff\0\0\0\0\x01\0\0\0mask").expect("it is sent");
    assert_eq!(long.close_code(), 1009);

    call(&url, "lease/grant", r#"{"ID":7,"TTL":600}"#);
    let won = call(&url, "election/campaign", r#"{"name":"ZQ==","lease":7,"value":"MQ=="}"#);
    let mut observer = open("election/observe");
    let mut watch = open("watch");
    assert_eq!(observer.round_trip(r#"{"name":"ZQ=="}"#)["result"]["kv"]["value"], "MQ==");
    call(&url, "election/proclaim", &format!(r#"{{"leader":{},"value":"Mg=="}}"#, won["leader"]));
    assert_eq!(observer.receive()["result"]["kv"]["value"], "Mg==");
    watch.round_trip(WATCH);
    drop((observer, watch, long));
    eventually(WAIT_MAX, "the end of the watchers", || {
        let watchers = metric(&cluster, "etcd_debugging_mvcc_watcher_total");
        if watchers == 0.0 { Ok(()) } else { Err(watchers) }
    });

    let mut silent = open("watch");
    let mut watch = open("watch");
    watch.round_trip(WATCH);
    assert!(cluster.terminate(0).success());
    assert_eq!(watch.receive()["error"]["message"], "etcdserver: server stopped");
    assert_eq!(silent.receive()["message"], "etcdserver: server stopped");
}
