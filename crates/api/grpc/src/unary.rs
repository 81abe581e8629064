//! Frames calls with one message in each direction.
//!
//! The gRPC library can frame every kind of call. For the most frequent calls, that costs more than
//! the call itself: two buffers of 8 KiB, a stream around one message, and four boxes. This module
//! reads the message from the frames in which it arrives, and encodes the answer once, into a
//! buffer of its size. A long range is sent in the pieces in which it was collected, without a
//! copy.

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

/// The bytes before a message: whether it is compressed, and its length in four bytes.
pub const PREFIX_BYTES: usize = 5;

/// The longest answer. etcd's servers have the same limit.
const RESPONSE_BYTES_MAX: u32 = i32::MAX.unsigned_abs();

/// A range up to this size is copied into one buffer. It fits into about one frame, so that costs
/// less than to send the pieces.
const COPIED_RANGE_BYTES_MAX: usize = 16 << 10;

/// A long message is given to `h2` in slices of this size. `h2` assigns the connection's window to
/// the bytes that it has, in their order, so a short answer would wait for whole messages.
const SLICE_BYTES: usize = 128 << 10;

/// Room for a range's header: four numbers.
const HEADER_BYTES: usize = 48;

/// The body of an answer.
pub struct GrpcBody(BodyState);

enum BodyState {
    /// A message with its prefix, followed by the status OK.
    Message(Data),
    /// The same for a message whose rest is still being read.
    PartialResponse(Box<PartialResponse>),
    /// The status OK is still to be sent.
    OkTrailers,
    Done,
    /// The body of a stream, whose end is counted.
    Stream(axum::body::Body, ActiveCall<Arc<CallMetrics>>),
    /// The body of any other response.
    Other(axum::body::Body),
    /// A body that transforms another one.
    Wrapped(Pin<Box<dyn HttpBody<Data = Data, Error = axum::Error> + Send>>),
}

/// The beginning of a message, its rest, and the call that ends with the rest.
struct PartialResponse {
    first: Data,
    rest: Box<RestOfRange>,
    call: Option<ActiveCall<Arc<CallMetrics>>>,
}

/// A body that this module has not framed.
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
    /// Counts a message as unsent until the client has received it.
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

    /// A body that transforms another one, which keeps counting its call.
    pub(crate) fn wrapping(
        body: impl HttpBody<Data = Data, Error = axum::Error> + Send + 'static,
    ) -> Self {
        Self(BodyState::Wrapped(Box::pin(body)))
    }

    /// A response that this module has not framed.
    pub(crate) fn other(response: impl IntoResponse) -> Response<Self> {
        response.into_response().map(Self::from)
    }

    /// Whether the body is a message that is complete, so that its call cannot fail any more.
    pub(crate) fn is_complete_message(&self) -> bool {
        matches!(self.0, BodyState::Message(_))
    }

    /// The same body, if it is a stream or a message that is still being read. The call ends when
    /// the body does.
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

    /// The length of the message, if the body consists of one.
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
            let result = match ready!(rest.pieces.as_mut().poll_next(context)) {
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
                let status = [(Status::GRPC_STATUS, STATUS_OK), (Status::GRPC_MESSAGE, NO_MESSAGE)];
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
            // If the length were known, the server would send it in a header that etcd does not
            // send.
            _ => SizeHint::default(),
        }
    }
}

const STATUS_OK: HeaderValue = HeaderValue::from_static("0");
const NO_MESSAGE: HeaderValue = HeaderValue::from_static("");
pub(crate) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Refuses a request whose message [`read_message`] cannot read, because it is compressed.
///
/// # Errors
///
/// When the message is compressed.
pub(crate) fn check_encoding(headers: &HeaderMap) -> Result<(), Status> {
    match metadata(headers, "grpc-encoding").filter(|encoding| *encoding != "identity") {
        None => Ok(()),
        Some(encoding) => Err(Status::unimplemented(format!(
            "grpc: Decompressor is not installed for grpc-encoding {encoding:?}"
        ))),
    }
}

/// Reads the message of a request, and returns it with its memory. It may have at
/// most `bytes_max` bytes. If it arrives in several pieces, waits for room in the connection.
///
/// # Errors
///
/// etcd's status for a message that is too large or incomplete, or if there is no room.
pub(crate) async fn read_message(
    body: impl HttpBody<Data = Bytes, Error: Into<axum::BoxError>>,
    bytes_max: usize,
    budget: &ConnectionBudget,
) -> Result<(Bytes, Option<RequestGrant<'_>>), Status> {
    let mut body = pin!(body);
    let mut message = MessageAssembler::default();
    let (mut unfinished, mut grant) = (None, None);
    // Some clients end a request with an empty frame of its own. This waits for that frame, because
    // it would otherwise arrive for a stream that is closed.
    while !body.is_end_stream() {
        let data = match std::future::poll_fn(|context| body.as_mut().poll_frame(context)).await {
            Some(Ok(frame)) => frame.into_data(),
            Some(Err(error)) => return Err(body_error_status(error)),
            None => break,
        };
        if let Ok(data) = data {
            message.push(data, bytes_max)?;
        }
        if unfinished.is_none()
            && let Some(length) = message.length_if_unfinished()
        {
            let reserved = RequestGrant::for_unfinished(budget, Purpose::Request, length).await?;
            (unfinished, grant) = (Some(reserved.0), reserved.1);
        }
    }
    let message = message.finish()?;
    let bytes = message.len();
    drop(unfinished);
    if grant.is_none() {
        grant = RequestGrant::for_whole(budget, Purpose::Request, bytes).await?;
    }
    Ok((message, grant))
}

