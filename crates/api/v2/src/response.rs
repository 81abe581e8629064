//! Answers in JSON, and the errors of all paths except those of keys.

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

/// An error that is sent as `{"message":…}`.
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

/// The status for a failure of the member. Clients report status 500 as "no leader" and drop its
/// body, so a refusal whose text names a remedy, like that of an open cluster, gets 403.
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

/// The JSON of a value. Like Go, this escapes the characters that have a meaning in HTML.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("the keys of all maps are strings");
    if !json.contains(['<', '>', '&']) {
        return json;
    }
    json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

/// The JSON of a value, and a newline.
pub(crate) fn json_line(value: &impl Serialize) -> String {
    to_json(value) + "\n"
}

/// An answer with the content type of JSON.
pub(crate) fn json_response(status: StatusCode, body: impl IntoResponse) -> Response {
    (status, [(header::CONTENT_TYPE, JSON)], body).into_response()
}

/// The answer to a method that a path does not have.
pub(crate) fn method_not_allowed() -> Response {
    text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned())
}

/// A time as in RFC 3339. An unknown one is Go's zero time.
pub(crate) fn format_time(time: Option<SystemTime>) -> String {
    let time = time.and_then(|time| Timestamp::try_from(time).ok());
    time.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), |time| time.to_string())
}
