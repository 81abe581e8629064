//! Support for one-way connectivity: a member that cannot dial a peer sends its Raft messages
//! (frames) over a connection that the peer has opened.
//!
//! Each member keeps a `ReverseFrames` call open on its RPC connection to every peer. The peer
//! sends frames in the response stream, but only while its own outgoing connections fail. Each
//! batch is labeled with its lane.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use links::ConnectionSource;
use tokio::time::sleep;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tracing::debug;
use transport::Lane;

use crate::dial;
use crate::link::{GrpcLink, GrpcPeers, admit, message_bytes_max, with_hello};
use crate::wire::generated::peer_client::PeerClient;
use crate::wire::generated::{Empty, LaneBatch};

/// The retry delay after a peer has declined the call. The peer will accept once it has applied
/// this member's new URLs.
const DECLINED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Receives the peer's frames until the task is dropped.
pub(crate) async fn run(link: Arc<GrpcLink>) {
    loop {
        link.wait_for_retry().await;
        // Leave it to the lane tasks to redial a disconnected peer, and to log why that fails.
        if link.is_lane_dialed(Lane::Heartbeat)
            && let Ok(channel) = dial::rpc_channel(&link).await
            && let Err(status) = receive(&link, &channel).await
        {
            debug!("remote-peer-id" = %link.peer.id, "error" = %status, "a reverse stream ended");
            dial::evict_if_lost(&link, &channel, &status);
            if matches!(status.code(), Code::PermissionDenied | Code::Unimplemented) {
                sleep(DECLINED_RETRY_DELAY).await;
            }
        }
    }
}

/// Serves a peer's `ReverseFrames` call. Returns the stream of frames for that peer, if its
/// connection is trusted.
pub(crate) async fn serve_reverse_frames(
    peers: &GrpcPeers,
    request: Request<Empty>,
) -> Result<BoxStream<'static, Result<LaneBatch, Status>>, Status> {
    let from = admit(peers, request.metadata())?;
    let untrusted = || {
        Status::permission_denied(
            "the caller has no certificate, and is not at its peer URL's host",
        )
    };
    let source = *request.extensions().get::<ConnectionSource>().ok_or_else(untrusted)?;
    let (inbound, mut lanes) = peers.register_inbound(from, source).await.ok_or_else(untrusted)?;
    let batches = stream::poll_fn(move |context| {
        // Capture the guard, so that the link stays registered for as long as this stream exists.
        let _inbound = &inbound;
        // Poll the lanes in order of urgency.
        for (lane, reader) in (0..).zip(&mut lanes) {
            if let Poll::Ready(frames) = reader.poll_next_unpin(context) {
                return Poll::Ready(frames.map(|frames| Ok(LaneBatch { lane, frames })));
            }
        }
        Poll::Pending
    });
    Ok(batches.boxed())
}

/// Calls `ReverseFrames` on the peer, and delivers the frames in the response to the sink.
async fn receive(link: &GrpcLink, channel: &Channel) -> Result<(), Status> {
    let mut client = PeerClient::new(channel.clone())
        .max_decoding_message_size(message_bytes_max(&link.local.options));
    let mut batches = client.reverse_frames(with_hello(link, Empty {})).await?.into_inner();
    while let Some(LaneBatch { lane, frames }) = batches.message().await? {
        let lane = Lane::ALL.get(lane as usize).ok_or_else(|| Status::internal("unknown lane"))?;
        for frame in frames {
            link.meter.record_received(frame.len());
            link.local.sink.frame(link.peer.id, *lane, frame);
        }
    }
    Ok(())
}
