//! Tests distributed tracing against an in-process OpenTelemetry (OTLP) collector.

use std::io::{Read, Write};
use std::os::unix::net::UnixListener;
use std::sync::mpsc::{Sender, channel};

use integration::{Cluster, Consistency, Server, WAIT_MAX, eventually, free_address};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use tokio::runtime::Runtime;
use tonic::transport::Endpoint;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::gateway::connect;
use crate::paths::{request, send};

/// A collector that sends each span to a channel, with the service's resource attributes added to
/// the span's own.
struct Collector(Sender<Span>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for batch in request.into_inner().resource_spans {
            let service = batch.resource.unwrap_or_default().attributes;
            for mut span in batch.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                span.attributes.extend_from_slice(&service);
                self.0.send(span).expect("the test runs");
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn traced_member(collector: &str, rate: u32) -> Cluster {
    let flags = [
        "--enable-distributed-tracing",
        &format!("--distributed-tracing-address={collector}"),
        &format!("--distributed-tracing-sampling-rate={rate}"),
        "--distributed-tracing-service-name=store",
        "--distributed-tracing-instance-id=first",
    ];
    Cluster::start_with(1, &flags)
}

/// Runs `work` against a member with this sampling rate, stops the member, and returns all spans
/// that it has exported.
fn collect_spans(rate: u32, work: impl FnOnce(&Runtime, &str)) -> Vec<Span> {
    let runtime = Runtime::new().expect("a Tokio runtime can be created");
    let address = free_address();
    let (sender, spans) = channel();
    let socket = address.parse().expect("it is an address");
    let incoming = runtime.block_on(async { TcpIncoming::bind(socket) }).expect("it is free");
    let service = TraceServiceServer::new(Collector(sender));
    runtime.spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
    let mut cluster = traced_member(&format!("dns:///{address}"), rate);
    work(&runtime, &cluster.members[0].client_url);
    cluster.terminate(0);
    spans.try_iter().collect()
}

/// Returns the span with this name and these attributes, which are written as `name=value`.
fn find_span<'a>(spans: &'a [Span], name: &str, attributes: &str) -> &'a Span {
    let text = |pair: &KeyValue| match pair.value.as_ref().and_then(|any| any.value.as_ref()) {
        Some(Value::StringValue(value)) => format!("{}={value}", pair.key),
        Some(Value::IntValue(value)) => format!("{}={value}", pair.key),
        Some(Value::BoolValue(value)) => format!("{}={value}", pair.key),
        _ => String::new(),
    };
    let has = |span: &Span, expected| span.attributes.iter().any(|pair| text(pair) == expected);
    let named: Vec<&Span> = spans.iter().filter(|span| span.name == name).collect();
    let found = named.iter().find(|span| attributes.split(' ').all(|expected| has(span, expected)));
    found.unwrap_or_else(|| panic!("no span {name} has {attributes}: {named:?}"))
}

#[test]
fn calls_have_etcds_spans() {
    let txn = r#"{"success":[{"request_put":{"key":"Yg==","lease":7}}]}"#;
    let txn_attributes =
        "success_first_key=b success_first_type=put success_first_lease=7 read_only=false";
    let calls = [
        ("kv/put", r#"{"key":"YQ=="}"#, "put", "key=a service.name=store"),
        ("kv/range", r#"{"key":"YQ==","limit":3}"#, "range", "range_begin=a limit=3"),
        ("lease/grant", r#"{"ID":7,"TTL":600}"#, "lease_grant", "id=7 ttl=600"),
        ("kv/txn", txn, "txn", txn_attributes),
        ("lease/keepalive", r#"{"ID":7}"#, "lease_renew", "id=7 service.instance.id=first"),
        ("lease/revoke", r#"{"ID":8}"#, "lease_revoke", "id=8"),
        ("kv/deleterange", r#"{"key":"YQ=="}"#, "delete_range", "range_begin=a range_end="),
        ("kv/compaction", r#"{"revision":2}"#, "compact", "rev=2 is_physical=false"),
    ];
    let spans = collect_spans(1_000_000, |_, url| {
        let mut watching = connect(url);
        let watch = request("POST", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
        watching.write_all(watch.as_bytes()).expect("it is sent");
        watching.read_exact(&mut [0]).expect("the watcher is created");
        drop(watching);
        for (path, body, _, _) in calls {
            send(url, "POST", &format!("/v3/{path}"), body);
        }
    });
    for (_, _, name, attributes) in calls {
        find_span(&spans, name, attributes);
    }
    find_span(&spans, "watch", "key=a prev_kv=false");
    find_span(&spans, "etcdserverpb.Watch/Watch", "rpc.system.name=grpc");
    find_span(&spans, "etcdserverpb.Lease/LeaseRevoke", "rpc.response.status_code=NOT_FOUND");
}

#[test]
fn clients_decide_which_calls_are_traced() {
    let parent = |flags: &str| format!("00-{}-{}-{flags}", "11".repeat(16), "22".repeat(8));
    let parents = [("yes", parent("01")), ("no", parent("00")), ("malformed", "x".to_owned())];
    let spans = collect_spans(0, |runtime, url| {
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("the URL is valid");
        let mut kv = KvClient::new(runtime.block_on(endpoint.connect()).expect("it listens"));
        for (key, parent) in parents {
            let mut put = Request::new(PutRequest { key: key.into(), ..PutRequest::default() });
            put.metadata_mut().insert("traceparent", parent.parse().expect("it is ASCII"));
            runtime.block_on(kv.put(put)).expect("it is written");
        }
    });
    assert_eq!(spans.len(), 2, "{spans:?}");
    let call = find_span(&spans, "etcdserverpb.KV/Put", "rpc.response.status_code=OK");
    assert_eq!(call.trace_id, [0x11; 16]);
    assert_eq!(call.parent_span_id, [0x22; 8]);
    assert_eq!(call.kind(), SpanKind::Server);
    assert_eq!(find_span(&spans, "put", "key=yes").parent_span_id, call.span_id);
}

#[test]
fn a_member_works_and_stops_without_its_collector() {
    let mut cluster = traced_member(&free_address(), 1_000_000);
    let mut client = cluster.client();
    // A batch is sent as soon as it has 512 spans.
    for _ in 0..300 {
        client.put("key", "value").expect("it is written");
    }
    if Server::under_test().is_etcdd() {
        cluster.members[0].wait_for_log(&["failed to export traces"]);
        assert!(cluster.terminate(0).success());
    }
}

#[test]
fn the_collector_can_listen_on_a_unix_socket() {
    let directory = tempfile::tempdir().expect("a temporary folder");
    let path = directory.path().join("collector");
    let listener = UnixListener::bind(&path).expect("the path is free");
    listener.set_nonblocking(true).expect("it is a socket");
    let cluster = traced_member(&format!("unix://{}", path.display()), 1_000_000);
    let mut client = cluster.client();
    eventually(WAIT_MAX, "the member to connect to the collector", || {
        // Reads fill a batch, so that it is sent before its timer expires.
        for _ in 0..100 {
            client.get("key", Consistency::Serializable).expect("it is read");
        }
        listener.accept()
    });
}
