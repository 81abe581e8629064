//! Tests the JSON gateway, and the flags that restrict which HTTP clients may use it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use integration::{Client, Cluster, Consistency, Server, WAIT_MAX, free_address};
use serde_json::Value;
use tempfile::TempDir;

use crate::websockets::Socket;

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
    let status = if Server::under_test().is_etcdd() { "http/1.1 403" } else { "http/1.1 200" };
    assert!(response.starts_with(status), "{response}");
    assert!(!response.contains("access-control"), "{response}");
    let response = send("localhost:2379", "http://c.example:80");
    assert!(response.starts_with("http/1.1 421 misdirected request\r\n"), "{response}");
    assert!(response.contains("etcd --host-whitelist \"localhost\""), "{response}");
}

#[test]
fn a_page_of_another_origin_can_write_only_if_cors_allows_it() {
    for (flags, is_served) in [(&["--enable-v2"][..], false), (&["--enable-v2", "--cors=*"], true)]
    {
        let cluster = Cluster::start_with(1, flags);
        for (path, body) in [("/v3/kv/put", r#"{"key":"YQ=="}"#), ("/v2/keys/a", "value=1")] {
            let request = crate::paths::request("POST", path, body)
                .replace("Host: a", "Host: a\r\nOrigin: https://page.example");
            let response = exchange(connect(&cluster.members[0].client_url), &request);
            let expected =
                if is_served { "access-control-allow-origin: *" } else { "cross-origin" };
            assert!(response.contains(expected), "{response}");
        }
        let value =
            cluster.client().get("a", Consistency::Linearizable).expect("the member serves");
        assert_eq!(value.is_some(), is_served);
    }
}

#[test]
fn a_jwt_from_a_later_auth_revision_can_neither_write_nor_watch() {
    /// Has the claims `{"username":"alice","revision":99}`.
    const TOKEN: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.\
                         eyJ1c2VybmFtZSI6ImFsaWNlIiwicmV2aXNpb24iOjk5fQ.\
                         E_vOFvyFH5Y_pt_VZBsdbkmYR4PIPM0cjd0G6V0OD24";
    let key = "/../crates/server/identity/tests/tokens/fixtures/secret";
    let tokens =
        format!("--auth-token=jwt,sign-method=HS256,priv-key={}{key}", env!("CARGO_MANIFEST_DIR"));
    let cluster = Cluster::start_with(1, &[&tokens, "--bcrypt-cost=4"]);
    let url = &cluster.members[0].client_url;
    call(url, "auth/user/add", r#"{"name":"alice","password":"a"}"#);
    call(url, "auth/user/grant", r#"{"user":"alice","role":"root"}"#);
    log_in(url);
    let protocol = format!("Sec-WebSocket-Protocol: Bearer, {TOKEN}\r\n");
    for (path, request) in
        [("kv/put", r#"{"key":"YQ=="}"#), ("watch", r#"{"create_request":{"key":"YQ=="}}"#)]
    {
        let response = Socket::open(url, path, &protocol).round_trip(request).to_string();
        assert!(response.contains("revision of auth store is old"), "{response}");
    }
}

#[test]
fn the_log_has_the_port_that_the_system_has_chosen() {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    let member = &mut cluster.members[0];
    member.add_flag("--listen-client-urls=http://127.0.0.1:0".to_owned());
    member.spawn();
    let line = member.wait_for_log(&["serving client traffic insecurely"]);
    let line: Value = serde_json::from_str(&line).expect("a line of the log is JSON");
    let address = line["address"].as_str().expect("the line has an address");
    call(&format!("http://{address}"), "kv/put", r#"{"key":"YQ=="}"#);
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
