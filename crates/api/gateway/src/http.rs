//! Calls as plain HTTP requests.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderName, HeaderValue, Method as Verb, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use budget::Purpose;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use grpc::Grpc;
use port::{FrontEnd, JSON, failure, redirect, skip_body};
use services::{Connection, ConnectionBudget, RequestGrant, async_trait};
use tonic::{Code, Status};

use crate::calls::{
    Answers, CertificateUse, PREFIXES, call, enveloped, metadata, method_of, stream_of,
    text_bytes_max,
};
use crate::deadline::Deadline;
use crate::messages::{Objects, framed, too_long};
use crate::{json, pieces, websocket};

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

/// The front end for the paths below `/v3/`.
pub struct Gateway {
    calls: Grpc,
    certificate: CertificateUse,
}

#[async_trait]
impl FrontEnd for Gateway {
    fn has(&self, path: &str) -> bool {
        path == TOP || PREFIXES.iter().any(|prefix| path.starts_with(prefix))
    }

    async fn answer(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response {
        if request.uri().path() == TOP {
            return redirect(request, PREFIXES[0]).await;
        }
        // The answer to a client that expects to act as the user in its certificate.
        if self.certificate == CertificateUse::Ignored
            && connection.certificate.as_ref().is_some_and(|name| !name.is_empty())
            && self.calls.options().hooks.identifies_by_certificate()
        {
            let text = "CommonName of client sending a request against gateway will be ignored and \
                        not used as expected\n";
            return failure(StatusCode::BAD_REQUEST, text.to_owned());
        }
        if websocket::is_requested(request.headers()) {
            return websocket::answer(&self.calls, connection, request, self.certificate);
        }
        self.call(connection, request).await
    }
}

/// The response for an error: the HTTP code of etcd's gateway, and the status as JSON.
#[must_use]
pub fn refusal(status: &Status) -> Response {
    let headers = [(header::CONTENT_TYPE, JSON)];
    (http_code(status.code()), headers, json::write_status(status)).into_response()
}

impl Gateway {
    /// A gateway that passes its calls to this gRPC front end.
    #[must_use]
    pub fn new(calls: Grpc) -> Self {
        Self { calls, certificate: CertificateUse::Ignored }
    }

    /// The same gateway, whose clients log in by their certificates. Its port must
    /// [refuse other origins](port::Access::refuses_other_origins).
    #[must_use]
    pub fn with_certificate_logins(self) -> Self {
        Self { certificate: CertificateUse::Login, ..self }
    }

    /// Answers a plain request for a path below `/v3/`, for another front end. By default, only a
    /// token identifies the user.
    pub async fn call(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response {
        self.forward(connection, request).await.unwrap_or_else(|status| refusal(&status))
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
        let bytes_max = text_bytes_max(&self.calls);
        let (head, body) = request.into_parts();
        let body = if described.is_client_streaming() {
            stream_of(described.input(), Objects::new(body, bytes_max, connection)).await?
        } else {
            // The call takes the memory for the message, so that of the text is returned here.
            let (text, _grant) = text_of(body, bytes_max, &connection.budget).await?;
            framed(&json::read(described.input(), &text)?).into()
        };
        let answer =
            call(&self.calls, connection, method, metadata(&head.headers, self.certificate), body);
        let answer = deadline.limit(answer).await?;
        if pieces::is_long_range(method, &answer) {
            let text = Body::from_stream(pieces::text_of(&described.output(), answer));
            return Ok((HEADERS, text).into_response());
        }
        let mut answers = Answers::of(connection, method, answer);
        answers.deadline = deadline;
        if described.is_server_streaming() { Ok(lines(answers).await) } else { one(answers).await }
    }
}

/// The text of a request, and its memory. Reads all of it even if it is too long, because a client
/// that is still sending would not get the answer. If it arrives in several pieces, this function
/// waits for room for the longest text that it can be.
async fn text_of(
    body: Body,
    bytes_max: usize,
    budget: &ConnectionBudget,
) -> Result<(BytesMut, Option<RequestGrant<'_>>), Status> {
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
            taken = Some(RequestGrant::for_unfinished(budget, Purpose::Gateway, expected).await?);
        }
    }
    let grant = taken.and_then(|(_, grant)| grant);
    if bytes > bytes_max { Err(too_long(bytes_max)) } else { Ok((text, grant)) }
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
