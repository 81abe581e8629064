//! Receives Raft messages (frames) and snapshots from the transport, and passes them to the
//! replica's Raft node.

use std::sync::Weak;

use bytes::Bytes;
use hosting::FRAME_WORK_MAX;
use node::Event;
use pipeline::OrderWork;
use transport::{CallError, CallTicket, Lane, Responder, Sink, Source, UnreadableSnapshot};
use units::NodeId;

use crate::environment::{BasicMachine, ReplicaShared};
use crate::error::StopReason;

/// The [`Sink`] to which the transport delivers everything that it receives. The reference is weak
/// to avoid a cycle: the member owns the transport, which owns the sink.
pub(crate) struct ReplicaInbox<M: BasicMachine>(pub(crate) Weak<ReplicaShared<M>>);

impl<M: BasicMachine> ReplicaInbox<M> {
    /// Queues an event for the node. If the queue is full, the event is dropped like a lost network
    /// message.
    fn offer(&self, event: Event) {
        if let Some(member) = self.0.upgrade() {
            drop(member.orderer.offer(OrderWork::Event(event), FRAME_WORK_MAX));
        }
    }
}

impl<M: BasicMachine> Sink for ReplicaInbox<M> {
    fn frame(&self, from: NodeId, _: Lane, frame: Bytes) {
        self.offer(Event::Receive { from, frame });
    }

    // Replicas have no peer RPCs. Dropping the responder tells the caller that there is no
    // response.
    fn call(&self, _: NodeId, _: Bytes, _: Box<dyn Responder>) {}

    fn called(&self, _: CallTicket, _: Result<Bytes, CallError>) {}

    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        let member = self.0.upgrade().filter(|member| member.stop_reason.borrow().is_none());
        let member = member.ok_or_else(|| UnreadableSnapshot("the member has stopped".into()))?;
        let spool = member.spool.receive(source, &|| u64::MAX)?;
        member.post(Event::SnapshotReceived { from, header, spool });
        Ok(())
    }

    fn snapshot_sent(&self, to: NodeId, arrived: bool) {
        // This event must not be dropped: until the node receives it, the node sends no other
        // snapshot to that peer.
        if let Some(member) = self.0.upgrade() {
            member.post(Event::SnapshotSent { to, arrived });
        }
    }

    fn unreachable(&self, peer: NodeId) {
        self.offer(Event::Unreachable { peer });
    }

    fn peer_down(&self, peer: NodeId) {
        self.offer(Event::PeerDown { peer });
    }

    fn removed(&self, _: NodeId) {
        if let Some(member) = self.0.upgrade() {
            member.stop(StopReason::Removed);
        }
    }
}
