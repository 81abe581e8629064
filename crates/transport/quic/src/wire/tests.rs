//! Tests the encoding and decoding of Raft messages (frames), and of the hello message with which a
//! member identifies itself.

use bytes::Bytes;
use links::PeerHello;
use units::{ClusterId, NodeId};

use super::write_hello;
use super::{COPIED_BYTES_MAX, HELLO, RecordDecoder, read_hello, write_batch};

fn decode_chunk(decoder: &mut RecordDecoder, chunk: &[u8]) -> Result<Vec<Bytes>, String> {
    let mut decoded = Vec::new();
    let chunk = Bytes::copy_from_slice(chunk);
    decoder.decode(chunk, |record| decoded.push(record)).map_err(|error| error.to_string())?;
    Ok(decoded)
}

#[test]
fn frames_round_trip_for_any_chunk_size() {
    let large = vec![7; COPIED_BYTES_MAX + 1];
    let frames: Vec<Bytes> =
        [&b"one"[..], b"", b"three", &large, b"", b"six"].map(Bytes::copy_from_slice).into();
    let written: Vec<u8> = write_batch(frames.clone()).concat();
    for size in [1, 2, 3, 4, 5, 7, 11, 4096, COPIED_BYTES_MAX, written.len()] {
        let mut decoder = RecordDecoder::new(large.len());
        let mut read = Vec::new();
        for chunk in written.chunks(size) {
            read.extend(decode_chunk(&mut decoder, chunk).expect("the encoding is valid"));
        }
        assert!(read == frames, "in chunks of {size}");
    }
}

#[test]
fn an_oversized_frame_is_rejected_before_its_content_arrives() {
    for split_at in 1..4 {
        let mut decoder = RecordDecoder::new(8);
        let length = 9_u32.to_be_bytes();
        assert_eq!(decode_chunk(&mut decoder, &length[..split_at]), Ok(vec![]));
        let error = decode_chunk(&mut decoder, &length[split_at..]).expect_err("oversized");
        assert_eq!(error, "a record is too long");
    }
}

#[test]
fn a_hello_round_trips_and_invalid_ones_are_rejected() {
    let urls = vec!["quic://a:1".to_owned(), "quic://b:2".to_owned()];
    let hello = PeerHello { cluster: ClusterId(1), from: NodeId(2), to: NodeId(3), urls };
    let written = write_hello(&hello, 4);
    assert_eq!(written[0], HELLO);
    let mut decoder = RecordDecoder::new(1024);
    let record = decode_chunk(&mut decoder, &written[1..]).expect("a valid record").remove(0);
    let (read, incarnation) = read_hello(record.clone()).expect("the encoding is valid");
    assert_eq!((read, incarnation), (hello, 4));
    for length in 0..32 {
        read_hello(record.slice(..length)).expect_err("the hello is truncated");
    }
    read_hello(Bytes::from(vec![0; 32])).expect_err("an ID must not be 0");
    read_hello(Bytes::from(vec![255; 33])).expect_err("the URLs are not valid UTF-8");
}
