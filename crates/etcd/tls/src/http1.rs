//! A minimal HTTP/1.1 client, shared by all binaries. It has no connection pool, and does not
//! follow redirects.

use std::error::Error;
use std::fmt;

use http::{Request, Response, Uri, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::rt::{Read, Write};
use tokio::task::JoinSet;
use tower_service::Service;

use crate::connector::Connector;

type BoxError = Box<dyn Error + Send + Sync>;

/// A connection that carries one request at a time. Dropping it closes the socket.
pub struct Connection<B> {
    sender: SendRequest<B>,
    /// Drives the connection. Its result can be ignored, because errors also reach the request in
    /// flight.
    _task: JoinSet<hyper::Result<()>>,
}

impl<B: Body<Data: Send, Error: Into<BoxError>> + Send + 'static> Connection<B> {
    /// Starts an HTTP/1.1 connection over `stream`. Must be called within a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns an error if the stream fails.
    pub async fn over(stream: impl Read + Write + Unpin + Send + 'static) -> hyper::Result<Self> {
        let (sender, connection) = handshake(stream).await?;
        let mut task = JoinSet::new();
        task.spawn(connection);
        Ok(Self { sender, _task: task })
    }

    /// Waits until a reused connection is ready for another request.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection is closed.
    pub async fn ready(&mut self) -> hyper::Result<()> {
        self.sender.ready().await
    }

    /// Sends a request, and waits for the response headers.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection fails, or if the response is malformed.
    pub async fn send(&mut self, request: Request<B>) -> hyper::Result<Response<Incoming>> {
        self.sender.send_request(request).await
    }

    /// Sends a request, and reads the whole response.
    ///
    /// # Errors
    ///
    /// Fails like [`send`](Self::send), and also if the body is larger than `bytes_max`.
    pub async fn exchange(
        mut self,
        request: Request<B>,
        bytes_max: usize,
    ) -> Result<Response<Bytes>, BoxError> {
        let (head, body) = self.send(request).await?.into_parts();
        Ok(Response::from_parts(head, Limited::new(body, bytes_max).collect().await?.to_bytes()))
    }
}

impl<B> fmt::Debug for Connection<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

/// Sends a GET request for `path` on a new connection to the server at `uri`, or to the Unix socket
/// `socket` if there is one.
///
/// # Errors
///
/// Fails like [`Connection::exchange`], and also if the URI is invalid or the server is
/// unreachable.
pub async fn get(
    mut connector: Connector,
    (uri, socket): (&str, Option<String>),
    path: &str,
    bytes_max: usize,
) -> Result<Response<Bytes>, BoxError> {
    if let Some(socket) = socket {
        connector = connector.with_unix_socket(socket);
    }
    let uri: Uri = uri.parse()?;
    let host = uri.authority().ok_or("the endpoint has no host")?.as_str();
    let request = Request::get(path).header(header::HOST, host).body(String::new())?;
    Connection::over(connector.call(uri).await?).await?.exchange(request, bytes_max).await
}
