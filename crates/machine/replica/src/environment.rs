//! The state that a replica's threads share. It performs the effects that the pipeline and the
//! state machine request, such as sending messages and completing requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use backend::Fault;
use bytes::Bytes;
use hosting::{
    BlockingQueue, CLIENT_WORK_MAX, Clock, RequestIdGenerator, SnapshotEncoder, Spool, Waiters,
    transport_lane,
};
use machine::kit::Command;
use machine::{BasicContext, Snapshot, StateMachine};
use node::{Event, Marker, ProposalPriority, SpoolTicket, Ticket};
use parking_lot::Mutex;
use pipeline::{
    Applier, Effect, Environment, Inline, LogWriter, NodeResponse, OrderWork, Orderer, Owner,
};
use raftlog::LogReader;
use tokio::sync::watch;
use transport::Transport;
use units::{Index, NodeId, Term, Time};

use crate::error::{RequestError, StopReason};

/// A state machine that a [`Replica`](crate::Replica) can run. It is implemented automatically for
/// every [`StateMachine`] with these associated types.
pub trait BasicMachine:
    StateMachine<Context = dyn BasicContext, Error = Fault, Request: Send> + Send + 'static
{
}

impl<M> BasicMachine for M where
    M: StateMachine<Context = dyn BasicContext, Error = Fault, Request: Send> + Send + 'static
{
}

/// Owns the log reader, which runs on its own thread so that a slow read delays nothing else.
pub(crate) struct LogReadWorker(pub(crate) Arc<dyn LogReader>);

impl Owner for LogReadWorker {
    /// A read request: the first index, the last index, and the size limit in bytes. The queue
    /// needs no limit, because the Raft node limits the number of pending reads.
    type Work = (Index, Index, usize);

    fn deadline(&self) -> Option<Time> {
        None
    }
}

/// The state shared by all threads of a member.
pub(crate) struct ReplicaShared<M: BasicMachine> {
    pub(crate) clock: Clock,
    pub(crate) ids: RequestIdGenerator,
    pub(crate) command_bytes_max: usize,
    /// The work queue of the thread that runs the Raft node.
    pub(crate) orderer: BlockingQueue<Orderer<M>>,
    pub(crate) log_writer: BlockingQueue<LogWriter>,
    pub(crate) log_reader: BlockingQueue<LogReadWorker>,
    pub(crate) applier: BlockingQueue<Applier<M>>,
    /// The in-flight proposals and reads. The response to a read is empty.
    pub(crate) waiters: Waiters<Result<Bytes, RequestError>>,
    /// The directory that stages received snapshots.
    pub(crate) spool: Spool,
    /// `None` before the member has started, and once it has stopped.
    pub(crate) transport: Mutex<Option<Arc<dyn Transport>>>,
    pub(crate) leader: Mutex<Option<NodeId>>,
    pub(crate) snapshots_installed: AtomicU64,
    pub(crate) stop_reason: watch::Sender<Option<StopReason>>,
}

impl<M: BasicMachine> ReplicaShared<M> {
    /// Queues an event for the Raft node, regardless of the queue's length.
    pub(crate) fn post(&self, event: Event) {
        self.orderer.post(OrderWork::Event(event));
    }

    /// Stops the member. Queued work is dropped, and waiting requests fail.
    pub(crate) fn stop(&self, reason: StopReason) {
        self.stop_reason.send_modify(|current| _ = current.get_or_insert(reason));
        self.orderer.abort();
        self.log_writer.abort();
        self.log_reader.abort();
        self.applier.abort();
        self.waiters.close(|| Err(RequestError::Stopped));
        // Drop the transport outside the lock.
        let transport = self.transport.lock().take();
        drop(transport);
    }

    fn transport(&self) -> Option<Arc<dyn Transport>> {
        self.transport.lock().clone()
    }
}

impl<M: BasicMachine> Environment for ReplicaShared<M> {
    type StopReason = StopReason;
    type Machine = M;
    type Queue<O: Owner> = BlockingQueue<O>;

    fn orderer(&self) -> &BlockingQueue<Orderer<M>> {
        &self.orderer
    }

