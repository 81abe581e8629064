//! Sends gRPC calls with arbitrary bytes as the message, so that tests can send malformed requests.

use std::future::poll_fn;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http::Request;
use tonic::{Code, Response, Status};

/// The size of gRPC's message prefix: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Sends one message, and returns the first response message.
pub(crate) async fn send<S>(
    mut channel: S,
    path: &str,
    encoding: &str,
    message: &[u8],
) -> Result<Response<Vec<u8>>, Status>
where
    S: GrpcService<Body, ResponseBody: tonic::codegen::Body<Data = Bytes, Error = Status>>,
{
    let to_status = |error: S::Error| Status::from_error(error.into());
    let length = u32::try_from(message.len()).expect("tests send less than 4 GiB");
    let framed = [&[u8::from(encoding != "identity")], &length.to_be_bytes()[..], message].concat();
    let request = Request::post(path)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-encoding", encoding)
        .body(Body::new(Full::new(Bytes::from(framed))));
    poll_fn(|context| channel.poll_ready(context)).await.map_err(to_status)?;
    let (head, body) =
        channel.call(request.expect("the path is valid")).await.map_err(to_status)?.into_parts();
    let body = body.collect().await?;
    match Status::from_header_map(body.trailers().unwrap_or(&head.headers)) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(Response::new(body.to_bytes().get(PREFIX_BYTES..).unwrap_or_default().to_vec())),
    }
}
