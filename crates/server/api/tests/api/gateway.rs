//! Tests for the JSON gateway, which serves the gRPC methods over plain HTTP.

use axum::body::Body;
use axum::http::{HeaderMap, Request};
use bytes::Buf;
use http_body_util::BodyExt;
use proto::Method;
use state::Level;
use tonic::codegen::Service as _;

use crate::test_member::{APPLY_TIMEOUT, ClientPort, TestMember, within};

/// Pairs of lines: a request to send, and the response to expect.
const EXCHANGES: &str = include_str!("gateway.txt");

fn post(path: &str, text: impl Into<Body>) -> Request<Body> {
    Request::post(path).body(text.into()).expect("invalid request")
}

/// An HTTP response from the gateway, whose body is read incrementally.
struct GatewayResponse {
    code: u16,
    headers: HeaderMap,
    body: grpc::GrpcBody,
}

impl GatewayResponse {
    async fn fetch(clients: &ClientPort, request: Request<Body>) -> Self {
        let response = within("a response", clients.clone().call(request)).await;
        let (head, body) = response.expect("services do not fail").into_parts();
        Self { code: head.status.as_u16(), headers: head.headers, body }
    }

    /// Reads the next chunk of the body: one line of a stream, or a whole unary response. Returns
    /// an empty string at the end.
    async fn next_chunk(&mut self) -> String {
        let frame = within("the next chunk", self.body.frame()).await;
        let Some(frame) = frame else { return String::new() };
        let mut data =
            frame.expect("failed to read body").into_data().expect("there are no trailers");
        let bytes = data.copy_to_bytes(data.remaining());
        String::from_utf8(bytes.to_vec()).expect("invalid UTF-8")
    }
}

/// Sends a request, and returns the status code and the first chunk of the body. Retries a lease
/// query that times out.
async fn send(server: &TestMember, path: &str, text: &str) -> (u16, String) {
    within(path, async {
        loop {
            let mut response =
                GatewayResponse::fetch(&server.client_port, post(path, text.to_owned())).await;
            let chunk = response.next_chunk().await;
            if !chunk.contains(APPLY_TIMEOUT) {
                return (response.code, chunk);
            }
        }
    })
    .await
}

