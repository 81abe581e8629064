//! Splits byte streams into messages: a request body into JSON objects, and a gRPC response body
//! into protobuf messages.

use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;

use axum::body::{BodyDataStream, HttpBody};
use axum::http::Response;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use grpc::{COUNTED_BYTES_MIN, GrpcBody, PREFIX_BYTES};
use proto::Method;
use services::{Connection, Taken};
use tonic::{Code, Status};

/// The maximum size of a watch response. A limit is needed because another client's write
/// determines the size, and the whole message is in memory together with its JSON text. This limit
/// fits a million delete events.
const WATCH_MESSAGE_BYTES_MAX: usize = 128 << 20;

/// A chunk of a response body. It counts toward the connection's budget until it is dropped.
pub(crate) type ResponseData = <GrpcBody as HttpBody>::Data;

/// Prepends the gRPC prefix to a message: a flag for "not compressed", and the length.
pub(crate) fn frame_message(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("the request size limit is below 4 GiB");
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    framed.put_u8(0);
    framed.put_u32(length);
    framed.put_slice(message);
    framed.freeze()
}

/// Reads the JSON objects in the body of a streaming request, one at a time.
pub(crate) struct JsonObjectReader {
    body: BodyDataStream,
    connection: Arc<Connection>,
    bytes_max: usize,
    text: BytesMut,
    /// The number of bytes of `text` that have been scanned. The next three fields are the
    /// scanner's state at that position.
    scanned: usize,
    /// The number of open objects and arrays.
    depth: usize,
    in_string: bool,
    /// Whether the previous byte was a backslash that escapes the next one.
    is_escaped: bool,
}

impl JsonObjectReader {
    pub(crate) fn new(
        body: axum::body::Body,
        bytes_max: usize,
        connection: &Arc<Connection>,
    ) -> Self {
        Self {
            body: body.into_data_stream(),
            connection: Arc::clone(connection),
            bytes_max,
            text: BytesMut::new(),
            scanned: 0,
            depth: 0,
            in_string: false,
            is_escaped: false,
        }
    }

    /// Returns the text of the next object, or `None` at the end of the body. The text is not
    /// validated.
    ///
    /// # Errors
    ///
    /// Returns an error if the object is too large, or if the connection's budget is exhausted.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let mut reservation = None;
        loop {
            if let Some(length) = self.scan_object() {
                return Ok(Some(self.text.split_to(length).freeze()));
            }
            if self.text.len() > self.bytes_max {
                return Err(request_too_large(self.bytes_max));
            }
            if reservation.is_none() && self.text.len() >= COUNTED_BYTES_MIN {
                // Reserve memory from the connection's budget until this function returns. The
                // final size of the object is unknown, so reserve the maximum.
                reservation = Some(Taken::new(&self.connection, self.bytes_max)?);
            }
            match self.body.next().await {
                Some(Ok(data)) => self.text.put(data),
                // An error means that the client has disconnected.
                Some(Err(_)) | None => {
                    let rest = mem::take(&mut self.text);
                    return Ok((!rest.trim_ascii().is_empty()).then(|| rest.freeze()));
                }
            }
        }
    }

    /// Scans the new bytes, and returns the length of the first object if it is complete.
    fn scan_object(&mut self) -> Option<usize> {
        while let Some(byte) = self.text.get(self.scanned) {
            self.scanned += 1;
            match byte {
                // This is not an object, so its end would never be found. Let the parser reject it.
                _ if self.depth == 0 && *byte != b'{' && !byte.is_ascii_whitespace() => {
                    self.scanned = 0;
                    return Some(self.text.len());
                }
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.in_string => self.is_escaped = true,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth = self.depth.saturating_sub(1);
                    if self.depth == 0 {
                        return Some(mem::take(&mut self.scanned));
                    }
                }
                _ => {}
            }
        }
        None
    }
}

/// Returns the error for a request whose JSON text exceeds the size limit.
pub(crate) fn request_too_large(bytes_max: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max (its JSON text has more than {bytes_max} bytes)"
    ))
}

/// Reads the messages in the body of a gRPC response, one at a time.
pub(crate) struct GrpcMessageReader {
    body: GrpcBody,
    /// The error from the response headers, if any. Such a response has no messages.
    early_error: Option<Status>,
    /// Received bytes that have not been returned yet.
    buffer: BytesMut,
    /// The maximum message size.
    bytes_max: usize,
}

impl GrpcMessageReader {
    pub(crate) fn new(response: Response<GrpcBody>) -> Self {
        let early_error = error_status(response.headers());
        Self {
            body: response.into_body(),
            early_error,
            buffer: BytesMut::new(),
            bytes_max: usize::MAX,
        }
    }

    /// Like [`new`](Self::new), but applies the message size limit for `method`.
    pub(crate) fn for_method(method: Method, response: Response<GrpcBody>) -> Self {
        let bytes_max =
            if method == Method::WatchWatch { WATCH_MESSAGE_BYTES_MAX } else { usize::MAX };
        Self { bytes_max, ..Self::new(response) }
    }

    /// Returns the next message, the error that ends the call, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        if let Some(status) = self.early_error.take() {
            return Some(Err(status));
        }
        loop {
            if let Some(length) =
                self.next_message_length().filter(|length| *length > self.bytes_max)
            {
                let status = Status::resource_exhausted(format!(
                    "etcdserver: the events of one revision are too large for JSON ({length} vs. \
                     {} bytes); watch with \"fragment\": true",
                    self.bytes_max
                ));
                // Drop the call, so that this error is the last item.
                *self = Self::new(Response::new(GrpcBody::default()));
                return Some(Err(status));
            }
            if let Some(message) = self.take_message() {
                return Some(Ok(message));
            }
            match self.next_data().await? {
                Ok(data) => self.buffer.put(data),
                Err(status) => return Some(Err(status)),
            }
        }
    }

    /// Returns the next chunk of the body, the error that ends the call, or `None` at the end.
    pub(crate) async fn next_data(&mut self) -> Option<Result<ResponseData, Status>> {
        let frame = match poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await? {
            Ok(frame) => frame,
            Err(error) => return Some(Err(Status::internal(error.to_string()))),
        };
        match frame.into_data() {
            Ok(data) => Some(Ok(data)),
            Err(frame) => frame.into_trailers().ok().as_ref().and_then(error_status).map(Err),
        }
    }

    /// Returns the length of the first buffered message, if its prefix has arrived.
    fn next_message_length(&self) -> Option<usize> {
        let length = self.buffer.get(1..PREFIX_BYTES)?;
        Some(u32::from_be_bytes(length.try_into().expect("the slice is four bytes long")) as usize)
    }

    /// Removes and returns the first buffered message, if it is complete.
    fn take_message(&mut self) -> Option<Bytes> {
        let length = self.next_message_length()?;
        let missing = (PREFIX_BYTES + length).saturating_sub(self.buffer.len());
        if missing > 0 {
            // A large message arrives in many chunks. Reserve all the space now, so that no
            // reallocation copies them again.
            self.buffer.reserve(missing);
            return None;
        }
        self.buffer.advance(PREFIX_BYTES);
        Some(self.buffer.split_to(length).freeze())
    }
}

/// Returns the gRPC status in headers or trailers, if it is an error.
fn error_status(headers: &axum::http::HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}

#[cfg(test)]
mod tests;
