//! The `/v2/keys` endpoint: reads, writes and watches.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Method as Verb, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use go::NumberBase;
use port::offload_if_large;
use serde::Serialize;
use services::v2::{Action, Failure, Method, Path, Query, Request, Scope, Session, Suffix};
use services::{Connection, PayloadKind, Unsent};
use tracing::debug;

use crate::call::V2Call;
use crate::events::{action_line, event_line, listing_bytes, listing_line, now_ns};
use crate::form::{FormError, FormFields, is_form};
use crate::response::{json_line, json_response, member_error_status};

const ETCD_INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
const RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");

const SECOND_NS: i64 = 1_000_000_000;

// The error codes that do not come from the store.
const UNAUTHORIZED: i32 = 110;
const PREV_VALUE_REQUIRED: i32 = 201;
const TTL_NOT_A_NUMBER: i32 = 202;
const INDEX_NOT_A_NUMBER: i32 = 203;
const INVALID_FIELD: i32 = 209;
const INVALID_FORM: i32 = 210;
const REFRESH_WITH_VALUE: i32 = 211;
const REFRESH_WITHOUT_TTL: i32 = 212;
const INTERNAL: i32 = 300;

/// An error response from `/v2/keys`, with one of etcd's v2 error codes.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeyErrorBody {
    #[serde(skip)]
    status: StatusCode,
    error_code: i32,
    message: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    cause: String,
    index: u64,
}

/// The validated parameters of a `/v2/keys` request.
#[derive(Debug)]
pub(crate) struct KeyRequest {
    query: Query,
    /// `None` for a read or a watch.
    write: Option<Request>,
    /// `None` unless the request is a watch.
    wait_index: Option<u64>,
    /// Whether a watch keeps sending events after the first one (`stream=true`).
    is_stream: bool,
    /// Whether the response to a write omits the nodes (`noValueOnSuccess=true`).
    omits_nodes: bool,
}

/// A response body that counts against its connection's memory budget until it is sent.
struct BudgetedText {
    text: String,
    _unsent: Option<Unsent>,
}

/// Serves a request for `key`.
pub(crate) async fn serve(call: &V2Call, key: &[u8]) -> Response {
    try_serve(call, key).await.unwrap_or_else(|error| {
        let mut response = json_response(error.status, json_line(&error));
        response.headers_mut().insert(ETCD_INDEX, HeaderValue::from(error.index));
        response
    })
}

async fn try_serve(call: &V2Call, key: &[u8]) -> Result<Response, KeyErrorBody> {
    let form =
        parse_form(call).map_err(|cause| KeyErrorBody::new(INVALID_FORM, cause.to_string()))?;
    let params = KeyRequest::parse(&form, &call.verb, key)?;
    let session = call.log_in().await?;
    let (status, body, index) = match (&params.write, params.wait_index) {
        (Some(request), _) => write(call, &*session, request, &params).await?,
        (None, Some(wait_index)) => watch(call, &*session, &params, wait_index).await?,
        (None, None) => read(call, &*session, &params.query).await?,
    };
    let mut response = json_response(status, body);
    let position = call.store.position();
    for (name, number) in
        [(ETCD_INDEX, index), (RAFT_INDEX, position.raft_index), (RAFT_TERM, position.raft_term)]
    {
        response.headers_mut().insert(name, HeaderValue::from(number));
    }
    Ok(response)
}

/// A response's status and body, and the store index for the `X-Etcd-Index` header.
type KeyResponse = (StatusCode, Body, u64);

async fn write(
    call: &V2Call,
    session: &dyn Session,
    request: &Request,
    params: &KeyRequest,
) -> Result<KeyResponse, Failure> {
    let event = session.apply(request, params.query.suffix).await?;
    let is_new = matches!(event.action(), Action::Create | Action::Set) && event.previous.is_none();
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    let is_action_only = params.omits_nodes && request.method() != Method::Delete;
    let text = if is_action_only { action_line(&event) } else { event_line(&event) };
    Ok((status, budgeted_body(&call.caller.connection, text).into(), event.node.modified))
}

async fn read(call: &V2Call, session: &dyn Session, query: &Query) -> Result<KeyResponse, Failure> {
    // A listing can be large, so wait until the connection may start a long read.
    let _permit = call.caller.connection.budget.for_a_long_answer().await;
    let (listing, index) = session.get(query).await?;
    let bytes = listing_bytes(&listing);
    let text = offload_if_large(bytes, move || Ok(listing_line(&listing))).await?;
    Ok((StatusCode::OK, budgeted_body(&call.caller.connection, text).into(), index))
}

