//! Serves JSON gateway calls over WebSockets.
//!
//! A WebSocket carries one call. The client's messages form the request body, and each response is
//! a text message. Closing the WebSocket ends the call, and the end of the call closes the
//! WebSocket.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method as Verb, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{Sink, SinkExt, Stream, StreamExt, stream};
use grpc::Grpc;
use hyper::upgrade::{self, OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use port::text_response;
use proto::{Method, Reason};
use services::{Connection, PayloadKind, Unsent, status};
use sha1::{Digest, Sha1};
use tokio::io::{self, AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tonic::Status;

use self::metered::MeteredSocket;
use crate::calls::{
    CertificateUse, JsonResponses, call, metadata, method_for_path, request_stream, text_bytes_max,
    wrap_in_envelope,
};
use crate::messages::{JsonObjectReader, frame_message};
use crate::{json, large_range};

mod metered;

/// The protocol version, the length of the client's key, and the GUID that is hashed with the key.
/// See RFC 6455, section 4.2.
const VERSION: &str = "13";
const KEY_BYTES: usize = 16;
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Browsers cannot set headers on a WebSocket. Instead, they send this word and then the auth token
/// in the list of subprotocols.
const BEARER: &str = "Bearer";

/// The size of the read buffer, which even an idle WebSocket keeps. tungstenite's default is 128
/// KiB.
const READ_BUFFER_BYTES: usize = 4 << 10;

/// How long to wait for the client to close its side. This also delays the shutdown of a member.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of the frame header of a client's ping or pong, including the mask.
const CONTROL_HEADER_BYTES: usize = 6;

type GatewayWebSocket = WebSocketStream<MeteredSocket<TokioIo<Upgraded>>>;

/// Returns whether the headers request a WebSocket upgrade.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    header_contains(headers, header::UPGRADE, "websocket")
        && header_contains(headers, header::CONNECTION, "upgrade")
}

/// Responds to the handshake, and spawns a task for the call. As in etcd, an unknown path or an
/// invalid token is reported in a WebSocket message, after the upgrade.
pub(crate) fn accept(
    grpc: &Grpc,
    connection: &Arc<Connection>,
    mut request: Request<Body>,
    certificate: CertificateUse,
) -> Response {
    let response_headers = match handshake(&request) {
        Ok(response_headers) => response_headers,
        Err(code) => {
            let text = format!("{}\n", code.canonical_reason().unwrap_or_default());
            let version = [(header::SEC_WEBSOCKET_VERSION, VERSION)];
            return (version, text_response(code, text)).into_response();
        }
    };
    let token = token(request.headers()).map(|token| (header::AUTHORIZATION, token));
    let call = WebSocketCall {
        grpc: grpc.clone(),
        connection: Arc::clone(connection),
        path: request.uri().path().to_owned(),
        metadata: metadata(&token.into_iter().collect(), certificate),
    };
    let upgrade = upgrade::on(&mut request);
    tokio::spawn(async move {
        if let Err(error) = call.serve(upgrade).await {
            tracing::debug!("error" = %error, "a websocket ended");
        }
    });
    (StatusCode::SWITCHING_PROTOCOLS, response_headers).into_response()
}

/// Validates a handshake. Returns the response headers that accept it, or the HTTP status that
/// rejects it.
fn handshake(request: &Request<Body>) -> Result<HeaderMap, StatusCode> {
    let headers = request.headers();
    if request.method() != Verb::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let key = headers.get(header::SEC_WEBSOCKET_KEY).ok_or(StatusCode::BAD_REQUEST)?;
    let is_valid = STANDARD.decode(key).is_ok_and(|key| key.len() == KEY_BYTES)
        && header_contains(headers, header::SEC_WEBSOCKET_VERSION, VERSION)
        // HTTP/1.0 has no upgrades.
        && request.extensions().get::<OnUpgrade>().is_some();
    if !is_valid {
        return Err(StatusCode::BAD_REQUEST);
    }
    let hash = STANDARD.encode(Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize());
    let mut response_headers = HeaderMap::from_iter([
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::SEC_WEBSOCKET_ACCEPT, hash.parse().expect("base64 is valid in a header")),
    ]);
    if header_items(headers, header::SEC_WEBSOCKET_PROTOCOL, b',').next() == Some(BEARER.as_bytes())
    {
        response_headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    Ok(response_headers)
}

/// Returns the auth token. As in etcd, it comes from the `token` cookie, or else from the list of
/// subprotocols.
pub(crate) fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookie =
        header_items(headers, header::COOKIE, b';').find_map(|item| item.strip_prefix(b"token="));
    let protocols = header_items(headers, header::SEC_WEBSOCKET_PROTOCOL, b',');
    let token =
        cookie.or_else(|| protocols.skip_while(|item| *item != BEARER.as_bytes()).nth(1))?;
    let unquoted = token.strip_prefix(b"\"").and_then(|token| token.strip_suffix(b"\""));
    Some(HeaderValue::from_bytes(unquoted.unwrap_or(token)).expect("the token came from a header"))
}

