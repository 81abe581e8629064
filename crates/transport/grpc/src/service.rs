//! The server side of the gRPC peer protocol, which receives Raft messages (frames), RPCs and
//! snapshots from peers.

use std::error::Error as StdError;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use links::{HelloRejection, IncomingSnapshots, NoResponse, StreamGuard, TrafficMeter};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;
use transport::Lane;
use units::NodeId;

use crate::link::{GrpcDialer, GrpcPeers, admit};
use crate::wire;
use crate::wire::generated::peer_server::Peer;
use crate::wire::generated::{
    Batch, CallRequest, CallResponse, Empty, LaneBatch, SnapshotPart, SnapshotResult,
};
use crate::{reverse, snapshot};

/// Serves `etcdd.peer.v1.Peer`.
pub(crate) struct GrpcPeerService {
    peers: Arc<GrpcPeers>,
    snapshots: IncomingSnapshots<GrpcDialer>,
}

impl GrpcPeerService {
    pub(crate) fn new(peers: Arc<GrpcPeers>) -> Self {
        Self { snapshots: IncomingSnapshots::new(Arc::clone(peers.local())), peers }
    }
}

#[tonic::async_trait]
impl Peer for GrpcPeerService {
    type FramesStream = Pin<Box<dyn Stream<Item = Result<Empty, Status>> + Send>>;

    async fn frames(
        &self,
        request: Request<Streaming<Batch>>,
    ) -> Result<Response<Self::FramesStream>, Status> {
        let lane = IncomingLane::admit(&self.peers, request.metadata())?;
        // The response stream yields no messages. Polling it reads the incoming frames, and it ends
        // when the request stream does.
        let response = stream::try_unfold((lane, request), |(lane, request)| async move {
            let result = lane.drain(request.into_inner()).await;
            result.inspect_err(|status| lane.record_failure(status)).map(|()| None)
        });
        let mut response = Response::<Self::FramesStream>::new(Box::pin(response));
        wire::offer_upgrade(response.metadata_mut());
        Ok(response)
    }

    type ReverseFramesStream = Pin<Box<dyn Stream<Item = Result<LaneBatch, Status>> + Send>>;

    async fn reverse_frames(
        &self,
        request: Request<Empty>,
    ) -> Result<Response<Self::ReverseFramesStream>, Status> {
        reverse::serve_reverse_frames(&self.peers, request).await.map(Response::new)
    }

    type EchoStream = Streaming<Empty>;

    async fn echo(
        &self,
        request: Request<Streaming<Empty>>,
    ) -> Result<Response<Self::EchoStream>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        let from = admit(&self.peers, request.metadata())?;
        match links::serve_rpc(self.peers.local(), from, request.into_inner().request).await {
            Ok(response) => Ok(Response::new(CallResponse { response: Some(response) })),
            Err(NoResponse::Dropped) => Ok(Response::new(CallResponse { response: None })),
            Err(error @ NoResponse::TimedOut) => Err(Status::deadline_exceeded(error.to_string())),
        }
    }

    type HeartbeatsStream = Pin<Box<dyn Stream<Item = Result<Empty, Status>> + Send>>;

    async fn heartbeats(
        &self,
        request: Request<Empty>,
    ) -> Result<Response<Self::HeartbeatsStream>, Status> {
        admit(&self.peers, request.metadata())?;
        Ok(Response::new(Box::pin(snapshot::heartbeats())))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotPart>>,
    ) -> Result<Response<SnapshotResult>, Status> {
        let from = admit(&self.peers, request.metadata())?;
        let messages = request.into_inner().map(snapshot::decode).boxed();
        let result = match self.snapshots.receive(from, messages).await {
            Ok(()) => SnapshotResult { accepted: true, reason: String::new() },
            Err(error) => SnapshotResult { accepted: false, reason: error.0 },
        };
        Ok(Response::new(result))
    }
}

/// The incoming stream of one lane from one peer.
pub(crate) struct IncomingLane {
    peers: Arc<GrpcPeers>,
    from: NodeId,
    lane: Lane,
    meter: Arc<TrafficMeter>,
    /// Counts this stream as open. `None` if the peer was removed right after it was admitted.
    _stream_guard: Option<StreamGuard>,
}

impl IncomingLane {
    /// Validates the caller and the lane name in a request's metadata.
    pub(crate) fn admit(peers: &Arc<GrpcPeers>, metadata: &MetadataMap) -> Result<Self, Status> {
        let from = admit(peers, metadata)?;
        let lane = wire::read_lane(metadata)?;
        let meter = peers.local().meters.for_peer(from);
        let stream_guard = peers.get(from).map(|remote| remote.link.track_incoming());
        Ok(Self { peers: Arc::clone(peers), from, lane, meter, _stream_guard: stream_guard })
    }

    /// Delivers a frame to the sink. Fails if the peer has been removed since it opened this
    /// stream.
    pub(crate) fn deliver(&self, frame: Bytes) -> Result<(), Status> {
        if self.peers.is_removed(self.from) {
            return Err(wire::rejection_status(HelloRejection::Removed));
        }
        self.meter.record_received(frame.len());
        self.peers.local().sink.frame(self.from, self.lane, frame);
        Ok(())
    }

    /// Counts and logs the error that ended the stream.
    pub(crate) fn record_failure(&self, error: &dyn StdError) {
        self.meter.record_receive_failure();
        debug!("remote-peer-id" = %self.from, "error" = %error, "the stream of a peer ended");
    }

    async fn drain(&self, mut batches: Streaming<Batch>) -> Result<(), Status> {
        while let Some(batch) = batches.message().await? {
            batch.frames.into_iter().try_for_each(|frame| self.deliver(frame))?;
        }
        Ok(())
    }
}
