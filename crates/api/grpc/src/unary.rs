//! Reads and writes the gRPC framing of unary calls.
//!
//! tonic can frame every kind of call, but for the most frequent calls its overhead exceeds the
//! cost of the call itself: two 8 KiB buffers, a stream around a single message, and four boxes.
//! This module reads the request directly from the HTTP frames, and encodes the response once, into
//! a buffer of the exact size.
//!
//! The records of a range response are already protobuf-encoded ("spliced"). A large range response
//! is sent in the chunks in which it was collected, without copying.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::HttpBody;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use axum::response::IntoResponse;
use budget::Purpose;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::{Frame, SizeHint};
use port::reencode_status;
use prost::Message;
use proto::spliced::RangeResponse;
use services::{
    Connection, ConnectionBudget, Data, PayloadKind, RequestGrant, RestOfRange, SplicedRange,
    Unsent, metadata,
};
use tonic::{Code, Status};

use crate::monitor::{ActiveCall, CallMetrics};

/// The size of the prefix before each gRPC message: a compression flag and a four-byte length.
pub const PREFIX_BYTES: usize = 5;

/// The maximum size of a response message, as in etcd.
const RESPONSE_BYTES_MAX: u32 = i32::MAX.unsigned_abs();

/// A range response up to this size is copied into one buffer. It fits in about one HTTP/2 frame,
/// so copying is cheaper than sending the chunks separately.
const COPIED_RANGE_BYTES_MAX: usize = 16 << 10;

/// A large message is passed to `h2` in slices of this size. `h2` assigns the connection's
/// flow-control window to queued bytes in order. Without slices, a small response would wait until
/// all large messages ahead of it had been sent completely.
const SLICE_BYTES: usize = 128 << 10;

/// The buffer space for the header of a range response, which holds four integers.
const HEADER_BYTES: usize = 48;

/// The HTTP body of a gRPC response.
pub struct GrpcBody(BodyState);

enum BodyState {
    /// A complete message with its prefix, to be followed by an OK status.
    Message(Data),
    /// A message whose remainder is still being read, to be followed by the status.
    PartialResponse(Box<PartialResponse>),
    /// Only the trailers with the OK status remain to be sent.
    OkTrailers,
    Done,
    /// The body of a stream. Its call is recorded as ended when the trailers pass through.
    Stream(axum::body::Body, ActiveCall<Arc<CallMetrics>>),
    /// The body of any other response.
    Other(axum::body::Body),
    /// A body that transforms another one.
    Wrapped(Pin<Box<dyn HttpBody<Data = Data, Error = axum::Error> + Send>>),
}

/// A range response that is sent while it is read: the bytes that are ready, the remainder, and the
/// call to end after the remainder is sent.
struct PartialResponse {
    first: Data,
    rest: Box<RestOfRange>,
    call: Option<ActiveCall<Arc<CallMetrics>>>,
}

/// Wraps a body that was framed outside this module.
impl From<axum::body::Body> for GrpcBody {
    fn from(body: axum::body::Body) -> Self {
        Self(BodyState::Other(body))
    }
}

/// An empty body.
impl Default for GrpcBody {
    fn default() -> Self {
        Self(BodyState::Done)
    }
}

impl GrpcBody {
    /// Counts the message toward the connection's budget until the client has received it.
    pub(crate) fn count_as_unsent(
        mut self,
        connection: &Arc<Connection>,
        kind: PayloadKind,
    ) -> Self {
        let data = match &mut self.0 {
            BodyState::Message(data) => data,
            BodyState::PartialResponse(partial) => &mut partial.first,
            _ => return self,
        };
        data.count(Unsent::new(connection, kind, data.remaining()));
        self
    }

    /// Creates a body from an adapter around another `GrpcBody`. The inner body still records the
    /// end of the call.
    pub(crate) fn wrapping(
        body: impl HttpBody<Data = Data, Error = axum::Error> + Send + 'static,
    ) -> Self {
        Self(BodyState::Wrapped(Box::pin(body)))
    }

    /// Wraps a response that was framed outside this module.
    pub(crate) fn from_response(response: impl IntoResponse) -> Response<Self> {
        response.into_response().map(Self::from)
    }