    fn log_writer(&self) -> &BlockingQueue<LogWriter> {
        &self.log_writer
    }

    fn applier(&self) -> &BlockingQueue<Applier<M>> {
        &self.applier
    }

    fn machine_context(&self) -> &(dyn BasicContext + 'static) {
        self
    }

    fn machine_failed(fault: Fault) -> StopReason {
        fault.into()
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    /// Disables running work inline on other threads. A state machine may sync its files while it
    /// applies entries, which must not delay heartbeats.
    fn inline(&self) -> Inline {
        Inline::NOTHING
    }

    fn requests_in_flight(&self) -> usize {
        self.waiters.len()
    }

    fn perform(&self, effect: Effect<'_>) -> Result<(), StopReason> {
        match effect {
            Effect::Respond { ticket, response: NodeResponse::Readable } => {
                self.waiters.complete(ticket, Ok(Bytes::new()));
            }
            Effect::Respond { ticket, response: NodeResponse::Rejected(reason) } => {
                self.waiters.complete(ticket, Err(RequestError::from_rejection(reason)));
            }
            Effect::DiscardSnapshot { spool } => self.spool.discard(spool),
            Effect::Journal(_) => unreachable!("a replica accepts no consensus with a journal"),
            Effect::Leadership(leadership) => *self.leader.lock() = leadership.leader,
            Effect::ForeignHistory { leader, seen, .. } => {
                return Err(StopReason::ForeignHistory { leader, index: seen.index });
            }
            Effect::RivalLeader { leader } => return Err(StopReason::RivalLeader { leader }),
            Effect::Outdated { leader, index } => {
                return Err(StopReason::Outdated { leader, index });
            }
            Effect::ReadLog { first, last, bytes_max } => {
                self.log_reader.post((first, last, bytes_max));
            }
            Effect::Removed => return Err(StopReason::Removed),
            Effect::Send { to, lane, frame } => {
                if let Some(transport) = self.transport() {
                    transport.send(to, transport_lane(lane), frame);
                }
            }
            Effect::SendSnapshot { to, header, records } => {
                if let Some(transport) = self.transport() {
                    transport.send_snapshot(to, header, Box::new(SnapshotEncoder::new(records)));
                }
            }
            Effect::SnapshotInstalled { .. } => {
                self.spool
                    .finish_install()
                    .map_err(StopReason::io("removing an installed snapshot"))?;
                self.snapshots_installed.fetch_add(1, Ordering::Relaxed);
            }
            // A replica requests no status, and has no metrics or logging. The pipeline itself
            // notifies the state machine of leadership.
            Effect::Respond { response: NodeResponse::Status(_), .. }
            | Effect::HandingOver { .. }
            | Effect::LeaderReady { .. }
            | Effect::StatusReported { .. }
            | Effect::TimersHandled(_) => {}
        }
        Ok(())
    }

    fn open_snapshot(&self, spool: SpoolTicket, marker: &Marker) -> Result<Snapshot, StopReason> {
        let records = self.spool.install(spool, marker.position.index, M::TABLES);
        Ok(Box::new(records.map_err(StopReason::io("opening a received snapshot"))?))
    }
}

impl<M: BasicMachine> BasicContext for ReplicaShared<M> {
    fn now(&self) -> Time {
        self.clock.now()
    }

    fn answer(&self, request: u64, outcome: Bytes) {
        self.waiters.complete(Ticket(request), Ok(outcome));
    }

    fn propose(&self, term: Term, command: &[u8]) {
        // Drop an oversized command. Its entry could not be sent to peers, and would therefore
        // block all later entries from committing.
        if command.len() > self.command_bytes_max {
            return;
        }
        let ticket = Ticket(self.ids.next_id());
        let command = Command::encode(ticket.0, command);
        let priority = ProposalPriority::Normal;
        let event = Event::Propose { ticket, command, priority, required_term: Some(term) };
        // If the queue is full, the command is dropped, which `BasicContext::propose` allows.
        drop(self.orderer.offer(OrderWork::Event(event), CLIENT_WORK_MAX));
    }

    fn report_durable(&self, index: Index) {
        self.post(Event::Durable { index });
    }
}