/// Waits until the cluster is at the newest command level. Users cannot be added before that.
async fn wait_for_newest_level(server: &TestMember) {
    server.wait_until("the newest level", |state| state.level == Level::NEWEST).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_gateway_path_returns_the_expected_response() {
    let server = TestMember::new().await;
    wait_for_newest_level(&server).await;
    let lines = EXCHANGES.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines: Vec<&str> = lines.collect();
    let mut untried: Vec<_> = Method::gateway_paths().map(|(path, _)| path).collect();
    for exchange in lines.chunks(2) {
        let (path, text) = exchange[0].split_once(' ').unwrap_or((exchange[0], ""));
        let (code, expected_text) =
            exchange[1].trim().split_once(' ').expect("expected a code and a body");
        let (actual_code, response) = send(&server, path, text).await;
        let is_expected = actual_code.to_string() == code && response.contains(expected_text);
        assert!(
            is_expected,
            "{}: expected {code} {expected_text}, got {actual_code} {response}",
            exchange[0]
        );
        untried.retain(|untried| *untried != path);
    }
    assert_eq!(untried, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_protobuf_json_spellings_are_accepted() {
    let server = TestMember::new().await;
    for put in [
        r#"{"key":"_-8=","value":"MQ==","ignoreLease":false}"#,
        r#" {"value":"MQ","unknown":[{"a":null}],"key":"/+8","ignore_lease":null} and more"#,
    ] {
        let (code, text) = send(&server, "/v3/kv/put", put).await;
        assert_eq!(code, 200, "{text}");
    }
    for range in [
        r#"{"key":"/+8=","sort_target":"VALUE","sort_order":1,"limit":"5","min_mod_revision":1}"#,
        r#"{"key":"/+8=","sortTarget":4,"sortOrder":"ASCEND","limit":5,"minModRevision":"1"}"#,
        r#"{"key":"/+8=","sortTarget":"NONSENSE"}"#,
    ] {
        let (code, text) = send(&server, "/v3/kv/range", range).await;
        assert_eq!(code, 200, "{text}");
        assert!(
            text.contains(r#""key":"/+8=","create_revision":"2","mod_revision":"3""#),
            "{text}"
        );
    }
    for invalid in [
        "nonsense",
        "[]",
        "null",
        r#"{"key":"#,
        r#"{"key":1}"#,
        r#"{"key":"*"}"#,
        r#"{"key":"YQ==","limit":"x"}"#,
        r#"{"key":"YQ==","limit":1.5}"#,
        r#"{"key":"YQ==","serializable":"true"}"#,
    ] {
        let (code, text) = send(&server, "/v3/kv/range", invalid).await;
        assert!(code == 400 && text.starts_with(r#"{"code":3,"message":""#), "{invalid}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_map_to_http_status_codes() {
    let server = TestMember::new().await;
    let not_found = (404, r#"{"code":5,"message":"Not Found"}"#.to_owned());
    assert_eq!(send(&server, "/v3/kv/nonsense", "{}").await, not_found);
    assert_eq!(send(&server, "/v3/", "{}").await, not_found);
    let get = Request::get("/v3/kv/range").body(Body::empty()).expect("invalid request");
    let mut refused = GatewayResponse::fetch(&server.client_port, get).await;
    assert_eq!(refused.code, 501);
    assert_eq!(refused.next_chunk().await, r#"{"code":12,"message":"Method Not Allowed"}"#);
    let empty = r#"{"code":3,"message":"etcdserver: key is not provided"}"#.to_owned();
    assert_eq!(send(&server, "/v3/kv/range", "").await, (400, empty));
    // JSON may be longer than the protobuf message that it encodes, so the size limit applies to
    // the message.
    let long = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "AAAA".repeat(300_000));
    let (code, text) = send(&server, "/v3/kv/put", &long).await;
    assert_eq!(code, 429, "{text}");
    assert!(text.starts_with(r#"{"code":8,"message":"grpc: received message larger than max"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_has_a_line_for_each_message() {
    let server = TestMember::new().await;
    send(&server, "/v3/lease/grant", r#"{"ID":7,"TTL":3600}"#).await;
    let twice = r#"{"ID":7}{"ID":"8"} nonsense"#;
    let (mut renewed, lines) = within("two renewals", async {
        loop {
            let mut renewed =
                GatewayResponse::fetch(&server.client_port, post("/v3/lease/keepalive", twice))
                    .await;
            let lines = [renewed.next_chunk().await, renewed.next_chunk().await];
            if !lines.concat().contains(APPLY_TIMEOUT) {
                return (renewed, lines);
            }
        }
    })
    .await;
    assert_eq!(renewed.code, 200);
    assert_eq!(renewed.headers["content-type"], "application/json");
    assert_eq!(renewed.headers["grpc-metadata-content-type"], "application/grpc");
    for (line, suffix) in lines.iter().zip([r#""ID":"7","TTL":"3600"}}"#, r#""ID":"8"}}"#]) {
        assert!(line.starts_with(r#"{"result":{"header":{"#), "{line}");
        assert!(line.ends_with(&format!("{suffix}\n")), "{line}");
    }
    assert_eq!(renewed.next_chunk().await, "");

    let create = r#"{"create_request":{"key":"YQ==","range_end":"Yg=="}}"#;
    let mut watched = GatewayResponse::fetch(&server.client_port, post("/v3/watch", create)).await;
    assert!(watched.next_chunk().await.ends_with(",\"created\":true}}\n"));
    send(&server, "/v3/kv/put", r#"{"key":"YWE=","value":"MQ=="}"#).await;
    send(&server, "/v3/kv/deleterange", r#"{"key":"YWE="}"#).await;
    let put = watched.next_chunk().await;
    let events = r#""events":[{"kv":{"key":"YWE=","create_revision":"2","mod_revision":"2","#;
    assert!(put.contains(events), "{put}");
    let deleted = watched.next_chunk().await;
    assert!(deleted.contains(r#""events":[{"type":"DELETE","kv":{"key":"YWE=","#), "{deleted}");
    server.stopping.send_replace(true);
    let end = r#"{"error":{"code":14,"message":"etcdserver: server stopped"}}"#;
    assert_eq!(watched.next_chunk().await, format!("{end}\n"));
    assert_eq!(watched.next_chunk().await, "");

    let (code, text) = send(&server, "/v3/watch", "nonsense").await;
    assert!(code == 400 && text.starts_with(r#"{"code":3,"#), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_tokens_are_accepted_in_http_headers() {
    let server = TestMember::new().await;
    wait_for_newest_level(&server).await;
    for (path, text) in [
        ("user/add", r#"{"name":"root","password":"p"}"#),
        ("role/add", r#"{"name":"root"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", ""),
    ] {
        let (code, text) = send(&server, &format!("/v3/auth/{path}"), text).await;
        assert_eq!(code, 200, "{text}");
    }
    let login = r#"{"name":"root","password":"p"}"#;
    let (_, response) = send(&server, "/v3/auth/authenticate", login).await;
    let response: serde_json::Value = serde_json::from_str(&response).expect("invalid JSON");
    let token = response["token"].as_str().expect("missing token");
    let put = r#"{"key":"YQ=="}"#;
    for (name, value, code) in [
        ("authorization", token, 200),
        ("authorization", &format!("Bearer {token}"), 200),
        ("grpc-metadata-token", token, 200),
        ("grpc-metadata-authorization", token, 200),
        ("authorization", "nonsense", 401),
        ("token", token, 400),
    ] {
        let mut request = post("/v3/kv/put", put);
        request.headers_mut().insert(name, value.parse().expect("invalid header value"));
        let response = GatewayResponse::fetch(&server.client_port, request).await;
        assert_eq!(response.code, code, "{name}: {value}");
    }
    // The gateway does not authenticate by client certificate, and returns an error that explains
    // this.
    let mut connection = services::Connection::default();
    connection.certificate = Some("root".to_owned());
    connection.is_secure = true;
    let (was_read, read) = tokio::sync::oneshot::channel();
    let body =
        futures_util::stream::once(async move { was_read.send(()).map(|()| put).or(Err("")) });
    let mut response = GatewayResponse::fetch(
        &server.client_port.for_connection(connection),
        post("/v3/kv/put", Body::from_stream(body)),
    )
    .await;
    assert_eq!(response.code, 400);
    read.await.expect("an unread request would reset its HTTP/2 stream, and curl would fail");
    assert!(response.next_chunk().await.starts_with("CommonName of client sending a request"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_grpc_timeout_header_limits_a_call() {
    let server = TestMember::new().await;
    let post_with_timeout = async |path: &str, text: &'static str, timeout: &str| {
        let mut request = post(path, text);
        request
            .headers_mut()
            .insert("grpc-timeout", timeout.parse().expect("invalid header value"));
        GatewayResponse::fetch(&server.client_port, request).await
    };
    let exceeded = r#"{"code":4,"message":"context deadline exceeded"}"#;
    for lease in [1, 2] {
        send(&server, "/v3/lease/grant", &format!(r#"{{"ID":{lease},"TTL":1000}}"#)).await;
    }
    assert_eq!(
        post_with_timeout("/v3/lock/lock", r#"{"name":"bA==","lease":1}"#, "1H").await.code,
        200
    );
    let mut waiting =
        post_with_timeout("/v3/lock/lock", r#"{"name":"bA==","lease":2}"#, "50m").await;
    assert_eq!((waiting.code, waiting.next_chunk().await.as_str()), (504, exceeded));

    let mut watched =
        post_with_timeout("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#, "200m").await;
    let mut line = watched.next_chunk().await;
    // On a slow machine, the timeout can expire before the watcher is created.
    if line.contains("created") {
        line = watched.next_chunk().await;
    }
    assert!(line.contains(exceeded), "{line}");
    assert_eq!(watched.next_chunk().await, "");

    for (timeout, code) in
        [("-1S", 504), ("1", 400), ("S", 400), ("1s", 400), ("0S", 200), ("999999999999999H", 200)]
    {
        let response = post_with_timeout("/v3/kv/put", r#"{"key":"Yg=="}"#, timeout).await;
        assert_eq!(response.code, code, "{timeout}");
    }
    let (_, text) = send(&server, "/v3/kv/range", r#"{"key":"Yg=="}"#).await;
    assert!(text.contains(r#""version":"2""#), "rejected puts must not be applied: {text}");
}
