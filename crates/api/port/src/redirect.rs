//! Redirects requests whose paths contain empty, `.` or `..` segments, as Go's router does. For
//! example, a client sends `//health` if its base URL ends with a slash.

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{Method, StatusCode, Version, header};
use axum::response::{IntoResponse, Response};

/// The maximum number of bytes to drain from an unused request body, as in Go.
const DRAINED_BYTES_MAX: usize = 256 << 10;

/// Returns the normalized form of `path`, or `None` if it is already normalized.
pub(crate) fn normalized_path(path: &str) -> Option<String> {
    let mut segments = Vec::new();
    for segment in path.strip_prefix('/')?.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    let trailing_slash = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    Some(format!("/{}{trailing_slash}", segments.join("/"))).filter(|clean| clean != path)
}

/// Redirects the client to `path`, preserving the method, query and body of its request.
pub async fn redirect(request: Request, path: &str) -> Response {
    // A browser would read `/\name` as the address of another host.
    let mut location = path.replace('\\', "%5C");
    location.extend(request.uri().query().into_iter().flat_map(|query| ["?", query]));
    let has_html_body = [Method::GET, Method::HEAD].contains(request.method());
    drain_body(request).await;
    let link = location.replace('&', "&amp;").replace('"', "&#34;").replace('<', "&lt;");
    let status_and_location = (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]);
    if !has_html_body {
        return status_and_location.into_response();
    }
    let html = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
    (
        status_and_location.0,
        status_and_location.1,
        html,
        format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n"),
    )
        .into_response()
}

/// Reads and discards the body of a rejected request. Otherwise `hyper` would close an HTTP/1.1
/// connection that the client may already be reusing, or reset an HTTP/2 stream, which curl reports
/// as an error.
pub async fn drain_body(request: Request) {
    if request.version() >= Version::HTTP_11
        && let Err(error) = to_bytes(request.into_body(), DRAINED_BYTES_MAX).await
    {
        tracing::debug!("error" = %error, "failed to skip the body of a refused request");
    }
}
