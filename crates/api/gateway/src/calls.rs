//! Turns a JSON request into a gRPC call, and converts the responses back to JSON.
//!
//! Two guards account for a response's memory until they are dropped. An [`Unsent`] counts toward
//! the connection's limit on unsent bytes, and a [`Grant`] toward the member's memory budget.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use budget::{Grant, Purpose};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use grpc::Grpc;
use port::{GrpcFrontEnd, offload_if_large};
use prost_reflect::MessageDescriptor;
use proto::Method;
use services::{Connection, PayloadKind, Unsent};
use tonic::Status;

use crate::deadline::Deadline;
use crate::json;
use crate::messages::{GrpcMessageReader, JsonObjectReader, frame_message};

/// The path prefixes of the gateway. `/v3beta/` comes from an early etcd release, and is still
/// accepted.
pub(crate) const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

/// The maximum size of a message's JSON text, as a multiple of its protobuf size. Base64 adds a
/// third, and the rest allows for field names and whitespace.
const JSON_SIZE_FACTOR: usize = 2;

/// The memory needed to convert a response, as a multiple of its protobuf size: one contiguous copy
/// of the message, plus the JSON text.
const CONVERSION_MEMORY_FACTOR: usize = 1 + JSON_SIZE_FACTOR;

/// How the gateway treats a client certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertificateUse {
    /// The certificate does not identify a user, as in etcd.
    Ignored,
    /// The certificate's common name is the user name, as with gRPC.
    Login,
}

/// Makes a gRPC call with this [`metadata`].
pub(crate) async fn call(
    grpc: &Grpc,
    connection: &Arc<Connection>,
    method: Method,
    metadata: HeaderMap,
    body: Body,
) -> Response<grpc::GrpcBody> {
    let mut request = Request::new(body);
    *request.headers_mut() = metadata;
    let Ok(response) = grpc.serve(method, connection, request).await;
    response
}

/// Returns the maximum size of a request's JSON text.
pub(crate) fn text_bytes_max(grpc: &Grpc) -> usize {
    grpc.options().message_bytes_max.saturating_mul(JSON_SIZE_FACTOR)
}

pub(crate) fn method_for_path(path: &str) -> Result<Method, Status> {
    let [prefix, beta_prefix] = PREFIXES;
    let method = Method::of_gateway(&path.replacen(beta_prefix, prefix, 1));
    method.ok_or_else(|| Status::not_found("Not Found"))
}

/// Builds gRPC metadata from the HTTP headers. Only the entries that etcd's API uses are forwarded.
pub(crate) fn metadata(headers: &HeaderMap, certificate: CertificateUse) -> HeaderMap {
    const FORWARDED: [(&str, &str); 7] = [
        ("authorization", "authorization"),
        ("grpc-metadata-authorization", "authorization"),
        ("grpc-metadata-client-api-version", "client-api-version"),
        ("grpc-metadata-hasleader", "hasleader"),
        ("grpc-metadata-token", "token"),
        ("grpc-metadata-traceparent", "traceparent"),
        ("grpc-metadata-tracestate", "tracestate"),
    ];
    let forwarded = FORWARDED.into_iter().filter_map(|(name, metadata)| {
        Some((HeaderName::from_static(metadata), headers.get(name)?.clone()))
    });
    // etcd's gateway makes its calls over its own connection, so a client certificate never
    // identifies the user. This header marks the call as forwarded, which has the same effect here.
    let accept = (HeaderName::from_static("grpcgateway-accept"), HeaderValue::from_static("*/*"));
    forwarded.chain((certificate == CertificateUse::Ignored).then_some(accept)).collect()
}

