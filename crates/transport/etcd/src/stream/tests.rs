//! Tests the encoding and the incremental decoding of etcd's two Raft streams.

use super::*;

const BYTES_MAX: usize = 100;

fn append(previous: u64, count: u64, commit: u64) -> Message {
    let entry = |index| Entry { term: Some(3), index: Some(index), ..Entry::default() };
    Message {
        r#type: Some(MessageType::MsgApp as i32),
        to: Some(1),
        from: Some(2),
        term: Some(3),
        log_term: Some(3),
        index: Some(previous),
        entries: (1..=count).map(|offset| entry(previous + offset)).collect(),
        commit: Some(commit),
        ..Message::default()
    }
}

/// Encodes an append in the short form that etcd uses when it continues the previous one.
fn encode_continuation(append: &Message) -> Bytes {
    let mut record = vec![CONTINUATION];
    record.put_u64(append.entries.len() as u64);
    for entry in &append.entries {
        record.put_u64(entry.encoded_len() as u64);
        record.extend(entry.encode_to_vec());
    }
    record.put_u64(append.commit());
    record.into()
}

fn messages() -> Vec<Message> {
    vec![append(5, 2, 4), append(7, 3, 5), append(10, 0, 10), append(20, 0, 10), append(20, 1, 20)]
}

fn encode_stream(kind: StreamKind) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (position, message) in messages().iter().enumerate() {
        let continues = kind == StreamKind::Appends && [1, 2, 4].contains(&position);
        let full = kind.encode_record(&message.encode_to_vec());
        bytes.extend(kind.keep_alive());
        bytes.extend(if continues { encode_continuation(message) } else { full });
    }
    bytes
}

fn decode_stream(
    kind: StreamKind,
    bytes: &[u8],
    chunk: usize,
) -> Result<Vec<Message>, &'static str> {
    let mut decoder = StreamDecoder::new(kind, NodeId(2), NodeId(1), BYTES_MAX);
    let mut messages = Vec::new();
    for chunk in bytes.chunks(chunk) {
        decoder.push(chunk);
        while let Some(message) = decoder.poll()? {
            messages.push(message);
        }
        assert!(decoder.buffer.len() <= BYTES_MAX + U64_BYTES);
    }
    Ok(messages)
}

#[test]
fn both_streams_are_decoded_in_chunks_of_any_size() {
    for kind in StreamKind::ALL {
        let bytes = encode_stream(kind);
        for chunk_bytes in 1..=bytes.len() {
            assert_eq!(
                decode_stream(kind, &bytes, chunk_bytes),
                Ok(messages()),
                "{kind:?} in chunks of {chunk_bytes} bytes"
            );
        }
    }
}

#[test]
fn records_match_etcds_wire_format() {
    assert_eq!(StreamKind::Messages.encode_record(b"m"), &b"\0\0\0\0\0\0\0\x01m"[..]);
    assert_eq!(StreamKind::Appends.encode_record(b"m"), &b"\x02\0\0\0\0\0\0\0\x01m"[..]);
    assert_eq!(StreamKind::Appends.keep_alive(), &b"\0"[..]);
}

#[test]
fn lengths_and_counts_above_the_limit_are_rejected_before_their_content_arrives() {
    let length = (BYTES_MAX as u64 + 1).to_be_bytes();
    let count = (ENTRIES_MAX as u64 + 1).to_be_bytes();
    assert_eq!(decode_stream(StreamKind::Messages, &length, 1), Err(TOO_LONG));
    for bytes in [
        [&[FULL_APPEND][..], &length[..]].concat(),
        [&[CONTINUATION][..], &count[..]].concat(),
        // Each entry is below the limit, but their total is not.
        encode_continuation(&append(0, BYTES_MAX as u64, 0)).to_vec(),
    ] {
        assert_eq!(decode_stream(StreamKind::Appends, &bytes, 1), Err(TOO_LONG));
    }
}

#[test]
fn an_unknown_record_type_and_an_overflowing_index_are_rejected() {
    assert!(decode_stream(StreamKind::Appends, &[3], 1).is_err());
    let mut bytes =
        StreamKind::Appends.encode_record(&append(u64::MAX, 0, 0).encode_to_vec()).to_vec();
    bytes.extend(encode_continuation(&append(0, 1, 0)));
    assert!(decode_stream(StreamKind::Appends, &bytes, 1).is_err());
}

#[test]
fn a_corrupted_stream_decodes_the_same_for_any_chunk_size() {
    let mut random = fastrand::Rng::with_seed(1);
    for kind in StreamKind::ALL {
        let full = encode_stream(kind);
        for _ in 0..3000 {
            let mut bytes = full.clone();
            for _ in 0..random.usize(1..4) {
                let position = random.usize(..bytes.len());
                bytes[position] = if random.bool() { random.u8(..4) } else { random.u8(..) };
            }
            let unchunked = decode_stream(kind, &bytes, bytes.len());
            assert_eq!(decode_stream(kind, &bytes, random.usize(1..20)), unchunked);
        }
    }
}
