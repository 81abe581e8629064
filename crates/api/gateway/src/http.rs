//! Serves JSON gateway calls over plain HTTP, and hands WebSocket upgrades to `websocket.rs`.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderName, HeaderValue, Method as Verb, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use budget::Purpose;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use grpc::Grpc;
use port::{FrontEnd, JSON, redirect, text_response};
use services::{Connection, ConnectionBudget, RequestGrant, async_trait};
use tonic::{Code, Status};

use crate::calls::{
    CertificateUse, JsonResponses, PREFIXES, call, metadata, method_for_path, request_stream,
    text_bytes_max, wrap_in_envelope,
};
use crate::deadline::Deadline;
use crate::messages::{JsonObjectReader, frame_message, request_too_large};
use crate::{json, large_range, websocket};

/// The headers of a response. etcd's gateway also forwards the content type of the gRPC response.
const RESPONSE_HEADERS: [(HeaderName, HeaderValue); 2] = [
    (header::CONTENT_TYPE, JSON),
    (
        HeaderName::from_static("grpc-metadata-content-type"),
        HeaderValue::from_static("application/grpc"),
    ),
];

/// The gateway's prefix without the trailing slash. It is redirected to `/v3/`, as Go's router
/// does.
const BARE_PREFIX: &str = "/v3";

/// The JSON front end, which serves the paths under `/v3/`.
pub struct Gateway {
    grpc: Grpc,
    certificate_use: CertificateUse,
}

#[async_trait]
impl FrontEnd for Gateway {
    fn serves_path(&self, path: &str) -> bool {
        path == BARE_PREFIX || PREFIXES.iter().any(|prefix| path.starts_with(prefix))
    }

    async fn serve(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response {
        if request.uri().path() == BARE_PREFIX {
            return redirect(request, PREFIXES[0]).await;
        }
        // As in etcd, reject a client that expects its certificate to authenticate it, because the
        // gateway would ignore the certificate.
        if self.certificate_use == CertificateUse::Ignored
            && connection.certificate.as_ref().is_some_and(|name| !name.is_empty())
            && self.grpc.options().hooks.identifies_by_certificate()
        {
            let text = "CommonName of client sending a request against gateway will be ignored and \
                        not used as expected\n";
            return text_response(StatusCode::BAD_REQUEST, text.to_owned());
        }
        if websocket::is_requested(request.headers()) {
            return websocket::accept(&self.grpc, connection, request, self.certificate_use);
        }
        self.call(connection, request).await
    }
}

/// Builds an error response: the HTTP status that etcd's gateway uses, with the gRPC status as
/// JSON.
#[must_use]
pub fn error_response(status: &Status) -> Response {
    let headers = [(header::CONTENT_TYPE, JSON)];
    (http_code(status.code()), headers, json::write_status(status)).into_response()
}

impl Gateway {
    /// Creates a gateway that passes its calls to the given gRPC front end.
    #[must_use]
    pub fn new(grpc: Grpc) -> Self {
        Self { grpc, certificate_use: CertificateUse::Ignored }
    }

    /// Makes the gateway authenticate clients by their certificates. Its port must not allow all
    /// [origins](port::Access::origins), because a browser presents its certificate on
    /// behalf of any web page.
    #[must_use]
    pub fn with_certificate_logins(self) -> Self {
        Self { certificate_use: CertificateUse::Login, ..self }
    }

