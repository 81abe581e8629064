use super::super::frame::{self, FrameHeader, flag, kind};
use super::{CallFailure, Connection, Event, PREFACE, StreamId, WINDOW_BYTES, framed};

/// `grpc-status: 0`, as an HPACK literal without indexing.
const OK: &[u8] = b"\x00\x0bgrpc-status\x010";

/// An [`Event`] that owns its data.
#[derive(Debug, Eq, PartialEq)]
enum OwnedEvent {
    Message(u64, Vec<u8>),
    Ended(u64, Result<(), CallFailure>),
}

fn connection() -> Connection {
    let mut connection = Connection::new("host".to_owned());
    let out = connection.streams.unsent();
    assert!(out.starts_with(PREFACE));
    out.clear();
    connection
}

fn receive(connection: &mut Connection, bytes: &[u8]) -> Vec<OwnedEvent> {
    let mut seen = Vec::new();
    let result = connection.receive(bytes, &mut |event, _| {
        seen.push(match event {
            Event::Message { token, body } => OwnedEvent::Message(token, body.to_vec()),
            Event::Ended { token, result } => OwnedEvent::Ended(token, result),
        });
    });
    assert_eq!(result, Ok(()));
    seen
}

/// Removes and parses the frames that are queued for sending.
fn sent_frames(connection: &mut Connection) -> Vec<(FrameHeader, Vec<u8>)> {
    let out = std::mem::take(connection.streams.unsent());
    let mut frames = Vec::new();
    let mut rest = &out[..];
    while let Some(header) = FrameHeader::parse(rest) {
        let (frame, tail) = rest.split_at(frame::HEADER_LEN + header.len);
        frames.push((header, frame[frame::HEADER_LEN..].to_vec()));
        rest = tail;
    }
    frames
}

fn message(body: &[u8]) -> Vec<u8> {
    [&[0], &(body.len() as u32).to_be_bytes()[..], body].concat()
}

/// Encodes the frames of a successful response with one message.
fn response(stream: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write(&mut bytes, kind::HEADERS, flag::END_HEADERS, stream, &[0x88]);
    for chunk in message(body).chunks(frame::PAYLOAD_MAX) {
        frame::write(&mut bytes, kind::DATA, 0, stream, chunk);
    }
    let flags = flag::END_HEADERS | flag::END_STREAM;
    frame::write(&mut bytes, kind::HEADERS, flags, stream, OK);
    bytes
}

#[test]
fn a_unary_call_sends_its_request_and_receives_its_response() {
    let mut connection = connection();
    let request = framed(&proto::etcdserverpb::PutRequest { key: "k".into(), ..<_>::default() });
    connection.streams.call("/a", &request, 7);
    let frames = sent_frames(&mut connection);
    let kinds: Vec<_> = frames.iter().map(|(header, _)| (header.kind, header.flags)).collect();
    assert_eq!(kinds, [(kind::HEADERS, flag::END_HEADERS), (kind::DATA, flag::END_STREAM)]);
    assert_eq!(frames[1].1, message(b"\x0a\x01k"));
    let seen = receive(&mut connection, &response(1, b"yes"));
    assert_eq!(seen, [OwnedEvent::Message(7, b"yes".to_vec()), OwnedEvent::Ended(7, Ok(()))]);
}

#[test]
fn bytes_may_arrive_one_at_a_time() {
    let mut connection = connection();
    connection.streams.call("/a", &message(b""), 1);
    let body = vec![b'x'; 40_000];
    let mut seen = Vec::new();
    for byte in response(1, &body) {
        seen.extend(receive(&mut connection, &[byte]));
    }
    assert_eq!(seen, [OwnedEvent::Message(1, body), OwnedEvent::Ended(1, Ok(()))]);
}

#[test]
fn messages_are_reassembled_across_frame_boundaries() {
    let mut connection = connection();
    connection.streams.open("/a", &message(b""), 1);
    let all = [message(b"one"), message(b"two"), message(b"three")].concat();
    let mut seen = Vec::new();
    for chunk in [&all[..20], &all[20..]] {
        let mut bytes = Vec::new();
        frame::write(&mut bytes, kind::DATA, 0, 1, chunk);
        seen.extend(receive(&mut connection, &bytes));
    }
    let expected =
        [&b"one"[..], b"two", b"three"].map(|body| OwnedEvent::Message(1, body.to_vec()));
    assert_eq!(seen, expected);
}

