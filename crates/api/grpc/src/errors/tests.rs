use bytes::{Bytes, BytesMut};
use http_body_util::Full;
use tonic::codec::{Codec, Streaming};
use tonic::{Code, Status};

use super::to_etcd_status;

/// Returns the error that tonic reports for a message with this body.
async fn tonic_error(body: &'static [u8], limit: usize) -> Status {
    let mut framed = BytesMut::from(&[0][..]);
    framed.extend_from_slice(&u32::try_from(body.len()).expect("it is short").to_be_bytes());
    framed.extend_from_slice(body);
    let decoder =
        tonic_prost::ProstCodec::<(), proto::etcdserverpb::PutRequest>::default().decoder();
    let body = Full::new(Bytes::from(framed));
    let mut messages = Streaming::new_request(decoder, body, None, Some(limit));
    messages.message().await.expect_err("it is refused")
}

#[tokio::test]
async fn tonic_errors_are_translated() {
    let status = to_etcd_status(tonic_error(&[0; 100], 64).await);
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(status.message(), "grpc: received message larger than max (100 vs. 64)");
    let status = to_etcd_status(tonic_error(&[0xff; 100], 128).await);
    assert_eq!(status.code(), Code::Internal);
    assert!(
        status.message().starts_with("grpc: error unmarshalling request: "),
        "{}",
        status.message()
    );
}

#[test]
fn other_statuses_are_not_translated() {
    for status in [
        Status::out_of_range("etcdserver: mvcc: required revision has been compacted"),
        Status::internal("x"),
        Status::unimplemented("RangeStream does not support revision filters"),
    ] {
        let code = status.code();
        let text = status.message().to_owned();
        let same = to_etcd_status(status);
        assert_eq!((same.code(), same.message()), (code, text.as_str()));
    }
}