/// Starts a watch. The headers are sent immediately, so if the watch fails later, the body ends
/// without an event and the client retries.
async fn watch(
    call: &V2Call,
    session: &dyn Session,
    params: &KeyRequest,
    wait_index: u64,
) -> Result<KeyResponse, Failure> {
    let (events, index) = session.watch(&params.query, wait_index).await?;
    let connection = Arc::clone(&call.caller.connection);
    let lines =
        events.take(if params.is_stream { usize::MAX } else { 1 }).filter_map(move |event| {
            let event = event.inspect_err(|error| debug!("error" = %error, "ended a v2 watch"));
            ready(
                event.ok().map(|event| {
                    Ok::<_, Infallible>(budgeted_body(&connection, event_line(&event)))
                }),
            )
        });
    Ok((StatusCode::OK, Body::from_stream(lines), index))
}

fn budgeted_body(connection: &Arc<Connection>, text: String) -> Bytes {
    let _unsent = Unsent::new(connection, PayloadKind::Answer, text.len());
    Bytes::from_owner(BudgetedText { text, _unsent })
}

fn parse_form(call: &V2Call) -> Result<FormFields, FormError> {
    let mut form = FormFields::default();
    if [Verb::PUT, Verb::POST].contains(&call.verb) && is_form(&call.media_type)? {
        form.add(call.body()?)?;
    }
    form.add(call.query.as_bytes())?;
    Ok(form)
}

impl KeyRequest {
    /// Validates the fields in the same order as etcd, so that a request with several invalid
    /// fields gets the same error.
    pub(crate) fn parse(form: &FormFields, verb: &Verb, key: &[u8]) -> Result<Self, KeyErrorBody> {
        let prev_index = parse_number(form, "prevIndex", INDEX_NOT_A_NUMBER)?;
        let wait_index = parse_number(form, "waitIndex", INDEX_NOT_A_NUMBER)?;
        let is_set = |name: &str| parse_flag(form, name).map(|value| value == Some(true));
        let is_recursive = is_set("recursive")?;
        // Only validate `sorted`, because listings are always sorted.
        is_set("sorted")?;
        let is_watch = is_set("wait")?;
        let is_directory = is_set("dir")?;
        let is_linearizable = is_set("quorum")?;
        let is_stream = is_set("stream")?;
        if is_watch && *verb != Verb::GET {
            let cause = "\"wait\" can only be used with GET requests";
            return Err(KeyErrorBody::new(INVALID_FIELD, cause));
        }
        if form.get("prevValue").is_some_and(Bytes::is_empty) {
            return Err(KeyErrorBody::new(PREV_VALUE_REQUIRED, "\"prevValue\" cannot be empty"));
        }
        let omits_nodes = is_set("noValueOnSuccess")?;
        let has_ttl = !form.value("ttl").is_empty();
        let ttl_s = has_ttl.then(|| parse_number(form, "ttl", TTL_NOT_A_NUMBER)).transpose()?;
        let prev_exist = parse_flag(form, "prevExist")?;
        let is_refresh = is_set("refresh")?;
        if is_refresh && !form.value("value").is_empty() {
            return Err(KeyErrorBody::new(REFRESH_WITH_VALUE, "A value was provided on a refresh"));
        }
        if is_refresh && !has_ttl {
            return Err(KeyErrorBody::new(REFRESH_WITHOUT_TTL, "No TTL value set"));
        }

        let mut query = Query::new(Path::key(key));
        query.suffix = if key.ends_with(b"/") { Suffix::Slash } else { Suffix::Name };
        query.scope = if is_recursive { Scope::Tree } else { Scope::Node };
        query.is_linearizable = is_linearizable;
        let write = write_method(verb).map(|method| {
            let mut request = Request::new(method, &query.path);
            request.value = form.value("value");
            request.prev_value = form.value("prevValue");
            request.prev_index = prev_index;
            request.prev_exist = prev_exist;
            request.is_directory = is_directory;
            request.is_recursive = is_recursive;
            request.is_refresh = is_refresh;
            request.expiry_ns = ttl_s.map_or(0, expiry_ns);
            request
        });
        // As in etcd, `quorum=true` overrides `wait=true`.
        let wait_index = (is_watch && !is_linearizable).then_some(wait_index);
        Ok(Self { query, write, wait_index, is_stream, omits_nodes })
    }
}