    /// Returns whether the body is a complete message, in which case the call can no longer fail.
    pub(crate) fn is_complete_message(&self) -> bool {
        matches!(self.0, BodyState::Message(_))
    }

    /// Attaches `call` to a stream, or to a message that is still being read, so that the call ends
    /// when the body does.
    pub(crate) fn with_call(self, call: ActiveCall<Arc<CallMetrics>>) -> Self {
        match self.0 {
            BodyState::Other(body) => Self(BodyState::Stream(body, call)),
            BodyState::PartialResponse(mut partial) => {
                partial.call = Some(call);
                Self(BodyState::PartialResponse(partial))
            }
            state => Self(state),
        }
    }

    /// Returns the length of the message in a unary response, or 0 for any other body.
    #[must_use]
    pub fn message_bytes(&self) -> usize {
        match &self.0 {
            BodyState::Message(message) => message.remaining() - PREFIX_BYTES,
            BodyState::PartialResponse(partial) => {
                partial.first.remaining() + partial.rest.bytes - PREFIX_BYTES
            }
            _ => 0,
        }
    }
}

impl HttpBody for GrpcBody {
    type Data = Data;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Data>, axum::Error>>> {
        let Self(state) = &mut *self;
        if let BodyState::Other(body) | BodyState::Stream(body, _) = state {
            let mut frame = ready!(Pin::new(body).poll_frame(context));
            if let (Some(Ok(frame)), BodyState::Stream(_, call)) = (&mut frame, state)
                && let Some(trailers) = frame.trailers_mut()
            {
                reencode_status(trailers);
                let status = trailers.get("grpc-status").map(HeaderValue::as_bytes);
                call.end(Code::from_bytes(status.unwrap_or_default()));
            }
            return Poll::Ready(frame.map(|frame| Ok(frame?.map_data(Data::from))));
        }
        if let BodyState::Wrapped(body) = state {
            return body.as_mut().poll_frame(context);
        }
        if let BodyState::PartialResponse(partial) = state {
            let PartialResponse { first, rest, call } = &mut **partial;
            if first.has_remaining() {
                return Poll::Ready(Some(Ok(Frame::data(first.take_front(SLICE_BYTES)))));
            }
            let result = match ready!(rest.chunks.as_mut().poll_next(context)) {
                Some(Ok(chunk)) => {
                    *first = chunk;
                    return Poll::Ready(Some(Ok(Frame::data(first.take_front(SLICE_BYTES)))));
                }
                Some(Err(status)) => Err(status),
                None => Ok(()),
            };
            if let Some(call) = call {
                call.end(result.as_ref().map_or_else(Status::code, |()| Code::Ok));
            }
            if let Err(status) = result {
                *state = BodyState::Done;
                let mut trailers = HeaderMap::new();
                let added = status.add_header(&mut trailers).map_err(axum::Error::new);
                reencode_status(&mut trailers);
                return Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))));
            }
            *state = BodyState::OkTrailers;
        }
        if let BodyState::Message(message) = state
            && message.remaining() > 2 * SLICE_BYTES
        {
            return Poll::Ready(Some(Ok(Frame::data(message.take_front(SLICE_BYTES)))));
        }
        let frame = match std::mem::replace(state, BodyState::Done) {
            BodyState::Message(message) => {
                *state = BodyState::OkTrailers;
                Some(Frame::data(message))
            }
            BodyState::OkTrailers => {
                let status =
                    [(Status::GRPC_STATUS, STATUS_OK), (Status::GRPC_MESSAGE, EMPTY_GRPC_MESSAGE)];
                Some(Frame::trailers(HeaderMap::from_iter(status)))
            }
            _ => None,
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            BodyState::Message(_)
            | BodyState::PartialResponse(..)
            | BodyState::OkTrailers
            | BodyState::Wrapped(_) => false,
            BodyState::Done => true,
            BodyState::Other(body) | BodyState::Stream(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            BodyState::Other(body) | BodyState::Stream(body, _) => body.size_hint(),
            // With an exact size, hyper would send a `content-length` header, which etcd does not
            // send.
            _ => SizeHint::default(),
        }
    }
}

