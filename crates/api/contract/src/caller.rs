//! The context of a call: the client's connection, credentials and gRPC metadata.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};

use crate::connection::Connection;
use crate::trace::Traces;

/// Describes the client that makes a call. One is created per call. The default is an in-process
/// caller without credentials.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Caller {
    /// The connection on which the call arrived.
    pub connection: Arc<Connection>,
    /// The client's authentication token, if the call has one.
    pub token: Option<Arc<str>>,
    /// Whether the call fails if there is no leader, instead of waiting for one.
    pub requires_leader: bool,
    /// Whether a JSON gateway forwarded the call. If so, the connection's certificate belongs to
    /// the gateway, and does not identify the client.
    pub is_forwarded: bool,
    /// How long the caller waits for a response. The timeout is propagated to a remote member, so
    /// that the member can abandon the work when it expires.
    pub timeout: Option<Duration>,
    /// The traces to which an implementation reports its steps.
    pub traces: Traces,
    /// How the client reacts to the [`proto::DIVERTED`] error, which tells it to retry on another
    /// member. A service that has already caused side effects must reset this field before it makes
    /// a further call for the same client. Otherwise the client's retry would repeat those side
    /// effects.
    pub failover: Failover,
    /// Whether the client wants its watch and keep-alive streams closed when the member cannot
    /// serve them, so that it can resume them on another member.
    pub moves_streams: bool,
    /// Whether the client wants a [resume point](proto::RESUME_POINT) after each compaction: a
    /// progress notification that gives an idle watcher a newer revision to resume from.
    pub wants_resume_points: bool,
}

/// How a client reacts when a member tells it to use another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failover {
    /// The client may report the error instead of retrying.
    #[default]
    Unknown,
    /// The client retries on its next endpoint, which may be the same one. It also handles a
    /// graceful close of its connection without an error.
    NextEndpoint,
    /// The client retries on a different endpoint.
    OtherEndpoint,
}

impl Failover {
    /// Determines a client's failover behavior from its gRPC metadata.
    #[must_use]
    pub fn of(headers: &HeaderMap) -> Self {
        let mut failover = Self::Unknown;
        for name in headers.keys() {
            match name.as_str() {
                // The Go client uses its own retry logic, even if the application has opted in with
                // the failover header.
                proto::GO_CLIENT_HEADER => return Self::NextEndpoint,
                proto::FAILOVER_HEADER => failover = Self::OtherEndpoint,
                _ => {}
            }
        }
        failover
    }
}

impl Caller {
    /// Creates the caller for a gRPC call with this metadata.
    #[must_use]
    pub fn new(connection: &Arc<Connection>, headers: &HeaderMap) -> Self {
        Self {
            connection: Arc::clone(connection),
            token: token(headers),
            requires_leader: metadata(headers, "hasleader").is_some_and(|value| value == "true"),
            is_forwarded: metadata(headers, "grpcgateway-accept").is_some(),
            timeout: None,
            traces: Traces::default(),
            failover: Failover::Unknown,
            moves_streams: false,
            wants_resume_points: false,
        }
    }

    /// Returns the common name in the client's certificate, unless a gateway forwarded the call.
    pub fn certified_user(&self) -> Option<&str> {
        self.connection.certificate.as_deref().filter(|_| !self.is_forwarded)
    }
}

/// Shows whether there is a token, without revealing it.
impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller")
            .field("connection", &self.connection)
            .field("has_token", &self.token.is_some())
            .field("requires_leader", &self.requires_leader)
            .field("is_forwarded", &self.is_forwarded)
            .finish()
    }
}

/// Returns the first value of the header `name`, which must be lowercase. A call has few headers,
/// so a linear search is cheaper than parsing and hashing the name.
#[inline]
pub fn metadata<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|known| known.as_str() == name)?)
}

/// Returns the auth token. As in etcd, it is the first value of `token`, or else of
/// `authorization`, without any `Bearer` prefix.
fn token(headers: &HeaderMap) -> Option<Arc<str>> {
    let value = metadata(headers, "token").or_else(|| metadata(headers, "authorization"))?;
    // Convert lossily, so that a non-ASCII token is treated as invalid and not as missing.
    let text = String::from_utf8_lossy(value.as_bytes());
    Some(text.strip_prefix("Bearer ").unwrap_or(&text).into())
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    #[test]
    fn tokens_are_read_from_the_same_headers_as_in_etcd() {
        let token = |headers: &[(&'static str, &'static str)]| {
            let headers = headers.iter().map(|(name, value)| {
                (
                    name.parse().expect("the header name is valid"),
                    value.parse().expect("the header value is valid"),
                )
            });
            Caller::new(&Arc::default(), &headers.collect()).token
        };
        assert_eq!(token(&[]), None);
        assert_eq!(token(&[("token", "a"), ("authorization", "b")]).as_deref(), Some("a"));
        assert_eq!(token(&[("authorization", "b")]).as_deref(), Some("b"));
        assert_eq!(token(&[("authorization", "Bearer c")]).as_deref(), Some("c"));
        let non_ascii = HeaderValue::from_bytes("é".as_bytes())
            .expect("a header value may contain non-ASCII bytes");
        let non_ascii = HeaderMap::from_iter([(HeaderName::from_static("token"), non_ascii)]);
        assert_eq!(Caller::new(&Arc::default(), &non_ascii).token.as_deref(), Some("é"));
    }
}