fn write_method(verb: &Verb) -> Option<Method> {
    match *verb {
        Verb::PUT => Some(Method::Put),
        Verb::POST => Some(Method::Post),
        Verb::DELETE => Some(Method::Delete),
        _ => None,
    }
}

fn expiry_ns(ttl_s: u64) -> i64 {
    now_ns().saturating_add(i64::try_from(ttl_s).unwrap_or(i64::MAX).saturating_mul(SECOND_NS))
}

/// Parses an integer field. An absent field is 0.
fn parse_number(form: &FormFields, name: &str, code: i32) -> Result<u64, KeyErrorBody> {
    let Some(value) = form.get(name) else { return Ok(0) };
    go::parse_uint(&String::from_utf8_lossy(value), NumberBase::Ten)
        .map_err(|_| invalid_field_error(code, name))
}

fn parse_flag(form: &FormFields, name: &str) -> Result<Option<bool>, KeyErrorBody> {
    let parsed = form.get(name).map(|value| go::parse_bool(&String::from_utf8_lossy(value)));
    parsed.transpose().map_err(|_| invalid_field_error(INVALID_FIELD, name))
}

/// Builds the error for an invalid field. etcd quotes every field name except `prevExist` and
/// `refresh`.
fn invalid_field_error(code: i32, name: &str) -> KeyErrorBody {
    let quote = if ["prevExist", "refresh"].contains(&name) { "" } else { "\"" };
    KeyErrorBody::new(code, format!("invalid value for {quote}{name}{quote}"))
}

impl KeyErrorBody {
    fn new(code: i32, cause: impl Into<String>) -> Self {
        let (status, message) = status_and_message(code);
        Self { status, error_code: code, message, cause: cause.into(), index: 0 }
    }
}

impl From<Failure> for KeyErrorBody {
    fn from(failure: Failure) -> Self {
        let cause = failure.to_string();
        match failure {
            Failure::Denied => Self::new(UNAUTHORIZED, cause),
            Failure::Rejected(rejection) => {
                Self { index: rejection.index, ..Self::new(i32::from(rejection.code()), cause) }
            }
            _ => Self { status: member_error_status(&failure), ..Self::new(INTERNAL, cause) },
        }
    }
}

impl AsRef<[u8]> for BudgetedText {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// Returns etcd's HTTP status and message for an error code.
fn status_and_message(code: i32) -> (StatusCode, &'static str) {
    let bad_request = StatusCode::BAD_REQUEST;
    match code {
        100 => (StatusCode::NOT_FOUND, "Key not found"),
        101 => (StatusCode::PRECONDITION_FAILED, "Compare failed"),
        102 => (StatusCode::FORBIDDEN, "Not a file"),
        104 => (bad_request, "Not a directory"),
        105 => (StatusCode::PRECONDITION_FAILED, "Key already exists"),
        107 => (bad_request, "Root is read only"),
        108 => (StatusCode::FORBIDDEN, "Directory not empty"),
        UNAUTHORIZED => (StatusCode::UNAUTHORIZED, "The request requires user authentication"),
        PREV_VALUE_REQUIRED => (bad_request, "PrevValue is Required in POST form"),
        TTL_NOT_A_NUMBER => (bad_request, "The given TTL in POST form is not a number"),
        INDEX_NOT_A_NUMBER => (bad_request, "The given index in POST form is not a number"),
        INVALID_FIELD => (bad_request, "Invalid field"),
        INVALID_FORM => (bad_request, "Invalid POST form"),
        REFRESH_WITH_VALUE => (bad_request, "Value provided on refresh"),
        REFRESH_WITHOUT_TTL => (bad_request, "A TTL must be provided on refresh"),
        401 => (bad_request, "The event in requested index is outdated and cleared"),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "Raft Internal Error"),
    }
}

#[cfg(test)]
mod tests {
    use services::Status;

    use super::{Failure, KeyErrorBody, json_line};
    use crate::response::HttpError;

    #[test]
    fn errors_that_need_operator_action_use_403_instead_of_500() {
        for (text, status) in
            [("etcdd: run `etcdctl migrate finish`", 403), ("etcdserver: not capable", 500)]
        {
            let failure = || Failure::from(Status::failed_precondition(text));
            let error = KeyErrorBody::from(failure());
            assert_eq!(error.status.as_u16(), status);
            assert!(json_line(&error).contains(text));
            assert_eq!(HttpError::from(failure()).into_http_response().status().as_u16(), status);
        }
    }
}
