//! JSON responses, and the error type of all v2 endpoints except `/v2/keys`.

use std::time::SystemTime;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use port::{JSON, text_response};
use proto::Reason;
use serde::Serialize;
use serde_json::json;
use services::Code;
use services::v2::Failure;

/// An error with an HTTP status, sent as `{"message":…}`.
#[derive(Debug)]
pub(crate) struct HttpError {
    status: StatusCode,
    message: String,
}

impl HttpError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn into_http_response(self) -> Response {
        json_response(self.status, to_json(&json!({ "message": self.message })))
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        let status = match failure {
            Failure::Denied => StatusCode::UNAUTHORIZED,
            _ => member_error_status(&failure),
        };
        Self::new(status, failure.to_string())
    }
}

/// Returns the HTTP status for an error from the member. This is normally 500, but v2 clients
/// report that status as "no leader" and discard the body. So an error whose message tells the
/// operator what to do gets 403 instead. An example is the error from a cluster that still allows
/// etcd members.
pub(crate) fn member_error_status(failure: &Failure) -> StatusCode {
    match failure {
        Failure::Member(status)
            if status.code() == Code::FailedPrecondition
                && Reason::of(status.message()) == Reason::Other =>
        {
            StatusCode::FORBIDDEN
        }
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Serializes `value` as JSON. Like Go, it escapes `<`, `>` and `&`.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("the keys of all maps are strings");
    if !json.contains(['<', '>', '&']) {
        return json;
    }
    json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

/// Serializes `value` as JSON, followed by a newline.
pub(crate) fn json_line(value: &impl Serialize) -> String {
    to_json(value) + "\n"
}

/// Builds a response with the JSON content type.
pub(crate) fn json_response(status: StatusCode, body: impl IntoResponse) -> Response {
    (status, [(header::CONTENT_TYPE, JSON)], body).into_response()
}

/// Builds the response for a method that the path does not support.
pub(crate) fn method_not_allowed() -> Response {
    text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned())
}

/// Formats `time` as RFC 3339. `None` becomes Go's zero time.
pub(crate) fn format_time(time: Option<SystemTime>) -> String {
    let time = time.and_then(|time| Timestamp::try_from(time).ok());
    time.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |time| time.to_string())
}
