//! The JSON gateway: etcd's calls as HTTP requests whose messages are JSON.
//!
//! ```text
//!   POST /v3/kv/range {"key":"YQ=="} ──► RangeRequest ──► Routes::answer ─┐
//!                   {"count":"1", …} ◄────────────────── RangeResponse ◄──┘
//! ```
//!
//! A request becomes a gRPC request, and passes the same checks and limits as all others. Its text
//! and that of the answer take room in the connection, too; see `budget.rs`. Each message of a
//! stream is a line, or a message of a websocket.

mod deadline;
mod json;
mod messages;
mod request;
mod websocket;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method as Verb, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use prost_reflect::MessageDescriptor;
use proto::Method;
use services::{Caller, Connection, ConnectionBudget, PayloadKind, Unsent};
use tonic::{Code, Status};

use self::deadline::Deadline;
use self::messages::{Messages, Objects, framed, too_long};
use crate::clients::{Routes, on_suitable_thread};
use crate::http::{failure, skip_body};
use crate::redirect::redirect;
use crate::unary;

/// The paths of the gateway begin with the first one. The second one is its name in an early
/// release, and still works.
const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

/// How much longer the JSON text of a message can be than the message. Base64 needs a third more.
/// The rest is for names and white space.
const TEXT_RATIO: usize = 2;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The headers of an answer. etcd's gateway forwards the content type of the gRPC answer, too.
const HEADERS: [(HeaderName, HeaderValue); 2] = [
    (header::CONTENT_TYPE, JSON),
    (
        HeaderName::from_static("grpc-metadata-content-type"),
        HeaderValue::from_static("application/grpc"),
    ),
];

/// The path above those of the gateway. Go's router redirects it.
const TOP: &str = "/v3";

