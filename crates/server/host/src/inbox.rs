//! Receives Raft frames (encoded Raft messages), peer RPCs and snapshots from the transport, and
//! passes them to the member.
//!
//! Frames and other events go into the `orderer` queue, which the consensus thread drains.
//! Snapshots are written to the spool, where they stay until they are installed.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use bytes::Bytes;
use consensus::Body;
use hosting::{FRAME_WORK_MAX, Spool};
use node::{Event, Ticket, frame};
use pipeline::OrderWork;
use tokio::runtime::Handle as Runtime;
use tokio::sync::Semaphore;
use tracing::warn;
use transport::{
    CallError, CallTicket, ETCD_SNAPSHOT, Lane, Responder, Sink, Source, UnreadableSnapshot,
};
use units::{EntryKind, NodeId};
use upkeep::peer_rpc::{PeerRequest, is_repair_copy};

use crate::disks::space::FreeSpace;
use crate::disks::{EtcdSnapshotReceiver, ImageSnapshots};
use crate::latest::LatestState;
use crate::monitoring::Metrics;
use crate::peers::{PeerNetwork, SnapshotPurpose};
use crate::queues::WorkQueues;
use crate::removal_claims::RemovalClaims;
use crate::requests::PeerRpcService;
use crate::shutdown::Shutdown;
use crate::threads::EffectExecutor;

/// Frames up to this size may be handled on the transport's thread, because that takes a fraction
/// of a millisecond.
const INLINE_FRAME_BYTES_MAX: usize = 64 << 10;

/// The maximum number of peer RPCs that are served concurrently. Further requests get no response.
pub(crate) const PEER_REQUESTS_MAX: usize = 256;

/// Receives what a transport delivers to a member. The transport is created before the member, and
/// anything that it delivers before the member has started is dropped. Raft tolerates lost
/// messages.
#[derive(Default)]
pub struct Inbox {
    /// A weak reference, because the member owns the transport, and the transport owns the inbox.
    member: OnceLock<Weak<InboxRecipients>>,
}

/// The subsystems to which the inbox passes incoming messages.
pub(crate) struct InboxRecipients {
    pub(crate) effects: Arc<EffectExecutor>,
    pub(crate) etcd_snapshots: EtcdSnapshotReceiver,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) spool: Arc<Spool>,
    pub(crate) peer_rpc: Arc<PeerRpcService>,
    pub(crate) runtime: Runtime,
    pub(crate) node: NodeId,
    pub(crate) removal_claims: Option<Arc<RemovalClaims>>,
    /// Limits the number of peer RPCs that are served concurrently.
    pub(crate) peer_request_permits: Arc<Semaphore>,
}

impl Inbox {
    /// Starts delivering incoming messages to `member`.
    pub(crate) fn open(&self, member: Weak<InboxRecipients>) {
        assert!(self.member.set(member).is_ok(), "an inbox must be opened for only one member");
    }

    fn member(&self) -> Option<Arc<InboxRecipients>> {
        self.member.get()?.upgrade()
    }

    /// Queues an event behind the frames that have arrived. If the queue is full, the event is
    /// dropped, like a message that the network loses.
    fn try_queue_event(&self, event: Event) {
        if let Some(member) = self.member() {
            drop(member.queues.orderer.offer(OrderWork::Event(event), FRAME_WORK_MAX));
        }
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").field("is_open", &self.member.get().is_some()).finish()
    }
}

impl Sink for Inbox {
    fn frame(&self, from: NodeId, _lane: Lane, frame: Bytes) {
        let Some(member) = self.member() else { return };
        let is_small = frame.len() <= INLINE_FRAME_BYTES_MAX;
        // The node decodes each frame itself. Decoding all of them here as well would double the
        // work, so only frames with proposals are checked.
        if frame::is_proposal(&frame) && !member.are_proposals_valid(from, &frame) {
            return member.record_rejected_frame(from);
        }
        let work = OrderWork::Event(Event::Receive { from, frame });
        // If the queue is full, the frame is dropped, like a message that the network loses.
        if is_small {
            _ = member.effects.run_or_queue(work, FRAME_WORK_MAX);
        } else {
            drop(member.queues.orderer.offer(work, FRAME_WORK_MAX));
        }
    }

