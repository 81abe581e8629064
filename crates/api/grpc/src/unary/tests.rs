use std::convert::Infallible;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderName};
use bytes::{Buf, BufMut, Bytes};
use futures_util::{FutureExt, stream};
use http_body_util::BodyExt;
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message};
use proto::etcdserverpb::{PutRequest, ResponseHeader, TxnRequest};
use proto::spliced::RangeResponse;
use services::ConnectionBudget;
use tonic::{Code, Status};

use super::{
    COPIED_RANGE_BYTES_MAX, MessageAssembler, check_encoding, decode, range_response, read_message,
    response,
};

const BYTES_MAX: usize = 100;

/// Returns a request body that yields these frames.
fn body(frames: &[&[u8]]) -> Body {
    let frames: Vec<_> = frames.iter().map(|frame| Bytes::copy_from_slice(frame)).collect();
    Body::from_stream(stream::iter(frames.into_iter().map(Ok::<_, Infallible>)))
}

fn put() -> PutRequest {
    PutRequest { key: "key".into(), value: "a value".into(), lease: 7, ..PutRequest::default() }
}

fn framed(message: &impl Message) -> Vec<u8> {
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).expect("it is short");
    [&[0][..], &length.to_be_bytes(), &message].concat()
}

fn read(frames: &[&[u8]]) -> Result<PutRequest, (Code, String)> {
    let budget = ConnectionBudget::default();
    let read = read_message(body(frames), BYTES_MAX, &budget).now_or_never();
    let read = read.expect("all frames are there").and_then(|(message, _)| decode(message));
    read.map_err(|status: Status| (status.code(), status.message().to_owned()))
}

#[test]
fn a_message_is_read_from_any_number_of_frames() {
    let whole = framed(&put());
    assert_eq!(read(&[&whole]), Ok(put()));
    assert_eq!(read(&[&whole, b""]), Ok(put()));
    for at in 0..whole.len() {
        let (head, tail) = whole.split_at(at);
        assert_eq!(read(&[head, tail]), Ok(put()), "cut at {at}");
    }
    let bytes: Vec<&[u8]> = whole.chunks(1).collect();
    assert_eq!(read(&bytes), Ok(put()));
}

#[test]
fn bytes_after_a_message_are_not_stored() {
    let mut message = MessageAssembler::default();
    let whole = framed(&put());
    message.push(whole.clone().into(), BYTES_MAX).expect("it is short");
    for _ in 0..3 {
        message.push(vec![0; BYTES_MAX].into(), BYTES_MAX).expect("it is not part of the message");
    }
    assert_eq!(message.bytes, whole);
    assert_eq!(read(&[&whole, &whole]), Ok(put()));
}

#[test]
fn a_body_without_a_complete_message_is_rejected() {
    let refused = |frame: &[u8]| read(&[frame]).expect_err("it is refused");
    let whole = framed(&put());
    assert_eq!(refused(b""), (Code::Internal, "Missing request message.".to_owned()));
    assert_eq!(refused(&whole[..3]), (Code::Internal, "Missing request message.".to_owned()));
    assert_eq!(refused(&whole[..9]), (Code::Internal, "unexpected EOF".to_owned()));
    let mut compressed = whole.clone();
    compressed[0] = 1;
    let (code, text) = refused(&compressed);
    assert_eq!(code, Code::Internal);
    assert_eq!(text, "grpc: compressed flag set with identity or empty encoding");
    let (code, text) = refused(&[0, 0, 0, 0, 2, 0xff, 0xff]);
    assert_eq!(code, Code::Internal);
    assert!(text.starts_with("grpc: error unmarshalling request: "), "{text}");
}