#[test]
fn failed_calls_report_the_grpc_status_reset_or_http_status() {
    let mut connection = connection();
    for token in 0..3 {
        connection.streams.call("/a", &message(b""), token);
    }
    let mut bytes = Vec::new();
    let flags = flag::END_HEADERS | flag::END_STREAM;
    let trailers = b"\x00\x0bgrpc-status\x0214\x00\x0cgrpc-message\x04gone";
    frame::write(&mut bytes, kind::HEADERS, flags, 1, trailers);
    frame::write(&mut bytes, kind::RST_STREAM, 0, 3, &8_u32.to_be_bytes());
    frame::write(&mut bytes, kind::HEADERS, flags, 5, &[0x8d]);
    let reasons: Vec<String> = receive(&mut connection, &bytes)
        .into_iter()
        .map(|seen| match seen {
            OwnedEvent::Ended(_, Err(failure)) => failure.to_string(),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(reasons[0], "gone (gRPC code 14)");
    assert_eq!(reasons[1], "reset by the server, code Some(8)");
    assert_eq!(reasons[2], "HTTP status 404");
}

#[test]
fn headers_may_be_continued_and_padded() {
    let mut connection = connection();
    connection.streams.call("/a", &message(b""), 1);
    let mut bytes = Vec::new();
    let padded = [&[2], &OK[..4], &[0, 0]].concat();
    let flags = flag::END_STREAM | flag::PADDED;
    frame::write(&mut bytes, kind::HEADERS, flags, 1, &padded);
    frame::write(&mut bytes, kind::CONTINUATION, flag::END_HEADERS, 1, &OK[4..]);
    assert_eq!(receive(&mut connection, &bytes), [OwnedEvent::Ended(1, Ok(()))]);
}

#[test]
fn sending_is_blocked_until_both_flow_control_windows_open() {
    let mut connection = connection();
    let large = message(&[b'x'; 100_000]);
    connection.streams.call("/a", &large, 1);
    let data = |frames: &[(FrameHeader, Vec<u8>)]| -> Vec<u8> {
        frames.iter().filter(|(header, _)| header.kind == kind::DATA).fold(
            Vec::new(),
            |mut all, (_, payload)| {
                all.extend_from_slice(payload);
                all
            },
        )
    };
    let first = data(&sent_frames(&mut connection));
    assert_eq!(first.len(), 65_535);
    let mut bytes = Vec::new();
    frame::write(&mut bytes, kind::WINDOW_UPDATE, 0, 0, &1_000_000_u32.to_be_bytes());
    receive(&mut connection, &bytes);
    assert!(data(&sent_frames(&mut connection)).is_empty());
    bytes.clear();
    // This setting also changes the windows of open streams.
    let setting = [0, 4, 0, 1, 0xff, 0xff];
    frame::write(&mut bytes, kind::SETTINGS, 0, 0, &setting);
    receive(&mut connection, &bytes);
    let frames = sent_frames(&mut connection);
    assert_eq!([first, data(&frames)].concat(), large);
    assert!(frames.last().is_some_and(|(header, _)| header.has(flag::END_STREAM)));
    assert!(frames.iter().any(|(header, _)| header.kind == kind::SETTINGS));
}

#[test]
fn a_stream_sends_messages_only_until_it_ends() {
    let mut connection = connection();
    let stream = connection.streams.open("/a", &message(b"1"), 1);
    connection.streams.send(stream, &message(b"2"));
    assert_eq!(sent_frames(&mut connection).len(), 3);
    receive(&mut connection, &response(1, b""));
    connection.streams.send(StreamId(1), &message(b"3"));
    assert_eq!(sent_frames(&mut connection), []);
}

#[test]
fn pings_are_acknowledged_and_receive_windows_are_replenished() {
    let mut connection = connection();
    connection.streams.open("/a", &message(b""), 1);
    sent_frames(&mut connection);
    let mut bytes = Vec::new();
    frame::write(&mut bytes, kind::PING, 0, 0, b"12345678");
    let chunk = message(&[0; frame::PAYLOAD_MAX - 5]);
    for _ in 0..WINDOW_BYTES as usize / 2 / frame::PAYLOAD_MAX {
        frame::write(&mut bytes, kind::DATA, 0, 1, &chunk);
    }
    receive(&mut connection, &bytes);
    let frames = sent_frames(&mut connection);
    assert_eq!((frames[0].0.kind, frames[0].0.flags), (kind::PING, flag::ACK));
    let granted: Vec<_> = frames[1..].iter().map(|(header, _)| header.stream).collect();
    assert_eq!(granted, [0, 1]);
    assert_eq!(frames[1].1, (WINDOW_BYTES / 2).to_be_bytes());
}

#[test]
fn malformed_frames_break_the_connection() {
    let is_rejected = |kind, flags, payload: &[u8]| {
        let mut connection = connection();
        connection.streams.call("/a", &message(b""), 1);
        let mut bytes = Vec::new();
        frame::write(&mut bytes, kind, flags, 1, payload);
        connection.receive(&bytes, &mut |_, _| {}).is_err()
    };
    assert!(is_rejected(kind::GOAWAY, 0, &[0; 8]));
    assert!(is_rejected(kind::DATA, 0, &[1, 0, 0, 0, 0]));
    assert!(is_rejected(kind::DATA, flag::PADDED, &[9]));
    assert!(is_rejected(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, &[0xbe]));
    assert!(is_rejected(kind::CONTINUATION, flag::END_HEADERS, &[]));
    assert!(is_rejected(kind::SETTINGS, 0, &[1]));
}
