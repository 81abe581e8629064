//! Tests of `:authority` rewriting, both on raw frames and through a running server.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::http::Uri;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use urls::Urls;

use super::hpack::{CODE_COUNTS, take_string};
use super::{
    AuthorityFixer, AuthorityRewriter, BLOCK_BYTES_MAX, CONTINUATION, END_HEADERS, FRAME_BYTES_MAX,
    FrameHeader, HEADERS, PADDED, PREFACE, PRIORITY, RewriteStage, put_string,
};
use crate::{BoundSockets, ConnectionThreads, Options, PortSharing, for_all_clients};

const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;

/// `:method: GET`, `:scheme: http`, `:path: /`, all from the static table.
const REQUEST: &[u8] = &[0x82, 0x86, 0x84];

/// The start of a literal `:authority` field that is added to the dynamic table. The value must
/// follow.
const AUTHORITY: &[u8] = &[0x41];

/// A reference to the newest entry in the dynamic table.
const NEWEST_ENTRY: &[u8] = &[0xbe];

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = payload.len() as u32;
    let head = [&length.to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream]].concat();
    [&head, payload].concat()
}

fn headers(stream: u8, block: &[&[u8]]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | END_STREAM, stream, &block.concat())
}

/// Encodes an HPACK string literal, without Huffman coding.
fn text(text: &str) -> Vec<u8> {
    let mut string = Vec::new();
    put_string(&mut string, text.bytes());
    string
}

fn preface_and_settings() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()
}

/// Feeds `chunks` to a rewriter. Returns its output, and whether it stopped parsing before the end
/// of the input.
fn rewrite<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> (Vec<u8>, bool) {
    let mut rewriter = AuthorityRewriter::default();
    let mut output = Vec::new();
    for chunk in chunks {
        if rewriter.stage == RewriteStage::Stopped {
            output.extend_from_slice(chunk);
            continue;
        }
        rewriter.feed(chunk);
        assert!(rewriter.input.len() < BLOCK_BYTES_MAX + chunk.len(), "too much input is buffered");
        output.extend(rewriter.output.split());
    }
    let stops = rewriter.stage == RewriteStage::Stopped;
    rewriter.stop();
    output.extend(rewriter.output.split());
    (output, stops)
}

#[test]
fn invalid_authorities_are_replaced_regardless_of_how_reads_split_them() {
    // The first block is in two frames, with padding and priority.
    let block = [REQUEST, AUTHORITY, &text("http://127.0.0.1:2379")].concat();
    let (one, two) = block.split_at(9);
    let padded = [&[3, 0, 0, 0, 0, 15][..], one, &[0; 3]].concat();
    let first = frame(HEADERS, PADDED | PRIORITY, 1, &padded);
    let second = frame(CONTINUATION, END_HEADERS, 1, two);
    let data = frame(DATA, END_STREAM, 1, b"some bytes, \x01 and not fields");
    let by_index = headers(3, &[REQUEST, NEWEST_ENTRY]);
    // This block has a table size update, and a never-indexed field whose name and value are
    // Huffman-coded.
    let name = [0x10, 0x88, 0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];
    let coded = [0x89, 0x41, 0xe9, 0x2b, 0x08, 0x2d, 0x9d, 0xcc, 0x42, 0xff];
    let third = headers(5, &[&[0x3f, 0xe1, 0x1f], REQUEST, &name, &coded]);
    let sent =
        [preface_and_settings(), first, second, data.clone(), by_index.clone(), third].concat();

    let block =
        [&[0, 0, 0, 0, 15][..], REQUEST, AUTHORITY, &text("http---127.0.0.1-2379")].concat();
    let first = frame(HEADERS, PRIORITY | END_HEADERS, 1, &block);
    let third = headers(5, &[&[0x3f, 0xe1, 0x1f], REQUEST, &name, &text("some-service")]);
    let expected = [preface_and_settings(), first, data, by_index, third].concat();

    assert_eq!(rewrite(sent.chunks(1)), (expected.clone(), false));
    for at in 0..=sent.len() {
        let (one, two) = sent.split_at(at);
        assert_eq!(rewrite([one, two]), (expected.clone(), false), "split at {at}");
    }
}

#[test]
fn parsing_stops_when_the_first_authority_is_valid() {
    let values = ["127.0.0.1:2379", "[::1]:2379", "etcd.example", "#initially=[a]"];
    for (authority, stops) in values.into_iter().zip([true, true, true, false]) {
        let block = [REQUEST, AUTHORITY, &text(authority)];
        assert_eq!(
            rewrite([&[preface_and_settings(), headers(1, &block)].concat()[..]]).1,
            stops,
            "{authority}"
        );
    }
    let invalid = [REQUEST, AUTHORITY, &text("not/one")].concat();
    let sent = [preface_and_settings(), headers(1, &[REQUEST]), headers(3, &[&invalid])].concat();
    assert_eq!(rewrite(sent.chunks(1)), (sent, true));
}

