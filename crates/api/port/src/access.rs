//! The origin and host checks for HTTP requests, and the CORS headers of their responses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use axum::body::Body;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use axum::response::Response;
use services::Connection;

use crate::responses::text_response;

/// The origins and host names that HTTP requests may use. The default allows all host names, and
/// refuses the web pages of all other origins.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Access {
    /// The other origins whose web pages may send requests (`--cors`), or `*` for all.
    pub origins: BTreeSet<String>,
    /// The host names that clients may use to reach this member without TLS (`--host-whitelist`).
    pub hosts: AllowList,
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
    fn allows(&self, value: &str) -> bool {
        self.0.is_empty() || self.0.contains("*") || self.0.contains(value)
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

impl Access {
    /// Allows these origins and host names.
    #[must_use]
    pub fn new(origins: BTreeSet<String>, hosts: AllowList) -> Self {
        Self { origins, hosts }
    }

    /// Returns whether a request comes from a web page that may not call this member.
    ///
    /// CORS headers alone would only hide the response: a browser sends a simple POST or opens a
    /// WebSocket without asking first. A request without `Origin`, such as for a link, is harmless,
    /// because it cannot change data, and the linking page cannot read the response.
    pub(crate) fn refuses_origin<B>(&self, request: &Request<B>) -> bool {
        let Some(origin) = request.headers().get(header::ORIGIN) else { return false };
        let origin = origin.to_str().unwrap_or_default();
        if self.lists_origin(origin) || is_websocket_library(request, origin) {
            return false;
        }
        // With DNS rebinding, a site points its own name at this member, so that its pages have the
        // member's origin. That needs a name, and a page without TLS.
        let host = host(request);
        let may_be_rebound = origin.starts_with("http:")
            && host != "localhost"
            && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
            && !self.hosts.0.contains(host);
        may_be_rebound || !is_same_origin(request)
    }

    /// Returns an error response for a request without TLS whose host name is not allowed.
    pub(crate) fn host_rejection(
        &self,
        connection: &Connection,
        request: &Request<Body>,
    ) -> Option<Response> {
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

    /// Returns whether `origins` covers `origin`. It also matches with the default port appended,
    /// because `--cors` requires a port and browsers omit the default one.
    fn lists_origin(&self, origin: &str) -> bool {
        let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
        ["*", origin, &format!("{origin}{default_port}")]
            .into_iter()
            .any(|entry| self.origins.contains(entry))
    }

    /// Returns the CORS headers for the response to a request with these headers.
    pub(crate) fn cors_headers(&self, headers: &HeaderMap) -> HeaderMap {
        let origin = if self.origins.contains("*") {
            Some(HeaderValue::from_static("*"))
        } else {
            let is_listed =
                |origin: &&HeaderValue| origin.to_str().is_ok_and(|text| self.lists_origin(text));
            headers.get(header::ORIGIN).filter(is_listed).cloned()
        };
        let origin = origin.map(|origin| (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin));
        origin.into_iter().flat_map(|origin| CORS_HEADERS.into_iter().chain([origin])).collect()
    }
}

/// Builds the response for a request whose origin is refused.
pub(crate) fn origin_rejection() -> Response {
    let text = "etcdd: cross-origin requests are refused; --cors can name an origin\n";
    text_response(StatusCode::FORBIDDEN, text.to_owned())
}

/// Returns whether a request is the handshake of a WebSocket library that makes up an `Origin`,
/// from the server's host name or from `localhost`. Browsers name themselves `Mozilla`, and a page
/// cannot change the headers of a handshake.
fn is_websocket_library<B>(request: &Request<B>, origin: &str) -> bool {
    let value = |name| request.headers().get(name).map_or(&[][..], HeaderValue::as_bytes);
    let origin = origin.split_once("://").map_or(origin, |(_, rest)| rest);
    let origin_host = without_port(origin.trim_end_matches('/'));
    value(header::UPGRADE).eq_ignore_ascii_case(b"websocket")
        && !value(header::USER_AGENT).starts_with(b"Mozilla")
        && (origin_host == "localhost" || origin_host.eq_ignore_ascii_case(host(request)))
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
fn host<B>(request: &Request<B>) -> &str {
    without_port(authority(request).unwrap_or_default())
}

fn without_port(host: &str) -> &str {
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
        let access = Access { hosts: ["a.example"].into_iter().collect(), ..Access::default() };
        let status_code = |access: &Access, is_secure, host| {
            let mut connection = Connection::default();
            connection.is_secure = is_secure;
            let rejection = access.host_rejection(&connection, &request(host));
            rejection.map_or(200, |rejection| rejection.status().as_u16())
        };
        assert_eq!(status_code(&access, false, "a.example:2379"), 200);
        assert_eq!(status_code(&access, false, "b.example:2379"), 421);
        assert_eq!(status_code(&access, true, "b.example:2379"), 200);
        assert_eq!(status_code(&Access::default(), false, "b.example"), 200);
    }

    #[test]
    fn only_allowed_origins_get_cors_headers() {
        let origins = |values: &[&str]| values.iter().copied().map(String::from).collect();
        let allowed_origin = |origins: BTreeSet<String>, origin: &'static str| {
            let origin = (header::ORIGIN, HeaderValue::from_static(origin));
            let access = Access { origins, ..Access::default() };
            let cors = access.cors_headers(&HeaderMap::from_iter([origin]));
            let allowed_origin = cors.get(header::ACCESS_CONTROL_ALLOW_ORIGIN)?;
            assert_eq!(cors.len(), 3);
            Some(allowed_origin.to_str().expect("the header should be ASCII").to_owned())
        };
        assert_eq!(allowed_origin(origins(&["*"]), "http://a").as_deref(), Some("*"));
        assert_eq!(allowed_origin(origins(&["http://a"]), "http://a").as_deref(), Some("http://a"));
        assert_eq!(allowed_origin(origins(&["http://a"]), "http://b"), None);
        assert_eq!(allowed_origin(origins(&[]), "http://a"), None);
    }

    /// Returns whether a request with these header lines is refused.
    fn is_refused(access: &Access, lines: &str) -> bool {
        let headers = lines.split("; ").map(|line| line.split_once(": ").unwrap());
        let request = headers.fold(Request::get("/"), |head, (name, text)| head.header(name, text));
        access.refuses_origin(&request.body(()).unwrap())
    }

    #[test]
    fn pages_of_other_origins_are_refused_unless_all_are_allowed() {
        let open = Access::new(["*".to_owned()].into(), AllowList::default());
        for lines in [
            "host: 10.0.0.1:2379; origin: https://page.example",
            "host: 10.0.0.1:2379; origin: null",
            "host: localhost:2379; origin: http://localhost:3000",
            "host: 10.0.0.1:2379; origin: https://page.example; upgrade: websocket",
            "host: localhost:2379; origin: http://localhost; upgrade: websocket; \
             user-agent: Mozilla/5.0",
            "host: rebound.example:2379; origin: http://rebound.example:2379",
            "host: rebound.example:2379; origin: http://rebound.example:2379; \
             upgrade: websocket; user-agent: Mozilla/5.0",
        ] {
            assert!(is_refused(&Access::default(), lines), "{lines}");
            assert!(!is_refused(&open, lines), "{lines}");
        }
    }

    #[test]
    fn programs_own_pages_and_listed_origins_are_served() {
        let origins = ["https://friend.example:443".to_owned()].into();
        let access = Access::new(origins, ["*", "listed"].into_iter().collect());
        for lines in [
            "host: etcd.example:2379",
            "host: etcd.example:2379; origin: https://friend.example",
            "host: etcd.example:2379; origin: https://etcd.example:2379",
            "host: [::1]:2379; origin: http://[::1]:2379",
            "host: listed:2379; origin: http://listed:2379",
            // The origins of websocket-client, libwebsockets and golang.org/x/net/websocket.
            "host: etcd.example:2379; origin: http://etcd.example:2379; upgrade: websocket",
            "host: etcd.example:2379; origin: http://etcd.example; upgrade: websocket",
            "host: etcd.example:2379; origin: http://localhost/; upgrade: WebSocket",
        ] {
            assert!(!is_refused(&access, lines), "{lines}");
        }
    }
}
