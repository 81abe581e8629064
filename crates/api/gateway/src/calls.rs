//! Makes the gRPC call for a request, and converts its answers.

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

/// The paths of the gateway begin with the first one. The second one is its name in an early
/// release, and still works.
pub(crate) const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

/// How much longer the JSON text of a message can be than the message. Base64 needs a third more.
/// The rest is for names and white space.
const TEXT_RATIO: usize = 2;

/// The memory that the conversion of an answer needs, as a multiple of its message: a copy of the
/// message in one piece, and the text.
const CONVERSION_RATIO: usize = 1 + TEXT_RATIO;

/// What a client certificate means to a gateway.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertificateUse {
    /// Nothing, as in etcd.
    Ignored,
    /// Its common name is the user, as with gRPC.
    Login,
}

/// Makes a gRPC call with this [`metadata`].
pub(crate) async fn call(
    calls: &Grpc,
    connection: &Arc<Connection>,
    method: Method,
    metadata: HeaderMap,
    body: Body,
) -> Response<grpc::GrpcBody> {
    let mut call = Request::new(body);
    *call.headers_mut() = metadata;
    let Ok(response) = calls.serve(method, connection, call).await;
    response
}

/// The longest text of a request.
pub(crate) fn text_bytes_max(calls: &Grpc) -> usize {
    calls.options().message_bytes_max.saturating_mul(TEXT_RATIO)
}

pub(crate) fn method_for_path(path: &str) -> Result<Method, Status> {
    let [prefix, beta_prefix] = PREFIXES;
    let method = Method::of_gateway(&path.replacen(beta_prefix, prefix, 1));
    method.ok_or_else(|| Status::not_found("Not Found"))
}

/// The gRPC metadata of a request, as far as etcd's API uses it.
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
    // With etcd, the gateway has a connection of its own, so a client's certificate never tells its
    // user. This header says that the gateway forwards the call.
    let accept = (HeaderName::from_static("grpcgateway-accept"), HeaderValue::from_static("*/*"));
    forwarded.chain((certificate == CertificateUse::Ignored).then_some(accept)).collect()
}

/// The body of a gRPC request with a stream of messages. Waits for the first one, so that a
/// malformed request is refused. As in etcd, a malformed object after it ends the stream.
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

/// The answers to a call.
pub(crate) struct JsonResponses {
    pub(crate) messages: GrpcMessageReader,
    /// Counts a single message while its pieces are collected.
    reservation: Option<Unsent>,
    /// The memory for the conversion of a single message.
    grant: Grant,
    descriptor: MessageDescriptor,
    connection: Arc<Connection>,
    pub(crate) deadline: Deadline,
}

/// An answer as JSON.
pub(crate) struct JsonResponse {
    pub(crate) text: String,
    /// Counts the bytes of the message until this is dropped.
    _unsent: Option<Unsent>,
    /// Counts the bytes by which the text is longer.
    _grant: Grant,
}

impl AsRef<[u8]> for JsonResponse {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl JsonResponses {
    /// Charges the memory to convert whole messages. An answer may report a write, which a refusal
    /// would deny.
    pub(crate) fn new(
        connection: &Arc<Connection>,
        method: Method,
        response: Response<grpc::GrpcBody>,
    ) -> Self {
        let bytes = response.body().message_bytes();
        let reservation = Unsent::reserved(connection, PayloadKind::Answer, bytes);
        let (messages, descriptor) = (
            GrpcMessageReader::for_method(method, response),
            json::method_descriptor(method).output(),
        );
        let holder = connection.budget.holder().filter(|_| reservation.is_some());
        let grant = holder.map_or_else(Grant::default, |holder| {
            holder.memory().charge(Purpose::Gateway, bytes.saturating_mul(CONVERSION_RATIO))
        });
        let (connection, deadline) = (Arc::clone(connection), Deadline::default());
        Self { messages, reservation, grant, descriptor, connection, deadline }
    }

    /// The next answer as JSON, or the error that ends the call; `None` after the last one.
    pub(crate) async fn next(&mut self) -> Option<Result<JsonResponse, Status>> {
        let message = match self.deadline.run(self.messages.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(status))) => return Some(Err(status)),
            Ok(None) => return None,
            Err(exceeded) => {
                // This drops the call, so the error is the last answer.
                self.messages = GrpcMessageReader::new(Response::new(grpc::GrpcBody::default()));
                self.deadline = Deadline::default();
                return Some(Err(exceeded));
            }
        };
        let (descriptor, bytes) = (self.descriptor.clone(), message.len());
        let count = || Unsent::reserved(&self.connection, PayloadKind::Answer, bytes);
        let reservation = self.reservation.take().or_else(count);
        let text = offload_if_large(bytes, move || json::write(&descriptor, &message)).await;
        drop(reservation);
        let _unsent = Unsent::new(&self.connection, PayloadKind::Answer, bytes);
        let mut grant = std::mem::take(&mut self.grant);
        grant.resize(text.as_ref().map_or(0, |text| text.len().saturating_sub(bytes)));
        Some(text.map(|text| JsonResponse { text, _unsent, _grant: grant }))
    }
}

/// An answer or the error of a stream, in an object that says which it is.
pub(crate) fn wrap_in_envelope(response: Result<JsonResponse, Status>) -> String {
    match response {
        // The call counts what its client has not received.
        Ok(JsonResponse { text, .. }) => format!("{{\"result\":{text}}}"),
        Err(status) => format!("{{\"error\":{}}}", json::write_status(&status)),
    }
}