#[test]
fn other_protocols_pass_through_immediately() {
    for sent in [&b"GET / HTTP/1.1\r\n"[..], b"PUT", b"\x16\x03\x01", b"PRI * HTTP/1.1\r\n\r\n"] {
        assert_eq!(rewrite([sent]), (sent.to_vec(), true));
    }
    assert_eq!(rewrite([&b"PRI"[..]]), (b"PRI".to_vec(), false));
}

#[test]
fn large_blocks_are_reframed_and_oversized_ones_pass_through() {
    for (length, stops) in [(40_000, false), (BLOCK_BYTES_MAX, true)] {
        let block = [REQUEST, AUTHORITY, &text(&"/".repeat(length))].concat();
        let mut sent = [preface_and_settings(), frame(HEADERS, 0, 1, &[])].concat();
        for chunk in block.chunks(1_000) {
            sent.extend(frame(CONTINUATION, 0, 1, chunk));
        }
        sent.extend(frame(CONTINUATION, END_HEADERS, 1, &[]));
        let (output, has_stopped) = rewrite(sent.chunks(777));
        assert_eq!(has_stopped, stops);
        if stops {
            assert_eq!(output, sent);
            continue;
        }
        let block = [REQUEST, AUTHORITY, &text(&"-".repeat(length))].concat();
        let mut chunks = block.chunks(FRAME_BYTES_MAX);
        let mut chunk = || chunks.next().expect("the block has three chunks");
        let expected = [
            preface_and_settings(),
            frame(HEADERS, 0, 1, chunk()),
            frame(CONTINUATION, 0, 1, chunk()),
            frame(CONTINUATION, END_HEADERS, 1, chunk()),
        ];
        assert_eq!(output, expected.concat());
    }
}

