//! A fully read v2 HTTP request, with its credentials.

use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, Method as Verb, Request, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use budget::Purpose;
use futures_util::StreamExt;
use services::v2::{Basic, Failure, Session, Store};
use services::{Caller, Connection, RequestGrant};

/// Why a request's body cannot be used. The first two messages are Go's.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("http: POST too large")]
    TooLong,
    #[error("unexpected EOF")]
    Truncated,
    #[error("{}", .0.message())]
    MemoryBudgetExhausted(services::Status),
}

/// An HTTP request whose body has been read, and the v2 store that serves it.
pub(crate) struct V2Call {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) caller: Caller,
    basic_credentials: Option<Basic>,
    pub(crate) verb: Verb,
    pub(crate) query: String,
    /// The content type in lower case and without parameters; empty if there is none.
    pub(crate) media_type: String,
    /// The body, or the reason why it could not be read.
    body: Result<Vec<u8>, BodyError>,
}

impl V2Call {
    /// Reads a request with a body of at most `bytes_max` bytes. Also returns a grant, which
    /// reserves the body's size in the member's memory budget until it is dropped.
    pub(crate) async fn read<'a>(
        store: &Arc<dyn Store>,
        connection: &'a Arc<Connection>,
        request: Request<Body>,
        bytes_max: usize,
    ) -> (Self, Option<RequestGrant<'a>>) {
        let (mut head, body) = request.into_parts();
        let basic_credentials = take_basic_credentials(&mut head.headers);
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let content_type = content_type.map_or(&[][..], |value| value.as_bytes());
        let content_type = String::from_utf8_lossy(content_type).to_lowercase();
        let (body, grant) = match read_body(body, bytes_max, connection).await {
            Ok((body, grant)) => (Ok(body), grant),
            Err(reason) => (Err(reason), None),
        };
        let call = Self {
            store: Arc::clone(store),
            caller: Caller::new(connection, &head.headers),
            basic_credentials,
            query: head.uri.query().unwrap_or_default().to_owned(),
            verb: head.method,
            media_type: content_type.split(';').next().unwrap_or_default().trim().to_owned(),
            body,
        };
        (call, grant)
    }

    /// Returns the body, or the reason why it could not be read.
    pub(crate) fn body(&self) -> Result<&[u8], BodyError> {
        self.body.as_deref().map_err(Clone::clone)
    }

    /// Opens a session on the store with the request's credentials.
    pub(crate) async fn log_in(&self) -> Result<Box<dyn Session>, Failure> {
        self.store.log_in(&self.caller, self.basic_credentials.as_ref()).await
    }
}

/// Removes Basic credentials from the headers, and returns them. Any other `Authorization` value
/// stays, and is treated as a token.
fn take_basic_credentials(headers: &mut HeaderMap) -> Option<Basic> {
    let value = headers.get(header::AUTHORIZATION)?.as_bytes();
    let basic = parse_basic(value);
    if basic.is_some() || value.is_empty() {
        headers.remove(header::AUTHORIZATION);
    }
    basic
}

pub(crate) fn parse_basic(value: &[u8]) -> Option<Basic> {
    let (scheme, encoded) = str::from_utf8(value).ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let name = String::from_utf8_lossy(&decoded[..colon]).into_owned();
    Some(Basic { name, password: decoded[colon + 1..].to_vec() })
}

/// Reads a body, and reserves its size in the member's memory budget. A body that arrives in
/// several chunks also counts against the connection's budget while it is incomplete.
async fn read_body(
    body: Body,
    bytes_max: usize,
    connection: &Connection,
) -> Result<(Vec<u8>, Option<RequestGrant<'_>>), BodyError> {
    let budget = &connection.budget;
    let content_length = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let expected_bytes = content_length.unwrap_or(bytes_max).min(bytes_max);
    // Drain an oversized body up to this size, because a client that is still sending would miss
    // the error response.
    let drain_max = bytes_max.saturating_mul(2);
    let mut chunks = body.into_data_stream();
    let mut buffer = Vec::new();
    let mut length = 0;
    let mut reservation = None;
    while length <= drain_max
        && let Some(chunk) = chunks.next().await
    {
        let chunk = chunk.map_err(|_| BodyError::Truncated)?;
        length += chunk.len();
        if length <= bytes_max {
            buffer.extend_from_slice(&chunk);
        }
        if reservation.is_none() && length < expected_bytes {
            let reserved =
                RequestGrant::for_unfinished(budget, Purpose::Gateway, expected_bytes).await;
            reservation = Some(reserved.map_err(BodyError::MemoryBudgetExhausted)?);
        }
    }
    if length > bytes_max {
        return Err(BodyError::TooLong);
    }
    if let Some((_, grant)) = reservation {
        return Ok((buffer, grant));
    }
    let grant = RequestGrant::for_whole(budget, Purpose::Gateway, length).await;
    Ok((buffer, grant.map_err(BodyError::MemoryBudgetExhausted)?))
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures_util::{FutureExt, stream};

    use super::*;

    #[test]
    fn only_basic_credentials_are_parsed() {
        let parsed = |text: &str| {
            parse_basic(text.as_bytes()).map(|credentials| (credentials.name, credentials.password))
        };
        assert_eq!(parsed("bASIC YTpiOmM="), Some(("a".to_owned(), b"b:c".to_vec())));
        for other in ["Bearer YTpiOmM=", "Basic YQ==", "Basic !", "token.7"] {
            assert_eq!(parsed(other), None, "{other}");
        }
    }

    #[test]
    fn oversized_and_truncated_bodies_are_rejected() {
        let connection = Connection::default();
        let read = |body| {
            read_body(body, 4, &connection)
                .now_or_never()
                .unwrap()
                .map(|(body, _)| body)
                .map_err(|error| error.to_string())
        };
        assert_eq!(read(Body::from("four")), Ok(b"four".to_vec()));
        assert_eq!(read(Body::from("longer")), Err("http: POST too large".to_owned()));
        let chunks = stream::iter([Ok("a"), Err(io::Error::other("reset"))]);
        assert_eq!(read(Body::from_stream(chunks)), Err("unexpected EOF".to_owned()));
    }
}