/// Splits all headers called `name` at `separator`, and returns the trimmed items.
fn header_items(
    headers: &HeaderMap,
    name: HeaderName,
    separator: u8,
) -> impl Iterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    values.flat_map(move |list| list.split(move |byte| *byte == separator)).map(<[u8]>::trim_ascii)
}

fn header_contains(headers: &HeaderMap, name: HeaderName, word: &str) -> bool {
    header_items(headers, name, b',').any(|item| item.eq_ignore_ascii_case(word.as_bytes()))
}

/// The call that a WebSocket carries.
struct WebSocketCall {
    grpc: Grpc,
    connection: Arc<Connection>,
    path: String,
    metadata: HeaderMap,
}

impl WebSocketCall {
    async fn serve(self, upgrade: OnUpgrade) -> Result<(), Error> {
        let upgraded = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
        // The bytes read since the last complete message. `MeteredSocket` charges them to the
        // member's memory budget through `holder`, the connection's account there.
        let pending_bytes = Arc::new(AtomicUsize::new(0));
        let holder = self.connection.budget.holder().cloned();
        let upgraded = MeteredSocket::new(upgraded, Arc::clone(&pending_bytes), holder);
        let bytes_max = text_bytes_max(&self.grpc);
        let mut socket = open(upgraded, bytes_max).await;
        // The handshake response may still be buffered.
        socket.flush().await?;
        // Apply backpressure: the socket is read only as fast as the call consumes messages.
        let (requests, mut request_receiver) = mpsc::channel(1);
        let body = stream::poll_fn(move |context| request_receiver.poll_recv(context));
        let body = Body::from_stream(body.map(Ok::<Bytes, Infallible>));
        let (outgoing, incoming) = (&mut socket).split();
        let objects = JsonObjectReader::new(body, bytes_max, &self.connection);
        let result = tokio::select! {
            result = receive(incoming, &requests, &pending_bytes) => result,
            result = self.send_responses(objects, outgoing) => result,
            () = self.wait_for_eviction() => return Ok(()),
        };
        let code = match result {
            Ok(()) => CloseCode::Normal,
            Err(Error::Capacity(_)) => CloseCode::Size,
            Err(Error::Io(ref error)) if error.kind() == io::ErrorKind::OutOfMemory => {
                CloseCode::Again
            }
            Err(_) => CloseCode::Protocol,
        };
        let closed = timeout(CLOSE_TIMEOUT, close(socket, code)).await;
        result?;
        closed.map_err(io::Error::from)?
    }

    /// Waits until the member evicts this connection, to reclaim memory that a stalled client is
    /// holding.
    async fn wait_for_eviction(&self) {
        match self.connection.budget.holder() {
            Some(holder) => holder.evicted().await,
            None => std::future::pending().await,
        }
    }

