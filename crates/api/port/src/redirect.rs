//! Redirects requests whose paths contain empty, `.` or `..` segments, as Go's router does. For
//! example, a client sends `//health` if its base URL ends with a slash.

use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::draining::drain_body;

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