/// Whether a path belongs to the gateway.
pub(crate) fn has(path: &str) -> bool {
    path == TOP || PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

impl Routes {
    /// Answers a request to a path of the gateway.
    pub(crate) async fn gateway(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        request: Request<Body>,
    ) -> Response {
        if request.uri().path() == TOP {
            return redirect(request, PREFIXES[0]).await;
        }
        // The answer to a client that expects to act as the user in its certificate.
        if self.service.logins.by_certificate
            && connection.certificate.as_ref().is_some_and(|name| !name.is_empty())
            && self.service.handle.published().auth.is_enabled()
        {
            let text = "CommonName of client sending a request against gateway will be ignored and \
                        not used as expected\n";
            return failure(StatusCode::BAD_REQUEST, text.to_owned());
        }
        if websocket::is_requested(request.headers()) {
            return self.websocket(connection, request);
        }
        match self.forward(connection, request).await {
            Ok(response) => response,
            Err(status) => {
                let headers = [(header::CONTENT_TYPE, JSON)];
                (http_code(status.code()), headers, json::write_status(&status)).into_response()
            }
        }
    }

    async fn forward(
        &self,
        connection: &Arc<Connection>,
        request: Request<Body>,
    ) -> Result<Response, Status> {
        let read = method_of(request.uri().path()).and_then(|method| match *request.method() {
            Verb::POST => Ok((method, Deadline::of(request.headers())?)),
            _ => Err(Status::unimplemented("Method Not Allowed")),
        });
        let (method, deadline) = match read {
            Ok(read) => read,
            Err(status) => {
                skip_body(request).await;
                return Err(status);
            }
        };
        let described = json::described(method);
        let bytes_max = self.text_bytes_max();
        let (head, body) = request.into_parts();
        let body = if described.is_client_streaming() {
            stream_of(described.input(), Objects::new(body, bytes_max, connection)).await?
        } else {
            let text = text_of(body, bytes_max, &connection.budget).await?;
            framed(&json::read(described.input(), &text)?).into()
        };
        let answers = deadline.limit(self.call(connection, method, &head.headers, body)).await?;
        let answers = Answers { deadline, ..answers };
        if described.is_server_streaming() { Ok(lines(answers).await) } else { one(answers).await }
    }

    /// Makes the gRPC call for a request with these HTTP headers.
    async fn call(
        &self,
        connection: &Arc<Connection>,
        method: Method,
        headers: &HeaderMap,
        body: Body,
    ) -> Answers {
        let headers = metadata(headers);
        let mut caller = Caller::new(connection, &headers);
        let mut call = Request::new(body);
        *call.headers_mut() = headers;
        let answer = self.answer(method, &mut caller, Box::new(call)).await;
        let collected = Unsent::new(connection, PayloadKind::Answer, answer.body().message_bytes());
        let (messages, kind) = (Messages::of(method, answer), json::described(method).output());
        let (connection, deadline) = (Arc::clone(connection), Deadline::default());
        Answers { messages, collected, kind, connection, deadline }
    }

    fn text_bytes_max(&self) -> usize {
        self.service.options.message_bytes_max().saturating_mul(TEXT_RATIO)
    }
}

fn method_of(path: &str) -> Result<Method, Status> {
    let [prefix, earlier] = PREFIXES;
    let method = Method::of_gateway(&path.replacen(earlier, prefix, 1));
    method.ok_or_else(|| Status::not_found("Not Found"))
}

/// The gRPC metadata of a request, as far as this member uses it.
fn metadata(headers: &HeaderMap) -> HeaderMap {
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
    forwarded.chain([accept]).collect()
}

/// The text of a request. Reads all of it even if it is too long, because a client that is still
/// sending would not get the answer. If it arrives in several pieces, this function waits for room
/// for the longest text that it can be.
async fn text_of(
    body: Body,
    bytes_max: usize,
    budget: &ConnectionBudget,
) -> Result<BytesMut, Status> {
    let expected = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let expected = expected.map_or(bytes_max, |bytes| bytes.min(bytes_max));
    let mut body = body.into_data_stream();
    let (mut text, mut bytes, mut taken) = (BytesMut::new(), 0, None);
    while let Some(Ok(data)) = body.next().await {
        bytes += data.len();
        if bytes <= bytes_max {
            text.put(data);
        }
        if taken.is_none() && bytes < expected {
            taken = Some(budget.for_a_message(expected).await?);
        }
    }
    if bytes > bytes_max { Err(too_long(bytes_max)) } else { Ok(text) }
}

/// The body of a gRPC request with a stream of messages. Waits for the first one, so that a
/// malformed request is refused. As in etcd, a malformed object after it ends the stream.
async fn stream_of(kind: MessageDescriptor, mut objects: Objects) -> Result<Body, Status> {
    let Some(first) = objects.next().await? else { return Ok(Body::empty()) };
    let first = framed(&json::read(kind.clone(), &first)?);
    let rest = stream::unfold(objects, move |mut objects| {
        let kind = kind.clone();
        async move {
            let text = objects.next().await.ok()??;
            Some((framed(&json::read(kind, &text).ok()?), objects))
        }
    });
    let messages = stream::iter([first]).chain(rest);
    Ok(Body::from_stream(messages.map(Ok::<Bytes, Infallible>)))
}

/// The answers to a call.
struct Answers {
    messages: Messages,
    /// Counts a single message while its pieces are collected.
    collected: Option<Unsent>,
    kind: MessageDescriptor,
    connection: Arc<Connection>,
    deadline: Deadline,
}

/// An answer as JSON.
struct Text {
    text: String,
    /// Counts the bytes of the message until this is dropped.
    _unsent: Option<Unsent>,
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl Answers {
    /// The next answer as JSON, or the error that ends the call; `None` after the last one.
    async fn next(&mut self) -> Option<Result<Text, Status>> {
        let message = match self.deadline.limit(self.messages.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(status))) => return Some(Err(status)),
            Ok(None) => return None,
            Err(exceeded) => {
                // This drops the call, so the error is the last answer.
                self.messages = Messages::new(Response::new(unary::Body::default()));
                self.deadline = Deadline::default();
                return Some(Err(exceeded));
            }
        };
        let (kind, bytes) = (self.kind.clone(), message.len());
        let count = || Unsent::new(&self.connection, PayloadKind::Answer, bytes);
        let _unsent = self.collected.take().or_else(count);
        let text = on_suitable_thread(bytes, move || json::write(&kind, &message)).await;
        Some(text.map(|text| Text { text, _unsent }))
    }
}

/// The response of a call with one answer.
async fn one(mut answers: Answers) -> Result<Response, Status> {
    let answer = answers.next().await;
    let text = answer.unwrap_or_else(|| Err(Status::internal("the call has no answer")))?;
    // Read the status too, because a long range that is dropped before it counts as canceled.
    answers.messages.next().await.transpose()?;
    Ok((HEADERS, Bytes::from_owner(text)).into_response())
}

/// The response of a call with a stream of answers. The HTTP code tells whether it has begun.
async fn lines(mut answers: Answers) -> Response {
    let first = answers.next().await;
    let code = match &first {
        Some(Err(status)) => http_code(status.code()),
        Some(Ok(_)) | None => StatusCode::OK,
    };
    let rest = stream::unfold(answers, async |mut answers| Some((answers.next().await?, answers)));
    let lines = stream::iter(first).chain(rest).map(|answer| enveloped(answer) + "\n");
    (code, HEADERS, Body::from_stream(lines.map(Ok::<String, Infallible>))).into_response()
}

/// An answer or the error of a stream, in an object that says which it is.
fn enveloped(answer: Result<Text, Status>) -> String {
    match answer {
        // The call counts what its client has not received.
        Ok(Text { text, .. }) => format!("{{\"result\":{text}}}"),
        Err(status) => format!("{{\"error\":{}}}", json::write_status(&status)),
    }
}

/// The HTTP code for an error, by the table of etcd's gateway.
fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("it has three digits"),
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
