//! The gRPC service that receives frames, requests and snapshots from peers.

use std::error::Error as StdError;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use links::{IncomingSnapshots, Meter, NoAnswer, OpenStream, Refusal};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;
use transport::Lane;
use units::NodeId;

use crate::link::{Dialer, Peers, admit};
use crate::wire;
use crate::wire::generated::peer_server::Peer;
use crate::wire::generated::{Answer, Batch, LaneBatch, Nothing, Piece, Question, Verdict};
use crate::{reverse, snapshot};

/// Serves `etcdd.peer.v1.Peer`.
pub(crate) struct Service {
    peers: Arc<Peers>,
    arrivals: IncomingSnapshots<Dialer>,
}

impl Service {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self { arrivals: IncomingSnapshots::new(Arc::clone(peers.local())), peers }
    }
}

#[tonic::async_trait]
impl Peer for Service {
    type FramesStream = Pin<Box<dyn Stream<Item = Result<Nothing, Status>> + Send>>;

    async fn frames(
        &self,
        request: Request<Streaming<Batch>>,
    ) -> Result<Response<Self::FramesStream>, Status> {
        let lane = IncomingLane::admit(&self.peers, request.metadata())?;
        // The answer has no messages. Polling it reads the lane, and it ends when the lane ends.
        let answer = stream::try_unfold((lane, request), |(lane, request)| async move {
            let drained = lane.drain(request.into_inner()).await;
            drained.inspect_err(|status| lane.fail(status)).map(|()| None)
        });
        let mut answer = Response::<Self::FramesStream>::new(Box::pin(answer));
        wire::offer_upgrade(answer.metadata_mut());
        Ok(answer)
    }

    type ReverseFramesStream = Pin<Box<dyn Stream<Item = Result<LaneBatch, Status>> + Send>>;

    async fn reverse_frames(
        &self,
        request: Request<Nothing>,
    ) -> Result<Response<Self::ReverseFramesStream>, Status> {
        reverse::send(&self.peers, request).await.map(Response::new)
    }

    type EchoStream = Streaming<Nothing>;

    async fn echo(
        &self,
        request: Request<Streaming<Nothing>>,
    ) -> Result<Response<Self::EchoStream>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn call(&self, request: Request<Question>) -> Result<Response<Answer>, Status> {
        let from = admit(&self.peers, request.metadata())?;
        match links::answer(self.peers.local(), from, request.into_inner().request).await {
            Ok(answer) => Ok(Response::new(Answer { answer: Some(answer) })),
            Err(NoAnswer::None) => Ok(Response::new(Answer { answer: None })),
            Err(error @ NoAnswer::Yet) => Err(Status::deadline_exceeded(error.to_string())),
        }
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<Piece>>,
    ) -> Result<Response<Verdict>, Status> {
        let from = admit(&self.peers, request.metadata())?;
        let pieces = request.into_inner().map(snapshot::decode).boxed();
        let verdict = match self.arrivals.receive(from, pieces).await {
            Ok(()) => Verdict { taken: true, reason: String::new() },
            Err(error) => Verdict { taken: false, reason: error.0 },
        };
        Ok(Response::new(verdict))
    }
}

/// The incoming stream of one lane of one peer.
pub(crate) struct IncomingLane {
    peers: Arc<Peers>,
    from: NodeId,
    lane: Lane,
    meter: Arc<Meter>,
    /// `None` if the peer was removed directly after it was admitted.
    _counted: Option<OpenStream>,
}

impl IncomingLane {
    /// Admits the caller of a request with this metadata.
    pub(crate) fn admit(peers: &Arc<Peers>, metadata: &MetadataMap) -> Result<Self, Status> {
        let (from, lane) = (admit(peers, metadata)?, wire::read_lane(metadata)?);
        let meter = peers.local().meters.of(from);
        let counted = peers.get(from).map(|remote| remote.line.count_incoming());
        Ok(Self { peers: Arc::clone(peers), from, lane, meter, _counted: counted })
    }

    /// Passes a frame to the sink, unless the peer was removed after it opened this stream.
    pub(crate) fn deliver(&self, frame: Bytes) -> Result<(), Status> {
        if self.peers.is_removed(self.from) {
            return Err(wire::refused(Refusal::Removed));
        }
        self.meter.received(frame.len());
        self.peers.local().sink.frame(self.from, self.lane, frame);
        Ok(())
    }

    /// Counts the error that has ended the stream.
    pub(crate) fn fail(&self, error: &dyn StdError) {
        self.meter.broken();
        debug!("remote-peer-id" = %self.from, "error" = %error, "the stream of a peer ended");
    }

    async fn drain(&self, mut batches: Streaming<Batch>) -> Result<(), Status> {
        while let Some(batch) = batches.message().await? {
            batch.frames.into_iter().try_for_each(|frame| self.deliver(frame))?;
        }
        Ok(())
    }
}
