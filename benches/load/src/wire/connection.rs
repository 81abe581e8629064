//! The client side of an HTTP/2 connection that carries gRPC calls. It handles framing, streams and
//! flow control, but does no I/O.

use std::collections::BTreeMap;
use std::{fmt, mem};

use prost::Message;

use super::frame::{self, FrameHeader, flag, kind};
use super::header::{AuthToken, Decoder, Encoder};

/// The client connection preface (RFC 9113, §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The receive window of each stream, and of the connection. The largest response, with 100,000
/// keys, fits into it, so flow control does not affect the measurement.
const WINDOW_BYTES: u32 = 64 << 20;

/// The initial window size that HTTP/2 specifies.
const WINDOW_BYTES_INITIAL: u32 = 65_535;

/// Real responses are much smaller, so a longer message means that the data is corrupt.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// The size of a gRPC message prefix, which holds a compression flag and the message length.
const PREFIX_LEN: usize = 5;

/// HTTP/2 setting identifiers (§6.5.2).
const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;

/// An HTTP/2 stream ID.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct StreamId(u32);

/// The error type of all benchmarks. It describes why a connection or a measurement failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{0}")]
pub struct BenchError(pub(crate) String);

impl From<std::io::Error> for BenchError {
    fn from(error: std::io::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<integration::RequestError> for BenchError {
    fn from(failure: integration::RequestError) -> Self {
        Self(failure.to_string())
    }
}

/// The error of a single gRPC call.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct CallFailure {
    /// The gRPC status code, if the server sent one.
    pub(crate) code: Option<u32>,
    pub(crate) message: String,
}

impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            Some(code) => write!(f, "{} (gRPC code {code})", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// An event on a call. `token` is the number that the caller chose to identify the call.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// The server sent a message.
    Message { token: u64, body: &'a [u8] },
    /// The call has completed. This is its last event.
    Ended { token: u64, result: Result<(), CallFailure> },
}

/// Encodes a message with gRPC's length prefix.
pub(crate) fn framed(message: &impl Message) -> Vec<u8> {
    let mut bytes = vec![0; PREFIX_LEN];
    message.encode(&mut bytes).expect("a vector grows as needed");
    let len = u32::try_from(bytes.len() - PREFIX_LEN).expect("a request is shorter than 4 GiB");
    bytes[1..PREFIX_LEN].copy_from_slice(&len.to_be_bytes());
    bytes
}

/// An HTTP/2 client connection. It holds the receive state, and owns the sending half.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The sending half. Event callbacks also get access to it, so that they can send the next
    /// request immediately.
    pub(crate) streams: Streams,
    decoder: Decoder,
    /// The bytes received so far of an incomplete frame.
    partial_frame: Vec<u8>,
    /// The largest buffer of any finished stream, for reuse. Allocating new memory for each long
    /// response would cost more than receiving it.
    spare_buffer: Vec<u8>,
    /// A header block that awaits a CONTINUATION frame: its stream ID, whether it ends the stream,
    /// and its bytes so far.
    partial_headers: Option<(u32, bool, Vec<u8>)>,
    /// Bytes received since the last window update for the connection.
    received: u32,
}

impl Connection {
    /// Creates the state of a new connection, and queues its preface in [`Streams::unsent`].
    pub(crate) fn new(authority: String) -> Self {
        let mut out = PREFACE.to_vec();
        let mut settings = Vec::new();
        for (name, value) in [(ENABLE_PUSH, 0), (INITIAL_WINDOW_SIZE, WINDOW_BYTES)] {
            settings.extend_from_slice(&name.to_be_bytes());
            settings.extend_from_slice(&value.to_be_bytes());
        }
        frame::write(&mut out, kind::SETTINGS, 0, 0, &settings);
        let increment = WINDOW_BYTES - WINDOW_BYTES_INITIAL;
        frame::write(&mut out, kind::WINDOW_UPDATE, 0, 0, &increment.to_be_bytes());
        let streams = Streams {
            encoder: Encoder::new(authority),
            out,
            block: Vec::new(),
            next_id: 1,
            open: BTreeMap::new(),
            open_max: usize::MAX,
            window: WINDOW_BYTES_INITIAL.into(),
            window_initial: WINDOW_BYTES_INITIAL.into(),
        };
        let (decoder, partial_frame, spare_buffer) = Default::default();
        Self { streams, decoder, partial_frame, spare_buffer, partial_headers: None, received: 0 }
    }

