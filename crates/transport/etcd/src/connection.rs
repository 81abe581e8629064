//! An outgoing HTTP/1.1 connection to a peer, for requests in etcd's peer protocol.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::request::Builder;
use axum::http::{Response, StatusCode, Uri, header};
use bytes::Bytes;
use links::LinkError;
use tls::{ConnectError, ConnectErrorKind, Connector, Revocations, Settings, http1, innermost};
use tower_service::Service;
use urls::{EndpointTarget, Url};

/// The size limit for a buffered response body. The largest responses are member lists.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How much of a response body is quoted in an error message. etcd's errors are one short line.
const ERROR_TEXT_BYTES_MAX: usize = 256;

/// Creates a connector for etcd's peer protocol. It does not offer HTTP/2, because etcd 3.4 and 3.5
/// route HTTP/2 on the peer port to the client API.
pub(crate) fn connector(
    security: &Settings,
    timeout: Duration,
    local_address: Option<IpAddr>,
) -> Connector {
    Connector::new(security, &[b"http/1.1"])
        .with_connect_timeout(timeout)
        .with_local_address(local_address)
        .with_peer_proxy()
        .with_revocations(Some(&Revocations::default()))
}

/// Why a connection could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// No server accepted the connection in time.
    #[error("{0}")]
    Unreachable(String),
    /// A server accepted the connection, but the handshake failed.
    #[error("{0}")]
    Handshake(String),
}

/// A connection that carries one request at a time. Dropping it closes the socket.
pub(crate) struct Http1Connection {
    sender: http1::Connection<Body>,
    host: String,
}

impl Http1Connection {
    pub(crate) async fn open(connector: &Connector, url: &str) -> Result<Self, DialError> {
        let (mut connector, uri) = resolve_target(connector, url)
            .map_err(|error| DialError::Unreachable(error.to_string()))?;
        let host = uri.authority().map(ToString::to_string).unwrap_or_default();
        let stream =
            connector.call(uri).await.map_err(|error| match ConnectError::of(&error).kind {
                ConnectErrorKind::Dial(_) => DialError::Unreachable(error.to_string()),
                _ => DialError::Handshake(error.to_string()),
            })?;
        let sender = http1::Connection::over(stream).await;
        Ok(Self { sender: sender.map_err(|error| DialError::Handshake(innermost(&error)))?, host })
    }

    /// Waits until the connection is ready for a request. Returns `false` if it is closed.
    pub(crate) async fn is_usable(&mut self) -> bool {
        self.sender.ready().await.is_ok()
    }

    /// Sends a request, and waits for the response headers.
    pub(crate) async fn send(
        &mut self,
        request: Builder,
        body: Body,
    ) -> Result<Response<Body>, LinkError> {
        let request = request.header(header::HOST, self.host.as_str()).body(body);
        let request = request.map_err(LinkError::invalid_url)?;
        self.sender.ready().await.map_err(LinkError::broken)?;
        let response = self.sender.send(request).await;
        Ok(response.map_err(LinkError::broken)?.map(Body::new))
    }

    /// Sends a request, and reads the whole response.
    pub(crate) async fn send_and_read(
        &mut self,
        request: Builder,
        body: Body,
    ) -> Result<HttpReply, LinkError> {
        let response = self.send(request, body).await?;
        HttpReply::read(response).await
    }
}

/// Returns the connector and the URI with which to dial a peer URL.
fn resolve_target(connector: &Connector, url: &str) -> Result<(Connector, Uri), LinkError> {
    let EndpointTarget { uri, socket } =
        EndpointTarget::parse(url, false).map_err(LinkError::invalid_url)?;
    let mut connector = connector.clone();
    if let Some(path) = socket {
        // The socket path in the URL may contain escape sequences.
        let path = url.parse::<Url>().map_or(path, |url| url.host().to_owned());
        connector = connector.with_unix_socket(path);
    }
    Ok((connector, uri.parse::<Uri>().map_err(LinkError::invalid_url)?))
}

/// An HTTP response with a fully buffered body.
#[derive(Debug)]
pub(crate) struct HttpReply {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

impl HttpReply {
    pub(crate) async fn read(response: Response<Body>) -> Result<Self, LinkError> {
        let status = response.status();
        let body = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await;
        Ok(Self { status, body: body.map_err(LinkError::broken)? })
    }

    /// Returns the start of the body as text, without the newline that etcd appends to errors.
    pub(crate) fn text(&self) -> String {
        let prefix = &self.body[..self.body.len().min(ERROR_TEXT_BYTES_MAX)];
        String::from_utf8_lossy(prefix).trim_end().to_owned()
    }

    /// Formats this response as an "unexpected status" error message.
    pub(crate) fn describe_unexpected(&self) -> String {
        format!("unexpected http status {}: {:?}", self.status, self.text())
    }
}
