//! The messages of a call, as the gateway sends them to the API and receives them from it.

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

/// The longest message of a watch stream. The write of another client determines its length, and it
/// is in memory as a whole, together with its text. This has room for a million deletions.
const WATCH_MESSAGE_BYTES_MAX: usize = 128 << 20;

/// Bytes of an answer. The connection counts them until they are dropped.
pub(crate) type ResponseData = <GrpcBody as HttpBody>::Data;

/// A message as gRPC sends it: after a byte that says that it is not compressed, and its length.
pub(crate) fn frame_message(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).expect("the text of a request is limited");
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    framed.put_u8(0);
    framed.put_u32(length);
    framed.put_slice(message);
    framed.freeze()
}

/// The JSON objects in the body of a request that is a stream.
pub(crate) struct JsonObjectReader {
    body: BodyDataStream,
    connection: Arc<Connection>,
    bytes_max: usize,
    text: BytesMut,
    /// How many bytes of `text` have been read. The next three fields are the state after them.
    scanned: usize,
    /// How many objects and lists are open.
    depth: usize,
    in_string: bool,
    /// Whether the next character of a string has no meaning of its own.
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

    /// The next object, or `None` at the end. The text may be malformed.
    ///
    /// # Errors
    ///
    /// When the object is too long, or if the connection has no room for it.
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
                // How long the object will be is unknown.
                reservation = Some(Taken::new(&self.connection, self.bytes_max)?);
            }
            match self.body.next().await {
                Some(Ok(data)) => self.text.put(data),
                // After an error, the client has gone.
                Some(Err(_)) | None => {
                    let rest = mem::take(&mut self.text);
                    return Ok((!rest.trim_ascii().is_empty()).then(|| rest.freeze()));
                }
            }
        }
    }

    /// The length of the first object, if its end has arrived.
    fn scan_object(&mut self) -> Option<usize> {
        while let Some(byte) = self.text.get(self.scanned) {
            self.scanned += 1;
            match byte {
                // No object begins like this, so its end would never arrive.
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

/// The status for a request whose text is longer than a message can be.
pub(crate) fn request_too_large(bytes_max: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max (its JSON text has more than {bytes_max} bytes)"
    ))
}

/// The messages of an answer.
pub(crate) struct GrpcMessageReader {
    body: GrpcBody,
    /// A status in the headers. There are no messages then.
    early_error: Option<Status>,
    /// What has arrived of the next messages.
    buffer: BytesMut,
    /// The longest message.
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

    /// Like [`new`](Self::new), with the method's limit for a message.
    pub(crate) fn for_method(method: Method, response: Response<GrpcBody>) -> Self {
        let bytes_max =
            if method == Method::WatchWatch { WATCH_MESSAGE_BYTES_MAX } else { usize::MAX };
        Self { bytes_max, ..Self::new(response) }
    }

    /// The next message, or the error that ends the call; `None` after the last one.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        if let Some(status) = self.early_error.take() {
            return Some(Err(status));
        }
        loop {
            if let Some(length) = self.length().filter(|length| *length > self.bytes_max) {
                let status = Status::resource_exhausted(format!(
                    "etcdserver: the events of one revision are too large for JSON ({length} vs. \
                     {} bytes); watch with \"fragment\": true",
                    self.bytes_max
                ));
                // This drops the call, so the error is the last answer.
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

    /// The next bytes of the body, or the error that ends the call; `None` at the end.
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

    /// The length of the first message, if its prefix has arrived.
    fn length(&self) -> Option<usize> {
        let length = self.buffer.get(1..PREFIX_BYTES)?;
        Some(u32::from_be_bytes(length.try_into().expect("four bytes were taken")) as usize)
    }

    /// The first message, if all of it has arrived.
    fn take_message(&mut self) -> Option<Bytes> {
        let length = self.length()?;
        let missing = (PREFIX_BYTES + length).saturating_sub(self.buffer.len());
        if missing > 0 {
            // A long message arrives in many pieces. They are copied once.
            self.buffer.reserve(missing);
            return None;
        }
        self.buffer.advance(PREFIX_BYTES);
        Some(self.buffer.split_to(length).freeze())
    }
}

/// The status in headers or trailers, if it is an error.
fn error_status(headers: &axum::http::HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok)
}

#[cfg(test)]
mod tests;