/// The status of a call whose body has failed: the one in the error, or else that of a client that
/// is gone.
#[cold]
pub(crate) fn body_error_status(error: impl Into<axum::BoxError>) -> Status {
    let error = error.into();
    let first: &dyn std::error::Error = &*error;
    let mut causes = std::iter::successors(Some(first), |error| error.source());
    let status = causes.find_map(|error| error.downcast_ref::<Status>());
    status.cloned().unwrap_or_else(|| Status::cancelled("context canceled"))
}

/// Refuses a message of this length if it is too long.
pub(crate) fn check_length(length: usize, bytes_max: usize) -> Result<(), Status> {
    if length <= bytes_max {
        return Ok(());
    }
    let text = format!("grpc: received message larger than max ({length} vs. {bytes_max})");
    Err(Status::resource_exhausted(text))
}

/// Decodes the message of a request.
///
/// # Errors
///
/// etcd's status for a malformed message.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message)
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))
}

/// The answer of a successful call.
///
/// # Errors
///
/// etcd's status for a message that is too long.
pub(crate) fn response(message: &impl Message) -> Result<Response<GrpcBody>, Status> {
    let bytes = message.encoded_len();
    let prefix = prefix(bytes)?;
    // Single bytes are appended faster to a vector than to a `BytesMut`.
    let mut buffer = Vec::with_capacity(PREFIX_BYTES + bytes);
    buffer.extend_from_slice(&prefix);
    message.encode_raw(&mut buffer);
    Ok(grpc_response(BodyState::Message(Bytes::from(buffer).into())))
}

/// The same for a range. The records of a long range are not copied.
///
/// # Errors
///
/// As [`response`].
pub(crate) fn range_response(range: RangeResponse) -> Result<Response<GrpcBody>, Status> {
    let bytes = range.encoded_len();
    if bytes <= COPIED_RANGE_BYTES_MAX {
        return response(&range);
    }
    let buffer = buffer_with_prefix(bytes, HEADER_BYTES)?;
    Ok(grpc_response(BodyState::Message(range.into_pieces(buffer).into())))
}

/// The same for a range of which only the beginning may be read.
///
/// # Errors
///
/// As [`response`].
pub(crate) fn spliced_range(spliced: SplicedRange) -> Result<Response<GrpcBody>, Status> {
    let SplicedRange { first, rest, .. } = spliced;
    let Some(rest) = rest else { return range_response(first) };
    let buffer = buffer_with_prefix(first.encoded_len() + rest.bytes, HEADER_BYTES)?;
    let first = first.into_pieces(buffer).into();
    Ok(grpc_response(BodyState::PartialResponse(Box::new(PartialResponse {
        first,
        rest,
        call: None,
    }))))
}

/// A buffer that begins with the prefix of a message of this length, and has `capacity` for more bytes.
///
/// # Errors
///
/// etcd's status for a message that is too long.
pub fn buffer_with_prefix(length: usize, capacity: usize) -> Result<BytesMut, Status> {
    let prefix = prefix(length)?;
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + capacity);
    buffer.extend_from_slice(&prefix);
    Ok(buffer)
}

/// The prefix of a message of this length, or etcd's status if it is too long.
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
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}

/// The bytes of a message that have arrived.
#[derive(Default)]
struct MessageAssembler {
    /// They include the prefix. Usually this is a single frame, which is not copied.
    bytes: Bytes,
}

impl MessageAssembler {
    fn push(&mut self, data: Bytes, bytes_max: usize) -> Result<(), Status> {
        // What follows the message is not stored. Otherwise a client could fill the memory with it.
        if self.length().is_some_and(|length| self.bytes.len() >= PREFIX_BYTES + length) {
            return Ok(());
        }
        if self.bytes.is_empty() {
            self.bytes = data;
        } else {
            // This copies the first frame at most. Later calls take over the joined buffer, because
            // nothing else refers to it.
            let mut joined = BytesMut::from(std::mem::take(&mut self.bytes));
            joined.put(data);
            self.bytes = joined.freeze();
        }
        self.length().map_or(Ok(()), |found| check_length(found, bytes_max))
    }

    /// How long the message is, once that is known.
    fn length(&self) -> Option<usize> {
        let length = self.bytes.get(1..PREFIX_BYTES)?;
        let length: [u8; 4] = length.try_into().expect("four bytes were taken");
        Some(u32::from_be_bytes(length) as usize)
    }

    /// How long the message is, if a part of it is still missing.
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
