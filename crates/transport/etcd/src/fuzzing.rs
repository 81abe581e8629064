//! The parsers of this crate, for fuzzing.

use axum::http::StatusCode;
use bytes::Bytes;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use crate::connection::HttpReply;
use crate::stream::{StreamDecoder, StreamKind};
use crate::{message, rpc};

/// The frames before the first error, for each kind of stream that could consist of these chunks.
pub fn decode_frames(
    chunks: &[&[u8]],
    from: NodeId,
    to: NodeId,
    bytes_max: usize,
) -> [Vec<Bytes>; 2] {
    StreamKind::ALL.map(|kind| {
        let (mut decoder, mut frames) = (StreamDecoder::new(kind, from, to, bytes_max), Vec::new());
        for chunk in chunks {
            decoder.push(chunk);
            while let Some(polled) = decoder.poll().transpose() {
                let Ok((_, frame)) = polled.and_then(message::to_frame) else { return frames };
                frames.push(frame);
            }
        }
        frames
    })
}

/// The answer in the body of etcd's response, if that has either succeeded or failed.
pub fn decode_response(rpc: PeerRequest, body: &Bytes) -> Option<PeerResponse> {
    let mut statuses = [StatusCode::OK, StatusCode::NOT_FOUND].into_iter();
    statuses.find_map(|status| rpc::decode_response(rpc, &HttpReply { status, body: body.clone() }))
}
