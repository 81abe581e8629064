//! Protects the web console against cross-site request forgery and DNS rebinding, and defines its
//! security headers.

use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, Method, Request, Uri, header};
use port::{authority, is_same_origin};
use services::Status;

/// The header that every API call must carry. A cross-origin page can send it only after a CORS
/// preflight, which the console never approves.
const CALL_HEADER: &str = "x-console";

/// The headers of every response.
pub(crate) const SECURITY_HEADERS: [(HeaderName, HeaderValue); 7] = [
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(
            "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
             img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        ),
    ),
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        HeaderValue::from_static("same-origin"),
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
];

/// The policy that decides which requests a console serves.
pub(crate) enum RequestGuard {
    /// A member's console accepts only same-origin calls. Without TLS, the host must be an IP
    /// address, `localhost` or one of `hosts`.
    Member { hosts: Vec<String> },
    /// A local console (`etcdctl console`) accepts only loopback hosts, and only same-origin calls
    /// that carry `secret`.
    Local { secret: String },
}

impl RequestGuard {
    /// Creates the guard for a member with these URLs or host names. `*` is not a wildcard here,
    /// and matches no host.
    pub(crate) fn member(names: &[String]) -> Self {
        let host = |name: &String| Some(name.parse::<Uri>().ok()?.host()?.to_owned());
        Self::Member { hosts: names.iter().filter_map(host).collect() }
    }

    /// Rejects a host name that another site might control. With DNS rebinding, that site could
    /// point the name at this machine, and its pages would then have the console's origin.
    pub(crate) fn check_host<B>(
        &self,
        request: &Request<B>,
        is_secure: bool,
    ) -> Result<(), Status> {
        // Any port is accepted, because a tunnel may use a different port than the console.
        let parsed_authority = authority(request).and_then(|text| text.parse::<Authority>().ok());
        let host = parsed_authority.as_ref().map_or("", Authority::host);
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let is_local = host == "localhost" || address.is_some_and(|ip| ip.is_loopback());
        let (is_accepted, text) = match self {
            Self::Local { .. } => {
                (is_local, "console: the host must be localhost or a loopback address")
            }
            Self::Member { hosts } => {
                let is_known = hosts.iter().any(|known| known.eq_ignore_ascii_case(host));
                (
                    is_secure || is_local || is_known || address.is_some(),
                    "console: without TLS, the host must be an IP address, localhost, or a name in \
                     --advertise-client-urls or --host-whitelist",
                )
            }
        };
        if is_accepted { Ok(()) } else { Err(Status::permission_denied(text)) }
    }

    /// Rejects an API call unless it is a same-origin POST with the [`CALL_HEADER`]. For a local
    /// console, the header's value must be the secret.
    pub(crate) fn check_call<B>(&self, request: &Request<B>) -> Result<(), Status> {
        let value = request.headers().get(CALL_HEADER);
        let Some(value) = value.filter(|_| request.method() == Method::POST) else {
            let message = "console: a call must be a POST with the header X-Console";
            return Err(Status::permission_denied(message));
        };
        if !is_same_origin(request) {
            return Err(Status::permission_denied("console: the call is from another origin"));
        }
        match self {
            Self::Member { .. } => Ok(()),
            Self::Local { secret } => verify_slices_are_equal(value.as_bytes(), secret.as_bytes())
                .map_err(|_| Status::permission_denied("console: wrong secret")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn post(host: &str, headers: &[(&str, &str)]) -> Request<()> {
        let request = Request::post("/console/api/info").header("host", host);
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        request.body(()).unwrap()
    }

    #[test]
    fn a_local_console_accepts_only_loopback_hosts() {
        let local = RequestGuard::Local { secret: "s".to_owned() };
        for host in ["127.0.0.1:80", "127.1.2.3", "[::1]:80", "localhost:9"] {
            assert!(local.check_host(&post(host, &[]), false).is_ok(), "{host}");
        }
        for host in ["", "a.example", "127.0.0.1.a.example:80", "localhost.a.example", "192.0.2.1"]
        {
            assert!(local.check_host(&post(host, &[]), false).is_err(), "{host}");
        }
    }

    #[test]
    fn without_tls_a_member_accepts_only_addresses_and_its_own_names() {
        let member =
            RequestGuard::member(&["http://a.example:1", "b.example", "*"].map(String::from));
        for host in ["A.example:2", "b.example", "localhost:1", "192.0.2.1:1", "[2001:db8::1]:1"] {
            assert!(member.check_host(&post(host, &[]), false).is_ok(), "{host}");
        }
        for host in ["", "*", "c.example", "a.example.c.example:1"] {
            assert!(member.check_host(&post(host, &[]), false).is_err(), "{host}");
            assert!(member.check_host(&post(host, &[]), true).is_ok(), "{host}");
        }
    }

    #[test]
    fn a_cross_origin_call_is_rejected() {
        for (header, is_accepted) in [
            (("accept", "*/*"), true),
            (("origin", "http://a.example:1"), true),
            (("origin", "http://a.example:2"), false),
            (("origin", "null"), false),
            (("sec-fetch-site", "same-origin"), true),
            (("sec-fetch-site", "same-site"), false),
            (("sec-fetch-site", "cross-site"), false),
        ] {
            let request = post("a.example:1", &[(CALL_HEADER, "1"), header]);
            assert_eq!(
                RequestGuard::member(&[]).check_call(&request).is_ok(),
                is_accepted,
                "{header:?}"
            );
        }
    }

    #[test]
    fn a_call_must_be_a_post_with_the_exact_secret() {
        let local = RequestGuard::Local { secret: "abc".to_owned() };
        let post_with_secret = |secret| post("localhost", &[(CALL_HEADER, secret)]);
        assert!(local.check_call(&post_with_secret("abc")).is_ok());
        for secret in ["", "ab", "abd", "abcd"] {
            assert!(local.check_call(&post_with_secret(secret)).is_err(), "{secret}");
        }
        assert!(RequestGuard::member(&[]).check_call(&post("localhost", &[])).is_err());
        let mut get = post_with_secret("abc");
        *get.method_mut() = Method::GET;
        assert!(local.check_call(&get).is_err());
    }
}
