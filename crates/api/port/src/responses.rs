//! Helpers for plain HTTP endpoints. Their error responses have the same status codes, headers and
//! bodies as those of Go's HTTP server.

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};

use crate::draining::drain_body;
use crate::grpc_go::{is_grpc, unknown_method};
use crate::redirect::{normalized_path, redirect};
use crate::status::status_response;

/// The content type of a plain-text response.
pub const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// The content type of a JSON response.
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// Routes GET requests to `handler`, and rejects all other methods.
pub fn get_only<T, S>(handler: impl Handler<T, S>) -> MethodRouter<S>
where
    T: 'static,
    S: Clone + Send + Sync + 'static,
{
    // axum's `get` also serves HEAD, which etcd rejects.
    get(handler).head(not_allowed).fallback(not_allowed)
}

async fn not_allowed(request: Request) -> Response {
    drain_body(request).await;
    let mut response =
        text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}

/// Responds to an unknown path on a port that serves the API: with a gRPC status for a gRPC call,
/// and otherwise as [`not_found`] does.
pub(crate) async fn unknown_path(request: Request) -> Response {
    if is_grpc(request.headers()) {
        return status_response(unknown_method(request.uri().path(), true));
    }
    not_found(request).await
}

/// Responds to an unknown path on a port that serves only plain HTTP endpoints.
pub async fn not_found(request: Request) -> Response {
    if is_grpc(request.headers()) {
        return status_response(unknown_method(request.uri().path(), false));
    }
    if let Some(path) = normalized_path(request.uri().path()) {
        return redirect(request, &path).await;
    }
    drain_body(request).await;
    text_response(StatusCode::NOT_FOUND, "404 page not found\n".to_owned())
}

/// Builds a plain-text response with the headers of Go's `http.Error`.
pub fn text_response(code: StatusCode, text: String) -> Response {
    let headers = [(header::CONTENT_TYPE, TEXT), (header::X_CONTENT_TYPE_OPTIONS, NOSNIFF)];
    (code, headers, text).into_response()
}

/// The query string of a URL. Names and values are not percent-decoded.
#[derive(Clone, Debug)]
pub struct QueryString(pub String);

impl QueryString {
    /// Returns all values of the parameter `name`.
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Returns whether the parameter `name` is present, with or without a value.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::QueryString;

    #[test]
    fn query_strings_are_parsed() {
        let query = QueryString("verbose&exclude=a&exclude=b&serializable=true".to_owned());
        assert!(query.has("verbose") && !query.has("a"));
        assert_eq!(query.values("exclude").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(query.values("serializable").next(), Some("true"));
        assert!(!QueryString(String::new()).has("verbose"));
    }
}
