//! The gRPC service that receives frames, requests and snapshots from peers.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use links::{IncomingSnapshots, Meter, NoAnswer, OpenStream, Refusal};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use transport::Lane;
use units::NodeId;

use crate::link::{Dialer, Peers};
use crate::snapshot;
use crate::wire;
use crate::wire::generated::peer_server::Peer;
use crate::wire::generated::{Answer, Batch, Nothing, Piece, Question, Verdict};

/// Serves `etcdd.peer.v1.Peer`.
pub(crate) struct Service {
    peers: Arc<Peers>,
    arrivals: IncomingSnapshots<Dialer>,
}

impl Service {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self { arrivals: IncomingSnapshots::new(Arc::clone(peers.local())), peers }
    }

    fn admit(&self, metadata: &MetadataMap) -> Result<NodeId, Status> {
        let caller = wire::read_introduction(metadata)?;
        self.peers.admit(&caller).map_err(wire::refused)?;
        Ok(caller.from)
    }
}

#[tonic::async_trait]
impl Peer for Service {
    type FramesStream = Pin<Box<dyn Stream<Item = Result<Nothing, Status>> + Send>>;

    async fn frames(
        &self,
        request: Request<Streaming<Batch>>,
    ) -> Result<Response<Self::FramesStream>, Status> {
        let from = self.admit(request.metadata())?;
        let lane = wire::read_lane(request.metadata())?;
        let (peers, batches) = (Arc::clone(&self.peers), request.into_inner());
        let meter = peers.local().meters.of(from);
        let counted = peers.get(from).map(|remote| remote.line.count_incoming());
        let reading = Reading { peers, from, lane, batches, meter, _counted: counted };
        // The answer has no messages. Polling it reads the lane, and it ends when the lane ends.
        let answer = stream::try_unfold(reading, |mut reading| async move {
            let drained = reading.drain().await;
            if drained.is_err() {
                reading.meter.broken();
            }
            drained.map(|()| None)
        });
        Ok(Response::new(Box::pin(answer)))
    }

    async fn call(&self, request: Request<Question>) -> Result<Response<Answer>, Status> {
        let from = self.admit(request.metadata())?;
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
        let from = self.admit(request.metadata())?;
        let mut pieces = request.into_inner();
        let next = async move || snapshot::next(&mut pieces).await;
        let verdict = match self.arrivals.receive(from, next).await {
            Ok(()) => Verdict { taken: true, reason: String::new() },
            Err(error) => Verdict { taken: false, reason: error.0 },
        };
        Ok(Response::new(verdict))
    }
}

/// The incoming stream of one lane of one peer.
struct Reading {
    peers: Arc<Peers>,
    from: NodeId,
    lane: Lane,
    batches: Streaming<Batch>,
    meter: Arc<Meter>,
    /// `None` if the peer was removed directly after it was admitted.
    _counted: Option<OpenStream>,
}

impl Reading {
    async fn drain(&mut self) -> Result<(), Status> {
        while let Some(batch) = self.batches.message().await? {
            // The peer may have been removed after it opened this stream.
            if self.peers.is_removed(self.from) {
                return Err(wire::refused(Refusal::Removed));
            }
            self.meter.received(batch.frames.iter().map(Bytes::len).sum());
            for frame in batch.frames {
                self.peers.local().sink.frame(self.from, self.lane, frame);
            }
        }
        Ok(())
    }
}