    /// Serves a non-WebSocket request for a path under `/v3/`. Other front ends, such as the web
    /// console, also call this. By default, only a token identifies the user.
    pub async fn call(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response {
        self.forward(connection, request).await.unwrap_or_else(|status| error_response(&status))
    }

    async fn forward(
        &self,
        connection: &Arc<Connection>,
        request: Request<Body>,
    ) -> Result<Response, Status> {
        let method = method_for_path(request.uri().path())?;
        if request.method() != Verb::POST {
            return Err(Status::unimplemented("Method Not Allowed"));
        }
        let deadline = Deadline::from_headers(request.headers())?;
        let descriptor = json::method_descriptor(method);
        let bytes_max = text_bytes_max(&self.grpc);
        let (head, body) = request.into_parts();
        let body = if descriptor.is_client_streaming() {
            request_stream(descriptor.input(), JsonObjectReader::new(body, bytes_max, connection))
                .await?
        } else {
            // The gRPC call reserves its own memory for the message, so the reservation for the
            // JSON text is released at the end of this block.
            let (text, _grant) = read_body(body, bytes_max, &connection.budget).await?;
            frame_message(&json::read(descriptor.input(), &text)?).into()
        };
        let response = call(
            &self.grpc,
            connection,
            method,
            metadata(&head.headers, self.certificate_use),
            body,
        );
        let response = deadline.run(response).await?;
        if large_range::is_large_range(method, &response) {
            let text = Body::from_stream(large_range::json_chunks(&descriptor.output(), response));
            return Ok((RESPONSE_HEADERS, text).into_response());
        }
        let mut responses = JsonResponses::new(connection, method, response);
        responses.deadline = deadline;
        if descriptor.is_server_streaming() {
            Ok(streaming_response(responses).await)
        } else {
            unary_response(responses).await
        }
    }
}

/// Reads the JSON text of a request, and returns it with a guard for the memory that is reserved
/// for it. If the body spans several frames, waits until there is enough memory for its largest
/// possible size.
///
/// An oversized body is still read to the end, because a client would not receive the error
/// response while it is sending.
async fn read_body(
    body: Body,
    bytes_max: usize,
    budget: &ConnectionBudget,
) -> Result<(BytesMut, Option<RequestGrant<'_>>), Status> {
    let expected_bytes =
        body.size_hint().upper().and_then(|received_bytes| usize::try_from(received_bytes).ok());
    let expected_bytes =
        expected_bytes.map_or(bytes_max, |received_bytes| received_bytes.min(bytes_max));
    let mut body = body.into_data_stream();
    let mut text = BytesMut::new();
    let mut received_bytes = 0;
    let mut reservation = None;
    while let Some(Ok(data)) = body.next().await {
        received_bytes += data.len();
        if received_bytes <= bytes_max {
            text.put(data);
        }
        if reservation.is_none() && received_bytes < expected_bytes {
            reservation =
                Some(RequestGrant::for_unfinished(budget, Purpose::Gateway, expected_bytes).await?);
        }
    }
    let grant = reservation.and_then(|(_, grant)| grant);
    if received_bytes > bytes_max { Err(request_too_large(bytes_max)) } else { Ok((text, grant)) }
}

/// Builds the HTTP response for a unary call.
async fn unary_response(mut responses: JsonResponses) -> Result<Response, Status> {
    let response = responses.next().await;
    let text = response.unwrap_or_else(|| Err(Status::internal("the call has no answer")))?;
    // Also read the trailers. Otherwise the call for a large range would be dropped early, and
    // recorded as canceled.
    responses.messages.next().await.transpose()?;
    Ok((RESPONSE_HEADERS, Bytes::from_owner(text)).into_response())
}

/// Builds the HTTP response for a streaming call, with one JSON object per line. The HTTP status
/// reports an error only if the stream fails before its first message.
async fn streaming_response(mut responses: JsonResponses) -> Response {
    let first = responses.next().await;
    let code = match &first {
        Some(Err(status)) => http_code(status.code()),
        Some(Ok(_)) | None => StatusCode::OK,
    };
    let rest =
        stream::unfold(responses, async |mut responses| Some((responses.next().await?, responses)));
    let lines = stream::iter(first).chain(rest).map(|response| wrap_in_envelope(response) + "\n");
    (code, RESPONSE_HEADERS, Body::from_stream(lines.map(Ok::<String, Infallible>))).into_response()
}

/// Maps a gRPC status code to an HTTP status, as etcd's gateway does.
fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("499 is a valid status code"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
