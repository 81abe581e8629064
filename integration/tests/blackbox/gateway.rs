//! Tests the JSON gateway, and the flags that restrict which HTTP clients may use it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use integration::{Client, Cluster, Consistency, WAIT_MAX, free_address};
use serde_json::Value;
use tempfile::TempDir;

/// Sends a request over a new connection, and returns the whole response.
pub(crate) fn exchange(mut connection: impl Read + Write, request: &str) -> String {
    connection.write_all(request.as_bytes()).expect("the request is sent");
    let mut response = String::new();
    connection.read_to_string(&mut response).expect("the answer arrives");
    response
}

/// Builds a JSON gateway request for the key `a`, with an additional header.
fn range_request(host: &str, header: &str) -> String {
    format!(
        "POST /v3/kv/range HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{header}\
         Content-Length: 14\r\n\r\n{{\"key\":\"YQ==\"}}"
    )
}

pub(crate) fn connect(url: &str) -> TcpStream {
    let address = url.strip_prefix("http://").expect("the URL has no TLS");
    let stream = TcpStream::connect(address).expect("the member listens");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("the timeout is positive");
    stream
}

/// Calls the JSON gateway. Returns the response messages, or the error as a message.
pub(crate) fn collect_responses(url: &str, path: &str, text: &str) -> Vec<Value> {
    // With HTTP/1.0, the response body is not chunked.
    let head = format!("POST /v3/{path} HTTP/1.0\r\nHost: a\r\nContent-Length: {}", text.len());
    let response = exchange(connect(url), &format!("{head}\r\n\r\n{text}"));
    let (_, body) = response.split_once("\r\n\r\n").expect("a body follows the head");
    body.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Makes a unary call to the JSON gateway, checks that it succeeds, and returns the response.
pub(crate) fn call(url: &str, path: &str, text: &str) -> Value {
    let response = collect_responses(url, path, text).remove(0);
    assert!(response["code"].is_null(), "{path}: {response}");
    response
}

/// Enables authentication, and returns a token for the `root` user.
pub(crate) fn log_in(url: &str) -> String {
    let root = r#"{"name":"root","password":"r"}"#;
    call(url, "auth/user/add", root);
    call(url, "auth/user/grant", r#"{"user":"root","role":"root"}"#);
    call(url, "auth/enable", "{}");
    call(url, "auth/authenticate", root)["token"].as_str().expect("it is text").to_owned()
}

const FOUND: &str = ",\"value\":\"MQ==\"}],\"count\":\"1\"}";

#[test]
fn http_clients_can_have_separate_listen_urls() {
    let directory = TempDir::with_prefix("etcdd-gateway-").expect("a temporary folder");
    let socket = directory.path().join("socket");
    let http_url = format!("http://{}", free_address());
    let urls = format!("--listen-client-http-urls={http_url},unix://{}", socket.display());
    let cluster = Cluster::start_with(1, &[&urls]);
    cluster.client().put("a", "1").expect("gRPC calls are answered at the client URL");
    let response = exchange(connect(&http_url), &range_request("localhost", ""));
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n") && response.contains(FOUND), "{response}");
    let stream = UnixStream::connect(&socket).expect("the member listens");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("the timeout is positive");
    let response = exchange(stream, &range_request("localhost", ""));
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n") && response.contains(FOUND), "{response}");

    let url = &cluster.members[0].client_url;
    let response = exchange(connect(url), &range_request("localhost", ""));
    assert!(response.starts_with("HTTP/1.1 404 Not Found\r\n"), "{response}");
    let refused = Client::new(vec![http_url]).get("a", Consistency::Serializable);
    assert!(refused.is_err_and(|failure| failure.has_message("unknown service etcdserverpb.KV")));
}

#[test]
fn hosts_and_origins_can_be_restricted() {
    let flags = ["--host-whitelist=a.example,b.example", "--cors=http://c.example:80"];
    let cluster = Cluster::start_with(1, &flags);
    cluster.client().put("a", "1").expect("gRPC calls are not restricted");
    let send = |host: &str, origin: &str| {
        let origin = format!("Origin: {origin}\r\n");
        exchange(connect(&cluster.members[0].client_url), &range_request(host, &origin))
            .to_lowercase()
    };
    let allowed = "access-control-allow-origin: http://c.example:80\r\n";
    let response = send("b.example:2379", "http://c.example:80");
    assert!(
        response.starts_with("http/1.1 200 ok\r\n") && response.contains(allowed),
        "{response}"
    );
    let response = send("a.example", "http://d.example:80");
    assert!(response.starts_with("http/1.1 200 ok\r\n"), "{response}");
    assert!(!response.contains("access-control"), "{response}");
    let response = send("localhost:2379", "http://c.example:80");
    assert!(response.starts_with("http/1.1 421 misdirected request\r\n"), "{response}");
    assert!(response.contains("etcd --host-whitelist \"localhost\""), "{response}");
}

#[test]
fn the_gateway_can_be_turned_off() {
    let cluster = Cluster::start_with(1, &["--enable-grpc-gateway=false"]);
    let response =
        exchange(connect(&cluster.members[0].client_url), &range_request("localhost", ""));
    assert!(response.starts_with("HTTP/1.1 404 Not Found\r\n"), "{response}");
    assert!(response.ends_with("404 page not found\n"), "{response}");
}

#[test]
fn a_connection_stays_usable_after_a_rejected_request() {
    let cluster = Cluster::start(1);
    // A body of this size does not arrive in one read.
    let rest =
        format!("HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\n{}", " ".repeat(200_000));
    for refused in ["POST /v3/x", "PUT /v3/kv/put", "POST /v3", "POST /x", "POST /version"] {
        let requests = format!("{refused} {rest}{}", range_request("a", ""));
        let responses = exchange(connect(&cluster.members[0].client_url), &requests);
        assert!(responses.contains("200 OK"), "{refused}: {responses}");
    }
}