/// Converts a stream of JSON objects into the body of a streaming gRPC request. Waits for the first
/// object, so that a malformed request is rejected. As in etcd, a later malformed object ends the
/// stream.
pub(crate) async fn request_stream(
    descriptor: MessageDescriptor,
    mut objects: JsonObjectReader,
) -> Result<Body, Status> {
    let Some(first) = objects.next().await? else { return Ok(Body::empty()) };
    let first = frame_message(&json::read(descriptor.clone(), &first)?);
    let rest = stream::unfold(objects, move |mut objects| {
        let descriptor = descriptor.clone();
        async move {
            let text = objects.next().await.ok()??;
            Some((frame_message(&json::read(descriptor, &text).ok()?), objects))
        }
    });
    let messages = stream::iter([first]).chain(rest);
    Ok(Body::from_stream(messages.map(Ok::<Bytes, Infallible>)))
}

/// The responses to a call, converted to JSON as they are read.
pub(crate) struct JsonResponses {
    pub(crate) messages: GrpcMessageReader,
    /// Counts a unary response toward the connection's budget while its chunks are collected.
    reservation: Option<Unsent>,
    /// The memory for converting a unary response.
    grant: Grant,
    descriptor: MessageDescriptor,
    connection: Arc<Connection>,
    pub(crate) deadline: Deadline,
}

/// One response message, converted to JSON.
pub(crate) struct JsonResponse {
    pub(crate) text: String,
    /// Counts the protobuf size of the message as unsent until this is dropped.
    _unsent: Option<Unsent>,
    /// Accounts for the bytes by which the JSON text exceeds the protobuf size.
    _grant: Grant,
}

impl AsRef<[u8]> for JsonResponse {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl JsonResponses {
    /// Wraps a gRPC response, and charges the memory for converting it to the member's budget. The
    /// charge never fails, even if the budget is exhausted. The response may acknowledge a write,
    /// and an error would tell the client that this write failed.
    pub(crate) fn new(
        connection: &Arc<Connection>,
        method: Method,
        response: Response<grpc::GrpcBody>,
    ) -> Self {
        let bytes = response.body().message_bytes();
        let reservation = Unsent::reserved(connection, PayloadKind::Answer, bytes);
        let messages = GrpcMessageReader::for_method(method, response);
        let descriptor = json::method_descriptor(method).output();
        let holder = connection.budget.holder().filter(|_| reservation.is_some());
        let grant = holder.map_or_else(Grant::default, |holder| {
            holder.memory().charge(Purpose::Gateway, bytes.saturating_mul(CONVERSION_MEMORY_FACTOR))
        });
        let connection = Arc::clone(connection);
        let deadline = Deadline::default();
        Self { messages, reservation, grant, descriptor, connection, deadline }
    }

    /// Returns the next response as JSON, the error that ends the call, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Result<JsonResponse, Status>> {
        let message = match self.deadline.run(self.messages.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(status))) => return Some(Err(status)),
            Ok(None) => return None,
            Err(exceeded) => {
                // Drop the call, so that this error is the last item.
                self.messages = GrpcMessageReader::new(Response::new(grpc::GrpcBody::default()));
                self.deadline = Deadline::default();
                return Some(Err(exceeded));
            }
        };
        let descriptor = self.descriptor.clone();
        let bytes = message.len();
        let reserve = || Unsent::reserved(&self.connection, PayloadKind::Answer, bytes);
        let reservation = self.reservation.take().or_else(reserve);
        let text = offload_if_large(bytes, move || json::write(&descriptor, &message)).await;
        drop(reservation);
        let _unsent = Unsent::new(&self.connection, PayloadKind::Answer, bytes);
        let mut grant = std::mem::take(&mut self.grant);
        grant.resize(text.as_ref().map_or(0, |text| text.len().saturating_sub(bytes)));
        Some(text.map(|text| JsonResponse { text, _unsent, _grant: grant }))
    }
}

/// Wraps an item of a response stream in `{"result": …}` or `{"error": …}`.
pub(crate) fn wrap_in_envelope(response: Result<JsonResponse, Status>) -> String {
    match response {
        // The guards can be dropped, because the underlying call counts the bytes that its client
        // has not received.
        Ok(JsonResponse { text, .. }) => format!("{{\"result\":{text}}}"),
        Err(status) => format!("{{\"error\":{}}}", json::write_status(&status)),
    }
}
