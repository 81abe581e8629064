//! Pages and refusals with the codes, headers and texts of Go's HTTP server.

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};

use crate::redirect::{cleaned, redirect, skip_body};
use crate::status::status_response;
use crate::words::{is_grpc, unknown};

/// The content type of a text page.
pub const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// The content type of a JSON page.
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// A page that accepts only the method GET.
pub fn page<T, S>(handler: impl Handler<T, S>) -> MethodRouter<S>
where
    T: 'static,
    S: Clone + Send + Sync + 'static,
{
    // `get` alone would also answer HEAD, but etcd refuses it.
    get(handler).head(not_allowed).fallback(not_allowed)
}

async fn not_allowed(request: Request) -> Response {
    skip_body(request).await;
    let mut refused = failure(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned());
    refused.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    refused
}

/// Answers a request for an unknown path on a port with the API: a gRPC call with a status, and any
/// other request with a page.
pub(crate) async fn no_call(request: Request) -> Response {
    if is_grpc(request.headers()) {
        return status_response(unknown(request.uri().path(), true));
    }
    not_found(request).await
}

/// Answers a request for an unknown path on a port that has only pages.
pub async fn not_found(request: Request) -> Response {
    if is_grpc(request.headers()) {
        return status_response(unknown(request.uri().path(), false));
    }
    if let Some(path) = cleaned(request.uri().path()) {
        return redirect(request, &path).await;
    }
    skip_body(request).await;
    failure(StatusCode::NOT_FOUND, "404 page not found\n".to_owned())
}

/// A text page with the headers of Go's `http.Error`.
pub fn failure(code: StatusCode, text: String) -> Response {
    let headers = [(header::CONTENT_TYPE, TEXT), (header::X_CONTENT_TYPE_OPTIONS, NOSNIFF)];
    (code, headers, text).into_response()
}

/// The query of a URL, for names and values that need no decoding.
#[derive(Clone, Debug)]
pub struct Query(pub String);

impl Query {
    /// All values of a name.
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let pairs = self.0.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Whether the query has this name, with or without a value.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::Query;

    #[test]
    fn queries_are_taken_apart() {
        let query = Query("verbose&exclude=a&exclude=b&serializable=true".to_owned());
        assert!(query.has("verbose") && !query.has("a"));
        assert_eq!(query.values("exclude").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(query.values("serializable").next(), Some("true"));
        assert!(!Query(String::new()).has("verbose"));
    }
}