/// Decoding very deep nesting would overflow the stack. Shallower transactions are accepted here,
/// and their operation count is checked later.
#[test]
fn a_too_deeply_nested_transaction_is_rejected() {
    let embed = |tag: u32, message: &Vec<u8>| {
        let mut bytes = Vec::new();
        prost::encoding::bytes::encode(tag, message, &mut bytes);
        bytes
    };
    let read = |levels: usize| {
        let txn = (0..levels).fold(Vec::new(), |txn, _| embed(2, &embed(4, &txn)));
        let length = u32::try_from(txn.len()).expect("it is short");
        let frame = [&[0][..], &length.to_be_bytes(), &txn].concat();
        let budget = ConnectionBudget::default();
        let read = read_message(body(&[&frame]), usize::MAX, &budget);
        let read = read.now_or_never().expect("all frames are there");
        let read = read.and_then(|(message, _)| decode::<TxnRequest>(message));
        read.map_err(|status: Status| (status.code(), status.message().to_owned()))
    };
    for levels in [49, 50, 100, 128] {
        assert!(read(levels).is_ok(), "{levels}");
    }
    let (code, text) = read(10_000).expect_err("it is refused");
    assert_eq!(code, Code::Internal);
    assert!(text.starts_with("grpc: error unmarshalling request: "), "{text}");
}

#[test]
fn an_oversized_message_is_rejected_from_its_prefix_alone() {
    let (code, text) = read(&[&[0, 0xff, 0xff, 0xff, 0xff]]).expect_err("it is too large");
    assert_eq!(code, Code::ResourceExhausted);
    assert_eq!(text, "grpc: received message larger than max (4294967295 vs. 100)");
    let largest = PutRequest { key: vec![b'k'; BYTES_MAX - 2].into(), ..PutRequest::default() };
    assert_eq!(largest.encoded_len(), BYTES_MAX);
    assert_eq!(read(&[&framed(&largest)]), Ok(largest));
}

#[test]
fn a_response_is_one_message_followed_by_an_ok_status() {
    let response = response(&put()).expect("it is short");
    assert_eq!(response.headers()["content-type"], "application/grpc");
    assert!(!response.body().is_end_stream());
    let collected = response.into_body().collect().now_or_never().expect("it is all there");
    let collected = collected.expect("it does not fail");
    assert_eq!(collected.trailers().expect("they end it")["grpc-status"], "0");
    assert_eq!(collected.to_bytes(), framed(&put()));
}

#[test]
fn a_chunked_range_has_the_same_encoding() {
    for records in [0, 1, 40, 60, 5000] {
        let kvs = (0..records).map(|at| vec![7; 300 + at % 100]).collect();
        let header = Some(ResponseHeader { revision: 300, ..ResponseHeader::default() });
        let message = RangeResponse { header, kvs, more: true, count: 1 << 40 };
        let expected = framed(&message);
        assert_eq!(expected.len() > COPIED_RANGE_BYTES_MAX, records >= 60, "{records}");
        let collected = range_response(message).expect("it is short").into_body().collect();
        let collected = collected.now_or_never().expect("it is all there");
        assert_eq!(collected.expect("it does not fail").to_bytes(), expected);
    }
}

/// A message that exceeds the response size limit.
#[derive(Debug)]
struct OversizedMessage;

impl Message for OversizedMessage {
    fn encode_raw(&self, _: &mut impl BufMut) {
        panic!("it is not to be encoded");
    }

    fn merge_field(
        &mut self,
        _: u32,
        _: WireType,
        _: &mut impl Buf,
        _: DecodeContext,
    ) -> Result<(), DecodeError> {
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        1 << 31
    }

    fn clear(&mut self) {}
}

#[test]
fn an_oversized_response_is_rejected() {
    let refused = response(&OversizedMessage).err().expect("it is too long");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    let text = "grpc: trying to send message larger than max (2147483648 vs. 2147483647)";
    assert_eq!(refused.message(), text);
}

#[test]
fn compressed_requests_are_rejected() {
    let headers = |encoding: &str| {
        let encoding = encoding.parse().expect("it is a header's value");
        HeaderMap::from_iter([(HeaderName::from_static("grpc-encoding"), encoding)])
    };
    assert!(check_encoding(&HeaderMap::new()).is_ok());
    assert!(check_encoding(&headers("identity")).is_ok());
    let status = check_encoding(&headers("gzip")).expect_err("it is compressed");
    assert_eq!(status.code(), Code::Unimplemented);
    assert!(status.message().ends_with("grpc-encoding \"gzip\""), "{}", status.message());
}