#[test]
fn malformed_blocks_pass_unchanged() {
    let invalid = [REQUEST, AUTHORITY, &text("not/one")].concat();
    let blocks: [&[u8]; 6] = [
        &[0x41],
        &[0x41, 0x05, b'a'],
        &[0x41, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
        // Two Huffman-coded strings: one contains the EOS symbol, and the other is padded with
        // zeros.
        &[0x41, 0x84, 0xff, 0xff, 0xff, 0xff],
        &[0x41, 0x81, 0x00],
        &[0xff],
    ];
    for block in blocks {
        let first = [preface_and_settings(), headers(1, &[&invalid, block])].concat();
        assert_eq!(rewrite([&first[..]]), (first.clone(), true), "{block:x?}");
    }
    // The padding is too long, the priority is too short, or another frame interrupts the block.
    let frames = [
        frame(HEADERS, END_HEADERS | PADDED, 1, &[9, 0, 0]),
        frame(HEADERS, END_HEADERS | PADDED, 1, &[]),
        frame(HEADERS, END_HEADERS | PRIORITY, 1, &[0, 0, 0, 0]),
        [frame(HEADERS, 0, 1, &invalid), frame(DATA, 0, 1, &[])].concat(),
        [frame(HEADERS, 0, 1, &invalid), frame(CONTINUATION, END_HEADERS, 3, &[])].concat(),
    ];
    for frames in frames {
        let sent = [preface_and_settings(), frames].concat();
        assert_eq!(rewrite([&sent[..]]), (sent.clone(), true));
    }
}

#[test]
fn random_bytes_give_the_same_result_regardless_of_how_reads_split_them() {
    let mut seeded = fastrand::Rng::with_seed(1);
    let mut random = move |below: usize| seeded.usize(..below);
    let invalid = headers(1, &[REQUEST, AUTHORITY, &text("not/one")]);
    for _ in 0..20_000 {
        let mut sent = [preface_and_settings(), invalid.clone()].concat();
        for _ in 0..random(4) {
            let payload: Vec<u8> = (0..random(40)).map(|_| random(256) as u8).collect();
            let kind = [HEADERS, HEADERS, CONTINUATION, DATA][random(4)];
            sent.extend(frame(kind, random(256) as u8, 1, &payload));
        }
        for _ in 0..random(3) {
            let at = PREFACE.len() + random(sent.len() - PREFACE.len());
            sent[at] = random(256) as u8;
        }
        let (whole, _) = rewrite([&sent[..]]);
        let (chunked, _) = rewrite(sent.chunks(1 + random(20)));
        assert_eq!(whole, chunked, "{sent:x?}");
    }
}

#[test]
fn huffman_decoding_matches_rfc_7541() {
    // Two examples from RFC 7541 (C.4.1, C.6.3), and one with long codes.
    let coded = [
        (&b"\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"[..], &b"www.example.com"[..]),
        (
            b"\xad\x94\xe7\x82\x1d\xd7\xf2\xe6\xc7\xb3\x35\xdf\xdf\xcd\x5b\x39\x60\xd5\xaf\x27\
              \x08\x7f\x36\x72\xc1\xab\x27\x0f\xb5\x29\x1f\x95\x87\x31\x60\x65\xc0\x03\xed\x4e\
              \xe5\xb1\x06\x3d\x50\x07",
            b"foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1",
        ),
        (
            b"\x94\x1f\xff\xf1\xff\xff\xe1\xff\xfc\x3f\xff\xff\xfc\xff\xff\xff\xcf\xff\xff\xbb\xdf",
            b"a\xff\xff\xff\xff\xff\xffz",
        ),
    ];
    for (mut coded, text) in coded {
        let string = take_string(&mut coded).and_then(|sent| sent.decode());
        assert_eq!(string.as_deref(), Some(text));
    }
    // The Huffman code is complete, with one symbol for each byte value and one for EOS.
    let code_space = |(bits, &codes): (usize, &u32)| u64::from(codes) << (30 - bits);
    assert_eq!(CODE_COUNTS.iter().enumerate().map(code_space).sum::<u64>(), 1 << 30);
    assert_eq!(CODE_COUNTS.iter().sum::<u32>(), 257);
}

#[tokio::test]
async fn buffered_bytes_are_delivered_at_eof() {
    let sent =
        [preface_and_settings(), headers(1, &[REQUEST, AUTHORITY, &text("a/b")]), vec![0, 0, 1]]
            .concat();
    for at in 0..sent.len() {
        let (one, two) = sent.split_at(at);
        let mut read = Vec::new();
        let size = AuthorityFixer::new(one.chain(two))
            .read_to_end(&mut read)
            .await
            .expect("the read succeeds");
        assert_eq!((&read, size), (&rewrite([&sent[..]]).0, sent.len()));
    }
}

/// Starts a server that responds to each request with the request's `:authority`.
async fn serve_authorities(stop: watch::Receiver<bool>) -> SocketAddr {
    let urls = Urls::parse(&["http://127.0.0.1:0"]).expect("the URL is valid");
    let bound = BoundSockets::bind(&urls, PortSharing::Exclusive)
        .await
        .and_then(BoundSockets::listen)
        .expect("a port is free");
    let address = bound.address().expect("the socket is bound");
    let echo =
        |uri: Uri| async move { uri.authority().map(ToString::to_string).unwrap_or_default() };
    let service = for_all_clients(Router::new().fallback(echo));
    tokio::spawn(bound.serve_routers(
        service,
        ConnectionThreads::on_current_runtime(),
        Options::PEERS,
        stop,
        Duration::ZERO,
    ));
    address
}

/// Skips frames until one of these kinds arrives, and returns its kind and payload.
async fn read_frame_of_kind(kinds: [u8; 2], stream: &mut TcpStream) -> (u8, Vec<u8>) {
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.expect("the frame arrives");
        let frame = FrameHeader::parse(&head).expect("the frame header is complete");
        let mut payload = vec![0; frame.length];
        stream.read_exact(&mut payload).await.expect("the frame arrives");
        if kinds.contains(&frame.kind) {
            return (frame.kind, payload);
        }
    }
}

#[tokio::test]
async fn requests_with_an_invalid_authority_are_served() {
    let (_stop, stopped) = watch::channel(false);
    let address = serve_authorities(stopped).await;
    let endpoint = format!("http://{address}");
    for (name, sanitized) in [
        (endpoint.as_str(), endpoint.replace([':', '/'], "-").as_str()),
        ("some/service", "some-service"),
        ("some%2Fservice", "some-2Fservice"),
        ("127.0.0.1:2379", "127.0.0.1:2379"),
    ] {
        let mut stream = TcpStream::connect(address).await.expect("the server accepts");
        stream.write_all(&preface_and_settings()).await.expect("the write succeeds");
        let full = headers(1, &[REQUEST, AUTHORITY, &text(name)]);
        let by_index = headers(3, &[REQUEST, NEWEST_ENTRY]);
        for request in [full, by_index] {
            stream.write_all(&request).await.expect("the write succeeds");
            let (kind, payload) = read_frame_of_kind([DATA, RST_STREAM], &mut stream).await;
            assert_eq!((kind, String::from_utf8_lossy(&payload)), (DATA, sanitized.into()));
        }
    }
}
