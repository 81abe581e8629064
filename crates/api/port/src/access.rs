//! CORS and host checks for the HTTP endpoints and the JSON gateway. They do not apply to gRPC
//! calls.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use axum::response::Response;
use services::Connection;

use crate::responses::text_response;

/// The origins and host names that HTTP requests may use. The default allows all.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct HttpAccessPolicy {
    /// The origins whose web pages may read responses (`--cors`).
    pub origins: AllowList,
    /// The host names that clients may use to reach this member without TLS (`--host-whitelist`).
    pub hosts: AllowList,
    /// Whether to reject cross-origin requests, unless `origins` lists the origin. This matters
    /// because a browser presents its client certificate on behalf of any web page.
    pub refuses_other_origins: bool,
}

/// A list of allowed values. A list that is empty or contains `*` allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList(BTreeSet<String>);

impl<T: Into<String>> FromIterator<T> for AllowList {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        Self(values.into_iter().map(Into::into).collect())
    }
}

impl AllowList {
    fn allows_all(&self) -> bool {
        self.0.is_empty() || self.0.contains("*")
    }

    fn allows(&self, value: &str) -> bool {
        self.allows_all() || self.0.contains(value)
    }
}

/// The CORS headers that are sent together with `Access-Control-Allow-Origin`.
const CORS_HEADERS: [(HeaderName, HeaderValue); 2] = [
    (
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
    ),
    (
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("accept, content-type, authorization"),
    ),
];

impl HttpAccessPolicy {
    /// Allows these origins and host names.
    #[must_use]
    pub fn new(origins: AllowList, hosts: AllowList) -> Self {
        Self { origins, hosts, refuses_other_origins: false }
    }

    /// Returns an error response for a forbidden cross-origin request, or for a request without TLS
    /// whose host name is not allowed. The host check prevents DNS rebinding, in which a web page
    /// points its own name at the member's address so that the browser lets it read the responses.
    pub(crate) fn rejection(
        &self,
        connection: &Connection,
        request: &Request<Body>,
    ) -> Option<Response> {
        // Following a link sends no `Origin` header. Such a request is harmless: it cannot change
        // data, and the linking page cannot read the response.
        if let Some(origin) = request.headers().get(header::ORIGIN)
            && self.refuses_other_origins
            && !is_same_origin(request)
            && !origin.to_str().is_ok_and(|origin| self.is_exempt_origin(origin))
        {
            let text = "etcdd: cross-origin requests are refused; --cors can name an origin\n";
            return Some(text_response(StatusCode::FORBIDDEN, text.to_owned()));
        }
        let host = host(request);
        if connection.is_secure || self.hosts.allows(host) {
            return None;
        }
        tracing::warn!("host" = host, "rejecting HTTP request to prevent DNS rebinding attacks");
        // The message is the same as in etcd.
        let text = format!(
            "\netcd received your request, but the Host header was unrecognized.\n\n\
             To fix this, choose one of the following options:\n\
             - Enable TLS, then any HTTPS request will be allowed.\n\
             - Add the hostname you want to use to the whitelist in settings.\n\
             \x20 - e.g. etcd --host-whitelist {host:?}\n\n\
             This requirement has been added to help prevent \"DNS Rebinding\" attacks \
             (CVE-2018-5702).\n\n"
        );
        Some(text_response(StatusCode::MISDIRECTED_REQUEST, text))
    }

    /// Returns whether `origin` is listed in `origins`, and so is exempt from the cross-origin
    /// check. It also matches with the default port appended, because `--cors` requires a port and
    /// browsers omit the default one.
    fn is_exempt_origin(&self, origin: &str) -> bool {
        let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
        self.refuses_other_origins
            && ["", default_port]
                .iter()
                .any(|suffix| self.origins.0.contains(&format!("{origin}{suffix}")))
    }

