//! The client that makes a call.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};

use crate::connection::Connection;
use crate::trace::Traces;

/// The client that makes a call. It is created for each call. The default is a caller in this
/// process, without credentials.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Caller {
    /// The connection of the call.
    pub connection: Arc<Connection>,
    /// The client's authentication token, if the call has one.
    pub token: Option<Arc<str>>,
    /// Whether the call fails if there is no leader, instead of waiting for one.
    pub requires_leader: bool,
    /// Whether a JSON gateway forwards the call. The certificate of the connection is the gateway's
    /// then, and does not tell who the client is.
    pub is_forwarded: bool,
    /// How long the caller waits. A remote member is told, so that it stops its work then.
    pub timeout: Option<Duration>,
    /// The traces to which an implementation reports its steps.
    pub traces: Traces,
    /// What the client does after the refusal [`proto::DIVERTED`]. Code that makes a further call
    /// after one that had an effect must reset this, because the client would repeat both.
    pub failover: Failover,
    /// Whether the client wants a member that cannot serve to end its watch and keep-alive streams.
    pub moves_streams: bool,
    /// Whether the client wants a [resume point](proto::RESUME_POINT) after each compaction.
    pub wants_resume_points: bool,
}

/// What a client does when a member sends it away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failover {
    /// It may report an error.
    #[default]
    Unknown,
    /// It repeats the call at its next endpoint, which may be the same one. It also takes the
    /// orderly end of its connection without an error.
    NextEndpoint,
    /// It repeats the call at another endpoint.
    OtherEndpoint,
}

impl Failover {
    /// The behaviour of the client that sends this metadata.
    #[must_use]
    pub fn of(headers: &HeaderMap) -> Self {
        let mut failover = Self::Unknown;
        for name in headers.keys() {
            match name.as_str() {
                // Go's client retries in its own way, also if the application has opted in.
                proto::GO_CLIENT_HEADER => return Self::NextEndpoint,
                proto::FAILOVER_HEADER => failover = Self::OtherEndpoint,
                _ => {}
            }
        }
        failover
    }
}

impl Caller {
    /// The caller of a gRPC call with this metadata.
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

    /// The common name in the client's certificate.
    pub fn certified_user(&self) -> Option<&str> {
        self.connection.certificate.as_deref().filter(|_| !self.is_forwarded)
    }
}

/// Shows whether there is a token, and not the token.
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

/// The first value of a header, whose name is given in lower case. A call has few headers, so
/// comparing their names costs less than parsing and hashing this one.
#[inline]
pub fn metadata<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|known| known.as_str() == name)?)
}

/// The token, from the places where etcd expects it: the first value of `token`, or else of
/// `authorization`, which may begin with `Bearer`.
fn token(headers: &HeaderMap) -> Option<Arc<str>> {
    let value = metadata(headers, "token").or_else(|| metadata(headers, "authorization"))?;
    // A token with other bytes than ASCII is wrong, but it is not missing.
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
                (name.parse().expect("a name"), value.parse().expect("a value"))
            });
            Caller::new(&Arc::default(), &headers.collect()).token
        };
        assert_eq!(token(&[]), None);
        assert_eq!(token(&[("token", "a"), ("authorization", "b")]).as_deref(), Some("a"));
        assert_eq!(token(&[("authorization", "b")]).as_deref(), Some("b"));
        assert_eq!(token(&[("authorization", "Bearer c")]).as_deref(), Some("c"));
        let non_ascii =
            HeaderValue::from_bytes("é".as_bytes()).expect("headers can contain such bytes");
        let non_ascii = HeaderMap::from_iter([(HeaderName::from_static("token"), non_ascii)]);
        assert_eq!(Caller::new(&Arc::default(), &non_ascii).token.as_deref(), Some("é"));
    }
}
