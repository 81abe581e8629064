//! Tests for the HTTP endpoints: health checks, the version, metrics and the peer port.

use std::io::read_to_string;

use axum::body::Body;
use axum::http::{Method, Request, StatusCode};
use flate2::read::GzDecoder;
use http_body_util::BodyExt;
use proto::etcdserverpb::AlarmRequest;
use proto::health::HealthCheckRequest;
use proto::health::health_check_response::ServingStatus;
use proto::health::health_client::HealthClient;
use tonic::Code;
use tonic::codegen::Service as _;

use crate::test_member::{CLUSTER, MEMBER, TestMember, assert_refused, within};

fn request(method: Method, path: &str) -> Request<Body> {
    let request = Request::builder().method(method).uri(path);
    request.body(Body::empty()).expect("invalid request")
}

#[tokio::test(flavor = "multi_thread")]
async fn http_endpoints_respond_like_etcd() {
    let server = TestMember::new().await;
    for (path, code, text) in [
        ("/health", 200, "{\"health\":\"true\",\"reason\":\"\"}"),
        ("/health?serializable=true", 200, "{\"health\":\"true\",\"reason\":\"\"}"),
        ("/livez", 200, "ok\n"),
        ("/readyz", 200, "ok\n"),
        ("/livez/serializable_read?verbose", 200, "[+]serializable_read ok\nok\n"),
        ("/readyz/non_learner", 200, "ok\n"),
        ("/readyz/nonsense", 404, "404 page not found\n"),
        ("/livez/non_learner", 404, "404 page not found\n"),
        ("/", 404, "404 page not found\n"),
        ("/v2/keys", 404, "404 page not found\n"),
    ] {
        let (head, body) = server.http_request(request(Method::GET, path)).await;
        assert_eq!((head.status().as_u16(), body.as_str()), (code, text), "{path}");
        assert_eq!(head.headers()["content-type"], "text/plain; charset=utf-8");
        assert!(!head.headers().contains_key("access-control-allow-origin"));
    }
    let (_, body) =
        server.http_request(request(Method::GET, "/readyz?verbose&exclude=non_learner")).await;
    assert_eq!(
        body,
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n"
    );
    for path in ["/version", "/health", "/readyz", "/livez"] {
        let (head, body) = server.http_request(request(Method::POST, path)).await;
        assert_eq!(head.status(), StatusCode::METHOD_NOT_ALLOWED);
        assert_eq!(head.headers()["allow"], "GET", "{path}");
        assert_eq!(body, "Method Not Allowed\n", "{path}");
    }
    let (head, body) = server.http_request(request(Method::OPTIONS, "/anything")).await;
    assert_eq!((head.status(), body.as_str()), (StatusCode::OK, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_version_endpoint_reports_the_cluster_version() {
    let server = TestMember::new().await;
    server.wait_until("a version", |state| state.cluster_version.is_some()).await;
    let (head, body) = server.http_request(request(Method::GET, "/version")).await;
    assert_eq!(head.headers()["content-type"], "application/json");
    assert_eq!(body, "{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\"3.7.0\",\"storage\":\"3.7.0\"}");
}

#[tokio::test(flavor = "multi_thread")]
async fn alarms_make_a_member_unhealthy() {
    let server = TestMember::new().await;
    let mut maintenance = server.maintenance();
    let mut raise = async |alarm| {
        let request = AlarmRequest { action: 1, member_id: MEMBER.0, alarm };
        maintenance.alarm(request).await.expect("failed to raise the alarm");
    };
    raise(1).await;
    let (head, body) = server.http_request(request(Method::GET, "/health")).await;
    assert_eq!(head.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(body, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n");
    let (head, _) = server.http_request(request(Method::GET, "/health?exclude=NOSPACE")).await;
    assert_eq!(head.status(), StatusCode::OK);
    let (head, _) = server.http_request(request(Method::GET, "/readyz")).await;
    assert_eq!(head.status(), StatusCode::OK, "a member with a NOSPACE alarm is ready");
    raise(2).await;
    let (head, body) =
        server.http_request(request(Method::GET, "/readyz?exclude=linearizable_read")).await;
    assert_eq!(head.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(body.starts_with("[-]data_corruption failed: alarm activated: CORRUPT\n"), "{body}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_lists_members_and_has_no_health_endpoints() {
    let mut server = TestMember::new().await;
    let response =
        server.peers.call(request(Method::GET, "/members")).await.expect("HTTP call failed");
    assert_eq!(response.headers()["x-etcd-cluster-id"], CLUSTER.to_string());
    let body = response.into_body().collect().await.expect("failed to read body").to_bytes();
    let text = String::from_utf8(body.to_vec()).expect("invalid UTF-8");
    assert_eq!(
        text,
        format!(
            "[{{\"id\":{},\"peerURLs\":[\"http://127.0.0.1:2380\"],\"name\":\"one\",\
             \"clientURLs\":[\"http://127.0.0.1:2379\"]}}]\n",
            MEMBER.0
        )
    );
    let response =
        server.peers.call(request(Method::POST, "/members")).await.expect("HTTP call failed");
    assert_eq!(response.status(), StatusCode::METHOD_NOT_ALLOWED);
    for path in ["/members/x", "/health", "/livez", "/readyz"] {
        let other = server.peers.call(request(Method::GET, path)).await.expect("the call failed");
        assert_eq!(other.status(), StatusCode::NOT_FOUND, "the peer port must not serve {path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_health_watch_ends_when_the_member_stops() {
    let server = TestMember::new().await;
    let request = HealthCheckRequest::default();
    let responses = HealthClient::new(server.channel()).watch(request).await;
    let mut responses = responses.expect("failed to open stream").into_inner();
    let serving = within("a response", responses.message()).await.expect("the stream failed");
    assert_eq!(serving.expect("the stream ended").status(), ServingStatus::Serving);
    server.stopping.send_replace(true);
    let end = within("the end of the stream", responses.message()).await;
    assert_refused(end, Code::Unavailable, "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn unclean_paths_are_redirected() {
    let mut server = TestMember::new().await;
    for (method, path, location) in [
        (Method::GET, "//health?serializable=true", "/health?serializable=true"),
        (Method::GET, "/livez/../metrics", "/metrics"),
        (Method::GET, "/../.././version/", "/version/"),
        (Method::GET, "//", "/"),
        (Method::GET, "//\\host", "/%5Chost"),
        (Method::POST, "//v3/kv/range", "/v3/kv/range"),
        (Method::POST, "/v3//kv/range", "/v3/kv/range"),
        (Method::POST, "/v3?a", "/v3/?a"),
    ] {
        let link = format!("<a href=\"{location}\">Temporary Redirect</a>.\n\n");
        let (head, body) = server.http_request(request(method.clone(), path)).await;
        assert_eq!(head.status(), StatusCode::TEMPORARY_REDIRECT, "{path}");
        assert_eq!(head.headers()["location"], location);
        assert_eq!(body, if method == Method::GET { &link } else { "" });
    }
    let peer = server.peers.call(request(Method::GET, "//members")).await.expect("the call failed");
    assert_eq!(peer.headers()["location"], "/members");
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_are_compressed_if_the_client_prefers_gzip() {
    let mut server = TestMember::new().await;
    for (accepted, is_compressed) in [
        ("gzip", true),
        ("br, gzip ; q=0.5, identity;q=0.1", true),
        ("gzip;q=0", false),
        ("identity, gzip", false),
        ("*", false),
        ("", false),
    ] {
        let mut scrape = request(Method::GET, "/metrics");
        scrape
            .headers_mut()
            .insert("accept-encoding", accepted.parse().expect("invalid header value"));
        let (head, body) =
            server.client_port.call(scrape).await.expect("HTTP call failed").into_parts();
        let bytes = body.collect().await.expect("failed to read body").to_bytes();
        assert_eq!(head.headers.contains_key("content-encoding"), is_compressed, "{accepted}");
        let text = match is_compressed {
            true => read_to_string(GzDecoder::new(&*bytes)),
            false => read_to_string(&*bytes),
        };
        assert!(text.expect("invalid UTF-8").contains("\netcd_server_has_leader "), "{accepted}");
    }
}
