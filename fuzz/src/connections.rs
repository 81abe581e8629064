//! Fuzz targets for the framing of client connections: HTTP, gRPC with gzip, and WebSockets.

use std::io::Write;

use fastrand::Rng;
use flate2::Compression;
use flate2::write::GzEncoder;
use gateway::fuzzing::{websocket_messages, websocket_token};
use grpc::PREFIX_BYTES;
use listen::fuzzing::{count_frames, escape_targets, fix_authorities};

use crate::input::{chunks, pick, pick_word, several};

/// The size limit for a message. It is small, so that inputs reach it.
const MESSAGE_BYTES_MAX: usize = 5_000;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Generates the messages of a gRPC request, some of them compressed.
pub(crate) fn grpc_body(random: &mut Rng) -> Vec<u8> {
    let message = |random: &mut Rng| match random.bool() {
        true => grpc_message(0, &vec![b'm'; random.usize(..40)]),
        false => grpc_message(1, &gzip(&vec![b'm'; pick(random, &[0, 9, 4_999, 5_001, 1 << 18])])),
    };
    several(random, 3, message).concat()
}

/// Checks that the messages do not depend on the HTTP frames, and stay within the size limit.
pub(crate) fn check_grpc_body(input: &[u8]) -> bool {
    let unary = grpc::fuzzing::read_message(&chunks(input), MESSAGE_BYTES_MAX);
    let expected = input.split_first_chunk().and_then(|(&[flag, a, b, c, d], rest)| {
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        rest.get(..length).filter(|_| flag == 0 && length <= MESSAGE_BYTES_MAX)
    });
    assert_eq!(unary.as_deref(), expected);

    let decompress = |frames: &[&[u8]]| grpc::fuzzing::decompress(frames, MESSAGE_BYTES_MAX);
    let messages = decompress(&[input]);
    assert_eq!(messages, decompress(&chunks(input)));
    assert!(messages.iter().all(|message| message.len() <= PREFIX_BYTES + MESSAGE_BYTES_MAX));
    unary.is_some()
}

fn grpc_message(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a vector grows")
}

/// Generates the bytes of an HTTP/1 or HTTP/2 connection.
pub(crate) fn http_stream(random: &mut Rng) -> Vec<u8> {
    if random.u8(..4) > 0 {
        return [HTTP2_PREFACE, &several(random, 4, http2_frames).concat()].concat();
    }
    let request = |random: &mut Rng| {
        let target = pick_word(random, "/version /v2/keys/a?value=<\"é\">");
        let header = pick_word(random, "Content-Length:2 Transfer-Encoding:chunked Upgrade:a A:<");
        format!("PUT {target} HTTP/1.1\r\n{header}\r\n\r\n<\n")
    };
    several(random, 3, request).concat().into()
}

/// Generates a DATA frame, or a header block with an `:authority` in one of its encodings.
fn http2_frames(random: &mut Rng) -> Vec<u8> {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const CONTINUATION: u8 = 9;
    const END_HEADERS: u8 = 0x04;
    const PADDED_WITH_PRIORITY: u8 = 0x28;
    let stream = random.u8(1..4);
    let frame = |kind, flags, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let name = pick(random, &[&b"\x41"[..], b"\x01", b"\x20\x00\x0a:authority"]);
    // The last value is "a/a" in Huffman code.
    let value = pick(random, &[&b"\x03a:1"[..], b"\x0ahttp://a:1", b"\x82\x1b\x03"]);
    let block = [b"\x83", name, value].concat();
    match random.u8(..4) {
        0 => frame(DATA, 0, &block),
        1 => frame(HEADERS, END_HEADERS, &block),
        2 => {
            [frame(HEADERS, 0, &block[..3]), frame(CONTINUATION, END_HEADERS, &block[3..])].concat()
        }
        _ => {
            let payload = [&[2, 0, 0, 0, 0, 16], &block[..], &[0, 0]].concat();
            frame(HEADERS, END_HEADERS | PADDED_WITH_PRIORITY, &payload)
        }
    }
}

/// Checks that the results do not depend on the size of the reads, and that rewritten bytes need no
/// second rewrite.
pub(crate) fn check_http_stream(input: &[u8]) -> bool {
    let small = 1 + input.len() % 23;
    let large = 1 + input.len();
    let counts = count_frames(input, small);
    assert_eq!(counts, count_frames(input, large));
    assert!(counts.is_none_or(|[data_bytes, ..]| data_bytes <= input.len()));
    for rewrite in [fix_authorities, escape_targets] {
        let output = rewrite(input, small);
        assert_eq!(output, rewrite(input, large));
        assert_eq!(output, rewrite(&output, large));
    }
    if counts.is_some() {
        assert_eq!(escape_targets(input, large), input, "HTTP/2 is not escaped");
    } else {
        assert_eq!(fix_authorities(input, large), input, "HTTP/1 has no `:authority`");
    }
    counts.is_some()
}

/// Generates the frames of a WebSocket client, or a header with a token.
pub(crate) fn websocket_frames(random: &mut Rng) -> Vec<u8> {
    if random.u8(..8) == 0 {
        return pick(random, &["a=b; token=\"t.1\"", "v1, Bearer, t.1"]).into();
    }
    let frames = |random: &mut Rng| match random.u8(..5) {
        // A ping between two fragments of a text.
        0 => [0x01, 0x89, 0x80].map(|kind| websocket_frame(kind, b"{}")).concat(),
        1 => websocket_frame(0x88, b"\x03\xe8bye"),
        2 => websocket_frame(0x82, &[0xff; 200]),
        _ => websocket_frame(0x81, br#"{"key":"YQ=="}"#),
    };
    several(random, 4, frames).concat()
}

/// Checks that messages stay within the size limit and round-trip, and that a token is a part of
/// its header.
pub(crate) fn check_websocket_frames(input: &[u8]) -> bool {
    if let Some(token) = websocket_token(input).filter(|token| !token.is_empty()) {
        assert!(input.windows(token.len()).any(|window| window == token));
    }
    let messages = websocket_messages(input, MESSAGE_BYTES_MAX);
    assert!(messages.iter().all(|message| message.len() <= MESSAGE_BYTES_MAX));
    let again = Vec::from_iter(messages.iter().flat_map(|message| websocket_frame(0x82, message)));
    assert_eq!(websocket_messages(&again, MESSAGE_BYTES_MAX), messages);
    !messages.is_empty()
}

/// Encodes a frame with a mask of zeros, so that a mutation of the payload stays readable.
fn websocket_frame(first_byte: u8, payload: &[u8]) -> Vec<u8> {
    const MASKED: u8 = 0x80;
    let length = match payload.len() {
        length @ ..126 => vec![MASKED | length as u8],
        length => [&[MASKED | 126], &(length as u16).to_be_bytes()[..]].concat(),
    };
    [&[first_byte], &length[..], &[0; 4], payload].concat()
}