    /// Returns the CORS headers for the response to a request with these headers.
    pub(crate) fn cors_headers(&self, headers: &HeaderMap) -> HeaderMap {
        let origin = if self.origins.allows_all() {
            Some(HeaderValue::from_static("*"))
        } else {
            let allowed = |origin: &&HeaderValue| {
                origin.to_str().is_ok_and(|origin| {
                    self.origins.allows(origin) || self.is_exempt_origin(origin)
                })
            };
            headers.get(header::ORIGIN).filter(allowed).cloned()
        };
        let origin = origin.map(|origin| (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin));
        origin.into_iter().flat_map(|origin| CORS_HEADERS.into_iter().chain([origin])).collect()
    }
}

/// Returns the host and port that a request is addressed to, from its URI or its `Host` header.
pub fn authority<B>(request: &Request<B>) -> Option<&str> {
    let host_header = || request.headers().get(header::HOST)?.to_str().ok();
    request.uri().authority().map(Authority::as_str).or_else(host_header)
}

/// Returns `false` if a request comes from a web page with a different origin.
///
/// `Sec-Fetch-Site` takes precedence, because it stays correct behind a proxy that rewrites the
/// host. Browsers omit it for sites without TLS, so `Origin` is the fallback. A request with
/// neither header does not come from a browser.
pub fn is_same_origin<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    match (headers.get("sec-fetch-site"), headers.get(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => {
            let origin = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
            origin.is_some_and(|(_, host)| Some(host) == authority(request))
        }
        (None, None) => true,
    }
}

/// Returns the host name that a request is addressed to, without the port.
fn host(request: &Request<Body>) -> &str {
    let host = authority(request).unwrap_or_default();
    match host.rsplit_once(':') {
        Some((name, _)) if !name.contains(':') => name,
        // An IPv6 address with a port has brackets.
        Some((name, _)) => {
            name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(host)
        }
        None => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(host: &str) -> Request<Body> {
        let request = Request::get("/health").header(header::HOST, host);
        request.body(Body::empty()).expect("the request should be valid")
    }

    #[test]
    fn the_port_is_stripped_from_the_host() {
        for (header, name) in [
            ("a.example:2379", "a.example"),
            ("a.example", "a.example"),
            ("[::1]:2379", "::1"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(host(&request(header)), name);
        }
        let request = Request::get("http://b.example:1/").body(Body::empty());
        assert_eq!(host(&request.expect("the request should be valid")), "b.example");
    }

    #[test]
    fn hosts_are_checked_only_without_tls() {
        let access = HttpAccessPolicy {
            hosts: ["a.example"].into_iter().collect(),
            ..HttpAccessPolicy::default()
        };
        let status_code = |access: &HttpAccessPolicy, is_secure, host| {
            let mut connection = Connection::default();
            connection.is_secure = is_secure;
            let rejection = access.rejection(&connection, &request(host));
            rejection.map_or(200, |rejection| rejection.status().as_u16())
        };
        assert_eq!(status_code(&access, false, "a.example:2379"), 200);
        assert_eq!(status_code(&access, false, "b.example:2379"), 421);
        assert_eq!(status_code(&access, true, "b.example:2379"), 200);
        assert_eq!(status_code(&HttpAccessPolicy::default(), false, "b.example"), 200);
    }

    #[test]
    fn only_allowed_origins_get_cors_headers() {
        let origins = |values: &[&str]| values.iter().copied().collect();
        let allowed_origin = |origins: AllowList, origin: &'static str| {
            let origin = (header::ORIGIN, HeaderValue::from_static(origin));
            let access = HttpAccessPolicy { origins, ..HttpAccessPolicy::default() };
            let cors = access.cors_headers(&HeaderMap::from_iter([origin]));
            let allowed_origin = cors.get(header::ACCESS_CONTROL_ALLOW_ORIGIN)?;
            assert_eq!(cors.len(), 3);
            Some(allowed_origin.to_str().expect("the header should be ASCII").to_owned())
        };
        assert_eq!(allowed_origin(origins(&["*"]), "http://a").as_deref(), Some("*"));
        assert_eq!(allowed_origin(origins(&["http://a"]), "http://a").as_deref(), Some("http://a"));
        assert_eq!(allowed_origin(origins(&["http://a"]), "http://b"), None);
    }
}