const STATUS_OK: HeaderValue = HeaderValue::from_static("0");
const EMPTY_GRPC_MESSAGE: HeaderValue = HeaderValue::from_static("");
pub(crate) const GRPC_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Checks that a request is not compressed, because [`read_message`] cannot decompress it.
///
/// # Errors
///
/// Returns an error if `grpc-encoding` is set to anything but `identity`.
pub(crate) fn check_encoding(headers: &HeaderMap) -> Result<(), Status> {
    match metadata(headers, "grpc-encoding").filter(|encoding| *encoding != "identity") {
        None => Ok(()),
        Some(encoding) => Err(Status::unimplemented(format!(
            "grpc: Decompressor is not installed for grpc-encoding {encoding:?}"
        ))),
    }
}

/// Reads the message of a unary request, and returns it with a guard for the memory that is
/// reserved for it. If the message spans several frames, waits for capacity in the connection's
/// budget.
///
/// # Errors
///
/// Returns etcd's status if the message is larger than `bytes_max` or is truncated, or if no memory
/// is available for it.
pub(crate) async fn read_message(
    body: impl HttpBody<Data = Bytes, Error: Into<axum::BoxError>>,
    bytes_max: usize,
    budget: &ConnectionBudget,
) -> Result<(Bytes, Option<RequestGrant<'_>>), Status> {
    let mut body = pin!(body);
    let mut message = MessageAssembler::default();
    let mut partial_guard = None;
    let mut grant = None;
    // Some clients end a request with a separate, empty frame. Wait for that frame, because it
    // would otherwise arrive on a closed stream.
    while !body.is_end_stream() {
        let data = match std::future::poll_fn(|context| body.as_mut().poll_frame(context)).await {
            Some(Ok(frame)) => frame.into_data(),
            Some(Err(error)) => return Err(body_error_status(error)),
            None => break,
        };
        if let Ok(data) = data {
            message.push(data, bytes_max)?;
        }
        if partial_guard.is_none()
            && let Some(length) = message.length_if_unfinished()
        {
            let reserved = RequestGrant::for_unfinished(budget, Purpose::Request, length).await?;
            partial_guard = Some(reserved.0);
            grant = reserved.1;
        }
    }
    let message = message.finish()?;
    let bytes = message.len();
    drop(partial_guard);
    if grant.is_none() {
        grant = RequestGrant::for_whole(budget, Purpose::Request, bytes).await?;
    }
    Ok((message, grant))
}

/// Converts an error from a request body to a status. If the error does not contain a status, the
/// client is assumed to have disconnected.
#[cold]
pub(crate) fn body_error_status(error: impl Into<axum::BoxError>) -> Status {
    let error = error.into();
    let outermost: &dyn std::error::Error = &*error;
    let mut causes = std::iter::successors(Some(outermost), |error| error.source());
    let status = causes.find_map(|error| error.downcast_ref::<Status>());
    status.cloned().unwrap_or_else(|| Status::cancelled("context canceled"))
}

/// Returns an error if a request message of this length exceeds `bytes_max`.
pub(crate) fn check_length(length: usize, bytes_max: usize) -> Result<(), Status> {
    if length <= bytes_max {
        return Ok(());
    }
    let text = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
    Err(Status::resource_exhausted(text))
}

/// Decodes a request message.
///
/// # Errors
///
/// Returns etcd's status if the message is malformed.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message)
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

/// Encodes the response to a successful call.
///
/// # Errors
///
/// Returns etcd's status if the message is too large.
pub(crate) fn response(message: &impl Message) -> Result<Response<GrpcBody>, Status> {
    let bytes = message.encoded_len();
    let prefix = prefix(bytes)?;
    // Appending single bytes is faster with a `Vec` than with a `BytesMut`.
    let mut buffer = Vec::with_capacity(PREFIX_BYTES + bytes);
    buffer.extend_from_slice(&prefix);
    message.encode_raw(&mut buffer);
    Ok(grpc_response(BodyState::Message(Bytes::from(buffer).into())))
}