    /// Makes the call, and sends its responses. Each response is fetched only after the previous
    /// one is sent.
    async fn send_responses(
        &self,
        objects: JsonObjectReader,
        mut outgoing: impl Sink<Message, Error = Error> + Unpin,
    ) -> Result<(), Error> {
        let mut stopping = self.grpc.options().stopping.clone();
        let request = tokio::select! {
            request = self.read_request(objects) => request,
            true = async { stopping.wait_for(|stopping| *stopping).await.is_ok() } => {
                Err(status(Reason::Stopped))
            }
        };
        let (method, body) = match request {
            Ok(request) => request,
            Err(status) => return outgoing.send(Message::text(json::write_status(&status))).await,
        };
        let is_stream = json::method_descriptor(method).is_server_streaming();
        let response =
            call(&self.grpc, &self.connection, method, self.metadata.clone(), body).await;
        if large_range::is_large_range(method, &response) {
            let text =
                large_range::json_chunks(&json::method_descriptor(method).output(), response);
            return send_in_fragments(text, outgoing).await;
        }
        let mut responses = JsonResponses::new(&self.connection, method, response);
        while let Some(response) = responses.next().await {
            let text = match response {
                response if is_stream => wrap_in_envelope(response),
                Ok(response) => response.text,
                Err(status) => json::write_status(&status),
            };
            // Count the text toward the connection's limit on unsent bytes until it is sent.
            let _unsent = Unsent::new(&self.connection, PayloadKind::Answer, text.len());
            outgoing.send(Message::text(text)).await?;
        }
        Ok(())
    }

    /// Waits for the first JSON object, and builds the gRPC request body. Unless the method is
    /// client-streaming, that object is the whole request.
    async fn read_request(&self, mut objects: JsonObjectReader) -> Result<(Method, Body), Status> {
        let method = method_for_path(&self.path)?;
        let descriptor = json::method_descriptor(method);
        if descriptor.is_client_streaming() {
            return Ok((method, request_stream(descriptor.input(), objects).await?));
        }
        let text = objects.next().await?.unwrap_or_default();
        Ok((method, frame_message(&json::read(descriptor.input(), &text)?).into()))
    }
}

/// Opens the server's side of a WebSocket that accepts messages of up to `bytes_max`.
pub(crate) async fn open<S: AsyncRead + AsyncWrite + Unpin>(
    socket: S,
    bytes_max: usize,
) -> WebSocketStream<S> {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_frame_size(Some(bytes_max))
        .max_message_size(Some(bytes_max));
    WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await
}

/// Sends `text` as one fragmented message. After an error the message is left incomplete, so the
/// client uses none of it.
async fn send_in_fragments(
    text: impl Stream<Item = Result<String, Status>>,
    mut outgoing: impl Sink<Message, Error = Error> + Unpin,
) -> Result<(), Error> {
    let fragment = |text, opcode, is_last| Frame::message(text, OpCode::Data(opcode), is_last);
    let mut text = pin!(text);
    let mut opcode = Data::Text;
    while let Some(chunk) = text.next().await {
        let chunk = chunk.map_err(io::Error::other)?;
        outgoing.send(Message::Frame(fragment(chunk, opcode, false))).await?;
        opcode = Data::Continue;
    }
    outgoing.send(Message::Frame(fragment(String::new(), opcode, true))).await
}

/// Forwards incoming messages to the call until the client closes the WebSocket. tungstenite
/// responds to pings.
pub(crate) async fn receive(
    mut incoming: impl Stream<Item = Result<Message, Error>> + Unpin,
    requests: &mpsc::Sender<Bytes>,
    pending_bytes: &AtomicUsize,
) -> Result<(), Error> {
    while let Some(message) = incoming.next().await {
        let message = message?;
        if !message.is_text() && !message.is_binary() {
            // A ping can arrive between the fragments of a message. Subtract only the size of this
            // control frame, so that the fragments stay charged to the memory budget.
            let bytes = pending_bytes.load(Ordering::Relaxed);
            pending_bytes.store(
                bytes.saturating_sub(CONTROL_HEADER_BYTES + message.len()),
                Ordering::Relaxed,
            );
            continue;
        }
        pending_bytes.store(0, Ordering::Relaxed);
        // Keep reading even if the call accepts no more messages, to detect when the client closes.
        if let Ok(permit) = requests.reserve().await {
            permit.send(message.into_data());
        }
    }
    Ok(())
}

/// Sends a close frame, and reads until the client has also closed its side. Unread bytes would
/// make the kernel reset the connection, and the client could lose the last responses.
async fn close(mut socket: GatewayWebSocket, code: CloseCode) -> Result<(), Error> {
    socket.close(Some(CloseFrame { code, reason: "".into() })).await?;
    socket.get_mut().shutdown().await?;
    io::copy(&mut socket.get_mut().socket, &mut io::sink()).await?;
    Ok(())
}
