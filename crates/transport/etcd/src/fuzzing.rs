//! Entry points for fuzzing this crate's parsers.

use axum::http::StatusCode;
use bytes::Bytes;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use crate::connection::HttpReply;
use crate::stream::{StreamDecoder, StreamKind};
use crate::{message, rpc};

/// Decodes `chunks` in the format of each of etcd's two Raft streams. Returns, for each format, the
/// frames that were decoded before the first error.
pub fn decode_frames(
    chunks: &[&[u8]],
    from: NodeId,
    to: NodeId,
    bytes_max: usize,
) -> [Vec<Bytes>; 2] {
    StreamKind::ALL.map(|kind| {
        let mut decoder = StreamDecoder::new(kind, from, to, bytes_max);
        let mut frames = Vec::new();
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

/// Decodes `body` as etcd's response to `rpc`, first with status 200 and then with status 404.
pub fn decode_response(rpc: PeerRequest, body: &Bytes) -> Option<PeerResponse> {
    let mut statuses = [StatusCode::OK, StatusCode::NOT_FOUND].into_iter();
    statuses.find_map(|status| rpc::decode_response(rpc, &HttpReply { status, body: body.clone() }))
}
