//! An HTTP/2 client that writes raw frames, so that it can do what client libraries prevent: open
//! unlimited streams, leave messages incomplete, and never read responses.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

use integration::WAIT_MAX;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;

/// The largest frame payload that every server accepts.
const FRAME_BYTES_MAX: usize = 16 << 10;

/// The initial flow-control window of a connection and of its streams.
const WINDOW_BYTES: i64 = 65_535;

/// The identifier of `SETTINGS_INITIAL_WINDOW_SIZE`.
const INITIAL_WINDOW: u16 = 4;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;

const ACK: u8 = 0x01;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;

/// An HTTP/2 connection that obeys the server's flow control, but never extends its own window, so
/// the server can send only the first 64 KiB.
pub(crate) struct RawHttp2Client {
    stream: TcpStream,
    /// The server's settings, by identifier.
    pub(crate) settings: BTreeMap<u16, u32>,
    /// The remaining send window of the connection, in bytes.
    connection_window: i64,
    /// The remaining send window of each stream that `send` has been called for.
    stream_windows: BTreeMap<u32, i64>,
    next_stream_id: u32,
}

impl RawHttp2Client {
    pub(crate) fn connect(url: &str) -> Self {
        let (_, address) = url.split_once("://").expect("the URL has a scheme");
        let stream = TcpStream::connect(address).expect("the member listens");
        stream.set_read_timeout(Some(WAIT_MAX)).expect("the timeout is not zero");
        stream.set_write_timeout(Some(WAIT_MAX)).expect("the timeout is not zero");
        let settings = BTreeMap::new();
        let windows = BTreeMap::new();
        let mut client = Self {
            stream,
            settings,
            connection_window: WINDOW_BYTES,
            stream_windows: windows,
            next_stream_id: 1,
        };
        client.write(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
        client.ping();
        client
    }

    /// Opens streams for calls, without sending their requests. Returns the first stream ID. The
    /// others have the following odd IDs.
    pub(crate) fn open(&mut self, path: &str, streams: u32) -> u32 {
        let first = self.next_stream_id;
        let headers = headers(path);
        self.next_stream_id += 2 * streams;
        let streams = (first..self.next_stream_id).step_by(2);
        let frames = streams.flat_map(|stream| frame(HEADERS, END_HEADERS, stream, &headers));
        self.write(&frames.collect::<Vec<u8>>());
        first
    }

    /// Sends `calls` complete requests with the same body.
    pub(crate) fn call(&mut self, path: &str, body: &[u8], calls: u32) {
        let headers = headers(path);
        let mut frames = Vec::new();
        for _ in 0..calls {
            frames.extend(frame(HEADERS, END_HEADERS, self.next_stream_id, &headers));
            frames.extend(frame(DATA, END_STREAM, self.next_stream_id, body));
            self.next_stream_id += 2;
        }
        self.write(&frames);
    }

    /// Sends as much of `bytes` on a stream as flow control allows. Returns the number of bytes
    /// sent.
    pub(crate) fn send(&mut self, stream: u32, bytes: &[u8]) -> usize {
        let initial = self.settings.get(&INITIAL_WINDOW).map_or(WINDOW_BYTES, |&size| size.into());
        let window = self.stream_windows.entry(stream).or_insert(initial);
        let allowed =
            usize::try_from(self.connection_window.min(*window)).unwrap_or(0).min(bytes.len());
        let sent = i64::try_from(allowed).expect("a window has 31 bits");
        self.connection_window -= sent;
        *window -= sent;
        let chunks = bytes[..allowed].chunks(FRAME_BYTES_MAX);
        let frames = chunks.flat_map(|chunk| frame(DATA, 0, stream, chunk));
        self.write(&frames.collect::<Vec<u8>>());
        allowed
    }

    /// Sends a ping and waits for its acknowledgement, which shows that the server has read
    /// everything sent before.
    pub(crate) fn ping(&mut self) {
        self.write(&frame(PING, 0, 0, &[1; 8]));
        while self.read() != Some(PING) {}
    }

    /// Waits for the headers of a response.
    pub(crate) fn wait_for_response(&mut self) {
        while self.read() != Some(HEADERS) {}
    }

    /// Reads a frame. Returns its type, or `None` for a ping that the server initiated.
    fn read(&mut self) -> Option<u8> {
        let mut header = [0; FRAME_HEADER_BYTES];
        self.stream.read_exact(&mut header).expect("the connection is open");
        let [a, b, c, kind, flags, stream @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.stream.read_exact(&mut payload).expect("the connection is open");
        match kind {
            GOAWAY => panic!("the member closes the connection: {payload:?}"),
            PING if flags & ACK == 0 => return None,
            SETTINGS if flags & ACK == 0 => {
                let settings = payload.chunks(6).map(|setting| {
                    let (name, value) = setting.split_at(2);
                    let name = name.try_into().expect("it has two bytes");
                    (u16::from_be_bytes(name), read_u32(value))
                });
                self.settings = settings.collect();
                self.write(&frame(SETTINGS, ACK, 0, &[]));
            }
            WINDOW_UPDATE => {
                let added = i64::from(read_u32(&payload));
                match u32::from_be_bytes(stream) {
                    0 => self.connection_window += added,
                    stream => {
                        if let Some(window) = self.stream_windows.get_mut(&stream) {
                            *window += added;
                        }
                    }
                }
            }
            _ => {}
        }
        Some(kind)
    }

    fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the connection is open");
    }
}

fn read_u32(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes.try_into().expect("the number has four bytes"))
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("it is short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Adds gRPC's message prefix: the compression flag and the length.
pub(crate) fn length_prefixed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("it is short").to_be_bytes();
    [&[0][..], &length, message].concat()
}

/// Returns the start of a connection whose first request never finishes its headers, and a
/// `CONTINUATION` frame that can be repeated after it.
pub(crate) fn endless_headers() -> (Vec<u8>, Vec<u8>) {
    let prefix = [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(HEADERS, 0, 1, &headers("/"))];
    // A literal header named `a`, which is not added to HPACK's dynamic table.
    let header = [&[0x00, 1, b'a', 100][..], &[b'b'; 100]].concat();
    (prefix.concat(), frame(CONTINUATION, 0, 1, &header.repeat(100)))
}

/// Encodes the headers of a gRPC or JSON gateway call with HPACK (RFC 7541).
fn headers(path: &str) -> Vec<u8> {
    let text = |text: &str| {
        let length = u8::try_from(text.len()).expect("it has less than 127 bytes");
        [&[length], text.as_bytes()].concat()
    };
    // `:method: POST` and `:scheme: http` are in the static table, as are the names `:path` and
    // `content-type`.
    let kind = if path.starts_with("/v3/") { "application/json" } else { "application/grpc" };
    let path = text(path);
    let kind = text(kind);
    let te = text("te");
    let trailers = text("trailers");
    [&[0x83, 0x86, 0x04], &path[..], &[0x0f, 0x10], &kind, &[0x00], &te, &trailers].concat()
}