    fn call(&self, _from: NodeId, request: Bytes, responder: Box<dyn Responder>) {
        let Some(member) = self.member() else { return };
        // Ignore peers on another timeline. Comparing hashes with such a peer would raise the
        // CORRUPT alarm, or start a repair.
        if !member.latest.timeline_gate().accepts(&request) {
            return;
        }
        let Some(peer_request) = PeerRequest::from_wire(&request) else { return };
        let Ok(permit) = Arc::clone(&member.peer_request_permits).try_acquire_owned() else {
            return;
        };
        let runtime = member.runtime.clone();
        runtime.spawn(async move {
            if let Some(response) = member.peer_rpc.serve(peer_request).await {
                responder.give(response.into_wire());
            }
            drop(permit);
        });
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        if let Some(member) = self.member() {
            member.peers.pending_calls.complete(Ticket(ticket.0), result);
        }
    }

    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        let not_running =
            || UnreadableSnapshot("the member has not started, or has stopped".into());
        let member = self.member().ok_or_else(not_running)?;
        // A copy of a peer's data for a repair goes to a temporary engine, not to Raft.
        if is_repair_copy(&header) {
            return member.effects.second_engine.accept(&(from, header), source);
        }
        if header.starts_with(ETCD_SNAPSHOT) {
            return member.install_from_etcd(from, &header, source);
        }
        let started = Instant::now();
        let metrics = &member.metrics;
        metrics.snapshots_received.begin(from);
        // An image is a copy of the engine's files. Any other snapshot is a stream of records.
        let received = if ImageSnapshots::is_image(&header) {
            member.effects.images.receive(&header, source)
        } else {
            member
                .spool
                .receive(source, &|| member.free_space.bytes_for_records())
                .map(|spool| (header, spool))
        };
        metrics.snapshots_received.end(from, received.is_ok());
        let (header, spool) = received?;
        metrics.snapshot_saves.took(started.elapsed());
        // The node will install or discard the snapshot. If the member stops before that, the file
        // is removed at the next start.
        member.queues.post(Event::SnapshotReceived { from, header, spool });
        Ok(())
    }

    fn snapshot_sent(&self, to: NodeId, arrived: bool) {
        let Some(member) = self.member() else { return };
        if let Some(SnapshotPurpose::Repair(arrival_sender)) = member.peers.finish_snapshot(to) {
            // The send fails if the member is stopping, because the repair task is gone.
            _ = arrival_sender.send(arrived);
            return;
        }
        let took = member.metrics.snapshots_sent.end(to, arrived);
        if let Some(took) = took.filter(|_| arrived) {
            member.metrics.exports.took(took);
        }
        // The node must always be told the outcome, because it sends this peer no other snapshot
        // until then.
        if arrived {
            member.effects.snapshot_sender.report_arrival(to);
        } else {
            member.effects.snapshot_sender.report_failure(to);
        }
    }

    /// Returns whether an interrupted transfer can be resumed. etcd does not support resuming, and
    /// a repair switches to another source instead.
    fn resumes_snapshot(&self, header: &[u8]) -> bool {
        let is_running = self.member().is_some_and(|member| !member.shutdown.has_stopped());
        is_running && !is_repair_copy(header) && !header.starts_with(ETCD_SNAPSHOT)
    }

    fn unreachable(&self, peer: NodeId) {
        self.try_queue_event(Event::Unreachable { peer });
    }

    fn peer_down(&self, peer: NodeId) {
        self.try_queue_event(Event::PeerDown { peer });
    }

    /// Handles a peer's claim that this member was removed. If the member knows its timeline, the
    /// claim is queued to be verified. Otherwise the member stops.
    fn removed(&self, by: NodeId) {
        let Some(member) = self.member() else { return };
        match &member.removal_claims {
            Some(claims) if !member.latest.peek(|state| state.timeline().is_unknown()) => {
                claims.add(by)
            }
            _ => member.shutdown.stop_removed(),
        }
    }

    fn connection_changed(&self, _peer: NodeId) {
        if let Some(member) = self.member() {
            member.peers.note_connection_change();
        }
    }
}

impl InboxRecipients {
    /// Converts a snapshot from etcd, and waits until it is installed or discarded, which delays
    /// the response to the sender. The delay is needed because etcd retains the entries that follow
    /// the snapshot for only 30 s after the response, and a large snapshot takes longer to install.
    fn install_from_etcd(
        &self,
        from: NodeId,
        header: &[u8],
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        let started = Instant::now();
        self.metrics.snapshots_received.begin(from);
        let received = self.etcd_snapshots.receive(from, header, source);
        self.metrics.snapshots_received.end(from, received.is_ok());
        let (header, spool) = received.map_err(|error| {
            warn!("remote-peer-id" = %from, "error" = %error, "rejected a snapshot of etcd");
            UnreadableSnapshot(error.to_string())
        })?;
        self.metrics.snapshot_saves.took(started.elapsed());
        let released = self.spool.released(spool);
        self.queues.post(Event::SnapshotReceived { from, header, spool });
        let released = self.runtime.block_on(self.shutdown.unless_stopped(released));
        released.ok_or_else(|| UnreadableSnapshot("the member has stopped".into()))
    }

    /// Whether the state machine can apply the commands that a frame proposes. This must be checked
    /// before they enter the log, because every member has to stop at a committed command that it
    /// cannot decode. A malformed frame passes this check, because the node rejects it.
    fn are_proposals_valid(&self, from: NodeId, frame: &Bytes) -> bool {
        let Ok((message, _)) = frame::decode(from, self.node, frame) else { return true };
        let Body::Propose { entries } = message.body else { return true };
        let mut commands = entries.into_iter().filter(|(kind, _)| *kind == EntryKind::Normal);
        if self.peers.is_mixed_cluster() {
            let published = self.latest.published();
            return commands.all(|(_, data)| published.admits_proposal(&data));
        }
        commands.all(|(_, data)| state::decode(data).is_ok())
    }

    /// Counts a rejected frame. It is logged only when the count is a power of two, so that a
    /// broken peer cannot flood the log.
    fn record_rejected_frame(&self, from: NodeId) {
        let rejected_count = self.peers.count_rejected_frame();
        if rejected_count.is_power_of_two() {
            warn!(
                "local-member-id" = %self.node,
                "remote-peer-id" = %from,
                "refused-frames" = rejected_count,
                "rejected proposals of a peer that cannot be decoded"
            );
        }
    }
}