    /// Processes received bytes, and passes the resulting events to `on_event`.
    pub(crate) fn receive(
        &mut self,
        mut bytes: &[u8],
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<(), BenchError> {
        // Only a frame that began in an earlier read is copied.
        let mut partial_frame = mem::take(&mut self.partial_frame);
        while !partial_frame.is_empty() && !bytes.is_empty() {
            let whole = frame::HEADER_LEN
                + FrameHeader::parse(&partial_frame).map_or(0, |header| header.len);
            let missing;
            (missing, bytes) = bytes.split_at(bytes.len().min(whole - partial_frame.len()));
            partial_frame.extend_from_slice(missing);
            let used = self.process_frames(&partial_frame, on_event)?;
            partial_frame.drain(..used);
        }
        let used = self.process_frames(bytes, on_event)?;
        partial_frame.extend_from_slice(&bytes[used..]);
        self.partial_frame = partial_frame;
        Ok(())
    }

    /// Processes all complete frames, and returns their total length.
    fn process_frames(
        &mut self,
        bytes: &[u8],
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<usize, BenchError> {
        let mut used = 0;
        while let Some(header) = FrameHeader::parse(&bytes[used..]) {
            if header.len > frame::PAYLOAD_MAX {
                return Err(BenchError(format!("the server sent a frame of {} bytes", header.len)));
            }
            let payload = used + frame::HEADER_LEN;
            let Some(payload) = bytes.get(payload..payload + header.len) else { break };
            self.process_frame(header, payload, on_event)?;
            used += frame::HEADER_LEN + header.len;
        }
        Ok(used)
    }

    fn process_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<(), BenchError> {
        let malformed = || BenchError(format!("the server sent a malformed frame: {header:?}"));
        let unpadded = || frame::unpadded(header, payload).ok_or_else(malformed);
        let number = || payload.first_chunk().copied().map(u32::from_be_bytes);
        match header.kind {
            kind::DATA => self.process_data(header, unpadded()?, on_event),
            kind::HEADERS if self.partial_headers.is_none() => {
                let ends = header.has(flag::END_STREAM);
                let block = unpadded()?;
                if header.has(flag::END_HEADERS) {
                    return self.process_headers(header.stream, ends, block, on_event);
                }
                self.partial_headers = Some((header.stream, ends, block.to_vec()));
                Ok(())
            }
            kind::CONTINUATION => {
                let (stream, ends, mut block) =
                    self.partial_headers.take().ok_or_else(malformed)?;
                block.extend_from_slice(payload);
                if header.has(flag::END_HEADERS) {
                    return self.process_headers(stream, ends, &block, on_event);
                }
                self.partial_headers = Some((stream, ends, block));
                Ok(())
            }
            kind::RST_STREAM => {
                let message = format!("reset by the server, code {:?}", number());
                let result = Err(CallFailure { code: None, message });
                self.end_stream(header.stream, result, on_event);
                Ok(())
            }
            kind::SETTINGS if !header.has(flag::ACK) => self.streams.apply_settings(payload),
            kind::PING if !header.has(flag::ACK) => {
                frame::write(&mut self.streams.out, kind::PING, flag::ACK, 0, payload);
                Ok(())
            }
            kind::WINDOW_UPDATE => {
                let increment = number().ok_or_else(malformed)?;
                self.streams.increase_window(header.stream, increment.into());
                Ok(())
            }
            kind::GOAWAY => {
                let why = String::from_utf8_lossy(payload.get(8..).unwrap_or_default());
                Err(BenchError(format!("the server closes the connection (GOAWAY): {why}")))
            }
            // Acknowledgements, and frames that a client may ignore.
            _ => Ok(()),
        }
    }

    /// Processes a DATA frame, which may contain several messages, and fragments of messages.
    fn process_data(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<(), BenchError> {
        let Self { streams, received, spare_buffer, .. } = self;
        // Flow control counts the whole payload, including its padding (RFC 9113, §6.1).
        update_receive_window(&mut streams.out, 0, received, header.len as u32);
        // Data may still arrive for a stream that has ended. It only counts against the
        // connection's window.
        let Some(stream) = streams.open.get_mut(&header.stream) else { return Ok(()) };
        let ends = header.has(flag::END_STREAM);
        if !ends {
            update_receive_window(
                &mut streams.out,
                header.stream,
                &mut stream.received,
                header.len as u32,
            );
        }
        let token = stream.token;
        // The buffer is moved out of the stream, because `on_event` may modify any stream.
        let mut partial = mem::take(&mut stream.partial);
        // Unless an earlier frame left an incomplete message, messages are read without a copy.
        let in_place = partial.is_empty();
        if !in_place {
            partial.extend_from_slice(payload);
        }
        let received = if in_place { payload } else { &partial };
        let mut used = 0;
        while let Some(body) = first_message(&received[used..])? {
            on_event(Event::Message { token, body }, streams);
            used += PREFIX_LEN + body.len();
        }
        if in_place {
            if used < payload.len() && partial.capacity() == 0 {
                partial = mem::take(spare_buffer);
            }
            partial.extend_from_slice(&payload[used..]);
        } else {
            partial.drain(..used);
        }
        if let Some(stream) = streams.open.get_mut(&header.stream) {
            stream.partial = partial;
        }
        if ends {
            let message = "the stream ended without trailers".to_owned();
            self.end_stream(header.stream, Err(CallFailure { code: None, message }), on_event);
        }
        Ok(())
    }

    fn process_headers(
        &mut self,
        stream: u32,
        ends: bool,
        block: &[u8],
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) -> Result<(), BenchError> {
        // A response's initial headers are not needed, and a block that contains only indices does
        // not change the HPACK table. So such a block can be skipped without decoding.
        if !ends && block.iter().all(|&byte| byte & 0x80 != 0 && byte != 0xff) {
            return Ok(());
        }
        let malformed = || BenchError("the server sent malformed headers".to_owned());
        let status = self.decoder.decode(block).ok_or_else(malformed)?;
        if ends {
            let result = match status.code {
                Some(0) => Ok(()),
                code => Err(CallFailure { code, message: status.http.unwrap_or(status.message) }),
            };
            self.end_stream(stream, result, on_event);
        }
        Ok(())
    }

    fn end_stream(
        &mut self,
        stream: u32,
        result: Result<(), CallFailure>,
        on_event: &mut impl FnMut(Event<'_>, &mut Streams),
    ) {
        if let Some(Stream { token, mut partial, .. }) = self.streams.open.remove(&stream) {
            if partial.capacity() > self.spare_buffer.capacity() {
                partial.clear();
                self.spare_buffer = partial;
            }
            on_event(Event::Ended { token, result }, &mut self.streams);
        }
    }
}

/// Counts received bytes, and queues a WINDOW_UPDATE frame when half of the window is used.
fn update_receive_window(out: &mut Vec<u8>, stream: u32, received: &mut u32, increment: u32) {
    *received += increment;
    if *received >= WINDOW_BYTES / 2 {
        frame::write(out, kind::WINDOW_UPDATE, 0, stream, &received.to_be_bytes());
        *received = 0;
    }
}

/// Returns the body of the first gRPC message in `bytes`, or `None` if it is incomplete.
fn first_message(bytes: &[u8]) -> Result<Option<&[u8]>, BenchError> {
    let Some((&[compressed, l0, l1, l2, l3], rest)) = bytes.split_first_chunk::<PREFIX_LEN>()
    else {
        return Ok(None);
    };
    let len = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
    if compressed != 0 || len > MESSAGE_BYTES_MAX {
        let what = format!("a message of {len} bytes with the compression flag {compressed}");
        return Err(BenchError(format!("the server sent {what}")));
    }
    Ok(rest.get(..len))
}

/// The sending half of a connection, with the state of its streams.
#[derive(Debug)]
pub(crate) struct Streams {
    encoder: Encoder,
    out: Vec<u8>,
    /// A buffer for the headers of a request. It is reused to avoid allocations.
    block: Vec<u8>,
    /// The ID of the next stream.
    next_id: u32,
    open: BTreeMap<u32, Stream>,
    /// The server's limit on concurrent streams.
    open_max: usize,
    /// The connection's send window.
    window: i64,
    /// The initial send window of a new stream.
    window_initial: i64,
}

#[derive(Debug)]
struct Stream {
    token: u64,
    /// The stream's send window. It can become negative if the server reduces the initial window
    /// size.
    window: i64,
    /// Data that is blocked by flow control.
    waiting: Vec<u8>,
    /// Whether to send END_STREAM with the last byte of `waiting`.
    closing: bool,
    /// The bytes received so far of an incomplete message.
    partial: Vec<u8>,
    /// Bytes received since the last window update for this stream.
    received: u32,
}

impl Streams {
    /// Attaches this auth token to all further calls.
    pub(crate) fn set_token(&mut self, token: AuthToken) {
        self.encoder.set_token(token);
    }

    /// Starts a call with a single request message. `token` identifies the call in its events.
    pub(crate) fn call(&mut self, path: &'static str, message: &[u8], token: u64) {
        self.start_stream(path, message, token, true);
    }

    /// Starts a streaming call, to which [`Streams::send`] can add messages.
    pub(crate) fn open(&mut self, path: &'static str, message: &[u8], token: u64) -> StreamId {
        self.start_stream(path, message, token, false)
    }

    /// Sends another message on a streaming call. Does nothing if the call has completed.
    pub(crate) fn send(&mut self, StreamId(id): StreamId, message: &[u8]) {
        if let Some(stream) = self.open.get_mut(&id) {
            stream.waiting.extend_from_slice(message);
            self.drain(id);
        }
    }

    /// Returns the tokens of the calls in flight.
    pub(crate) fn tokens(&self) -> Vec<u64> {
        self.open.values().map(|stream| stream.token).collect()
    }

    /// Returns the bytes to write to the socket. The caller must remove those that it has written.
    pub(crate) fn unsent(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    fn start_stream(
        &mut self,
        path: &'static str,
        message: &[u8],
        token: u64,
        closing: bool,
    ) -> StreamId {
        let id = self.next_id;
        self.next_id += 2;
        assert!(self.next_id < 1 << 31, "the connection has no more stream IDs");
        let open_max = self.open_max;
        assert!(self.open.len() < open_max, "the server allows only {open_max} open streams");
        self.block.clear();
        self.encoder.encode(path, &mut self.block);
        frame::write(&mut self.out, kind::HEADERS, flag::END_HEADERS, id, &self.block);
        let mut stream = Stream {
            token,
            window: self.window_initial,
            waiting: Vec::new(),
            closing,
            partial: Vec::new(),
            received: 0,
        };
        let len = message.len() as i64;
        let fits = len <= self.window.min(stream.window) && message.len() <= frame::PAYLOAD_MAX;
        if fits {
            let flags = if closing { flag::END_STREAM } else { 0 };
            frame::write(&mut self.out, kind::DATA, flags, id, message);
            self.window -= len;
            stream.window -= len;
            self.open.insert(id, stream);
        } else {
            stream.waiting.extend_from_slice(message);
            self.open.insert(id, stream);
            self.drain(id);
        }
        StreamId(id)
    }

    /// Sends as much of a stream's blocked data as the send windows allow.
    fn drain(&mut self, id: u32) {
        let Some(stream) = self.open.get_mut(&id) else { return };
        let mut sent = 0;
        while sent < stream.waiting.len() {
            let capacity = self.window.min(stream.window).max(0) as usize;
            let len = capacity.min(frame::PAYLOAD_MAX).min(stream.waiting.len() - sent);
            if len == 0 {
                break;
            }
            let last = stream.closing && sent + len == stream.waiting.len();
            let flags = if last { flag::END_STREAM } else { 0 };
            frame::write(&mut self.out, kind::DATA, flags, id, &stream.waiting[sent..sent + len]);
            sent += len;
            self.window -= len as i64;
            stream.window -= len as i64;
        }
        stream.waiting.drain(..sent);
    }

    fn increase_window(&mut self, id: u32, increment: i64) {
        if id == 0 {
            self.window += increment;
            self.drain_all();
        } else if let Some(stream) = self.open.get_mut(&id) {
            stream.window += increment;
            self.drain(id);
        }
    }

    fn drain_all(&mut self) {
        let waiting = self.open.iter().filter(|(_, stream)| !stream.waiting.is_empty());
        let waiting: Vec<u32> = waiting.map(|(&id, _)| id).collect();
        waiting.into_iter().for_each(|id| self.drain(id));
    }

    fn apply_settings(&mut self, payload: &[u8]) -> Result<(), BenchError> {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err(BenchError("the server sent malformed settings".to_owned()));
        };
        for &[n0, n1, v0, v1, v2, v3] in settings {
            let value = u32::from_be_bytes([v0, v1, v2, v3]);
            match u16::from_be_bytes([n0, n1]) {
                MAX_CONCURRENT_STREAMS => self.open_max = value as usize,
                INITIAL_WINDOW_SIZE => {
                    let change = i64::from(value) - self.window_initial;
                    self.window_initial += change;
                    self.open.values_mut().for_each(|stream| stream.window += change);
                }
                // The other settings can be ignored: the encoder uses little of the header table,
                // and frames never exceed the default maximum size.
                _ => {}
            }
        }
        frame::write(&mut self.out, kind::SETTINGS, flag::ACK, 0, &[]);
        self.drain_all();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