/// Like [`response`], for a range. The records of a large range are not copied.
///
/// # Errors
///
/// Returns etcd's status if the message is too large.
pub(crate) fn range_response(range: RangeResponse) -> Result<Response<GrpcBody>, Status> {
    let bytes = range.encoded_len();
    if bytes <= COPIED_RANGE_BYTES_MAX {
        return response(&range);
    }
    let buffer = buffer_with_prefix(bytes, HEADER_BYTES)?;
    Ok(grpc_response(BodyState::Message(range.into_chunks(buffer).into())))
}

/// Like [`range_response`], for a range that may have been read only partially so far.
///
/// # Errors
///
/// Returns etcd's status if the message is too large.
pub(crate) fn spliced_range(spliced: SplicedRange) -> Result<Response<GrpcBody>, Status> {
    let SplicedRange { first, rest, .. } = spliced;
    let Some(rest) = rest else { return range_response(first) };
    let buffer = buffer_with_prefix(first.encoded_len() + rest.bytes, HEADER_BYTES)?;
    let first = first.into_chunks(buffer).into();
    Ok(grpc_response(BodyState::PartialResponse(Box::new(PartialResponse {
        first,
        rest,
        call: None,
    }))))
}

/// Returns a buffer that holds the prefix for a message of `length` bytes, and has spare capacity
/// for `capacity` more bytes.
///
/// # Errors
///
/// Returns etcd's status if the message is too large.
pub fn buffer_with_prefix(length: usize, capacity: usize) -> Result<BytesMut, Status> {
    let prefix = prefix(length)?;
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + capacity);
    buffer.extend_from_slice(&prefix);
    Ok(buffer)
}

/// Returns the prefix for a message of `length` bytes, or etcd's status if the message is too
/// large.
pub(crate) fn prefix(length: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let Some(length) = u32::try_from(length).ok().filter(|length| *length <= RESPONSE_BYTES_MAX)
    else {
        return Err(Status::resource_exhausted(format!(
            "grpc: trying to send message larger than max ({length} vs. {RESPONSE_BYTES_MAX})"
        )));
    };
    let mut prefix = [0; PREFIX_BYTES];
    prefix[1..].copy_from_slice(&length.to_be_bytes());
    Ok(prefix)
}

fn grpc_response(message: BodyState) -> Response<GrpcBody> {
    let mut response = Response::new(GrpcBody(message));
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Assembles a request message from HTTP frames.
#[derive(Default)]
struct MessageAssembler {
    /// The bytes received so far, including the prefix. Usually this is a single frame, which is
    /// not copied.
    bytes: Bytes,
}

impl MessageAssembler {
    fn push(&mut self, data: Bytes, bytes_max: usize) -> Result<(), Status> {
        // Discard any bytes after the message, so that a client cannot exhaust memory with them.
        if self.length().is_some_and(|length| self.bytes.len() >= PREFIX_BYTES + length) {
            return Ok(());
        }
        if self.bytes.is_empty() {
            self.bytes = data;
        } else {
            // Only the first frame may need to be copied here. Later calls append to the same
            // buffer, because nothing else refers to it.
            let mut joined = BytesMut::from(std::mem::take(&mut self.bytes));
            joined.put(data);
            self.bytes = joined.freeze();
        }
        self.length().map_or(Ok(()), |declared_length| check_length(declared_length, bytes_max))
    }

    /// Returns the message length, if the prefix has arrived.
    fn length(&self) -> Option<usize> {
        let length = self.bytes.get(1..PREFIX_BYTES)?;
        let length: [u8; 4] = length.try_into().expect("the slice is four bytes long");
        Some(u32::from_be_bytes(length) as usize)
    }

    /// Returns the message length, if the prefix has arrived but the message is still incomplete.
    fn length_if_unfinished(&self) -> Option<usize> {
        self.length().filter(|length| self.bytes.len() < PREFIX_BYTES + length)
    }

    fn finish(self) -> Result<Bytes, Status> {
        let Some(length) = self.length() else {
            return Err(Status::internal("Missing request message."));
        };
        let mut bytes = self.bytes;
        if bytes[0] != 0 {
            return Err(Status::internal(
                "grpc: compressed flag set with identity or empty encoding",
            ));
        }
        bytes.advance(PREFIX_BYTES);
        if bytes.len() < length {
            return Err(Status::internal("unexpected EOF"));
        }
        bytes.truncate(length);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests;
