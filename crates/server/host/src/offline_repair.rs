//! Repairs a member that has no usable storage engine, before the member starts, by fetching a
//! verified copy of the data from its peers. [`OfflineRepair`] is the I/O-free state machine that
//! makes the decisions, and this module executes its effects.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hosting::{Clock, Waiters, entropy};
use node::{Marker, Ticket};
use recovery::{Timeline, TimelineGate};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;
use transport::{CallError, CallTicket, Lane, Sink, Source, Transport, UnreadableSnapshot};
use units::NodeId;
use upkeep::peer_rpc::PeerRequest;
use upkeep::{Effect, OfflineRepair, RepairError, Task, TaskError, TaskId, TaskOutput};

use crate::disks::{Pace, Scratch, SecondEngine, thread_failure};
use crate::error::Error;

type RepairTasks = JoinSet<(TaskId, Result<TaskOutput, TaskError>)>;

/// Runs an offline repair. It takes the place of the member's inbox, and receives what the
/// transport delivers.
pub struct OfflineRepairDriver {
    /// The peer that most recently sent a frame or a request.
    last_contact: watch::Sender<Option<NodeId>>,
    /// The peer RPCs that await a response, by request ID (`Ticket`).
    pending_calls: Waiters<Result<Bytes, CallError>>,
    /// The temporary engine that stores the copy.
    second_engine: Arc<SecondEngine>,
    /// Tags outgoing requests with this member's timeline, and rejects messages from other
    /// timelines.
    timeline_gate: TimelineGate,
}

impl Default for OfflineRepairDriver {
    fn default() -> Self {
        Self {
            last_contact: watch::Sender::new(None),
            pending_calls: Waiters::new(),
            second_engine: Arc::default(),
            timeline_gate: TimelineGate::default(),
        }
    }
}

impl OfflineRepairDriver {
    /// Creates a driver that ignores peers on another timeline.
    #[must_use]
    pub fn for_timeline(timeline: &Timeline) -> Self {
        Self { timeline_gate: TimelineGate::new(timeline), ..Self::default() }
    }

    /// Fetches and verifies a copy of the data for the member `config.node`. The copy is left as a
    /// closed engine in the directory of `scratch`. Returns the copy's snapshot metadata: its log
    /// position and membership. `transport` must have been created with `self` as its sink.
    ///
    /// # Errors
    ///
    /// Returns the error of the last attempt, if all attempts within a minute have failed.
    pub async fn fetch_copy(
        &self,
        transport: &dyn Transport,
        scratch: &Scratch,
        config: state::Config,
    ) -> Result<Marker, RepairError> {
        let clock = Clock::start();
        let mut tasks = RepairTasks::new();
        let mut last_contact = self.last_contact.subscribe();
        let mut repair = OfflineRepair::new(clock.now(), config.node, entropy());
        last_contact.mark_changed();
        loop {
            while let Some(effect) = repair.poll() {
                self.execute(effect, &mut tasks, transport, (scratch, config))?;
            }
            if let Some(outcome) = repair.outcome() {
                self.second_engine.close().await?;
                return outcome.clone();
            }
            let timeout =
                repair.deadline().map_or(Duration::MAX, |deadline| deadline.since(clock.now()));
            tokio::select! {
                () = sleep(timeout) => repair.handle_timeout(clock.now()),
                Ok(()) = last_contact.changed() => {
                    let peer = *last_contact.borrow();
                    peer.into_iter().for_each(|peer| repair.peer_seen(clock.now(), peer));
                }
                Some(finished) = tasks.join_next() => {
                    let (id, result) = finished.map_err(thread_failure)?;
                    repair.task_finished(clock.now(), id, result);
                }
            }
        }
    }

    fn execute(
        &self,
        effect: Effect,
        tasks: &mut RepairTasks,
        transport: &dyn Transport,
        (scratch, config): (&Scratch, state::Config),
    ) -> Result<(), Error> {
        let engine = Arc::clone(&self.second_engine);
        match effect {
            Effect::SetPeers(peers) => transport.set_peers(&peers),
            Effect::Run { id, task: Task::Call { to, request: peer_request } } => {
                let response = self.pending_calls.register(Ticket(id.0))?;
                let request = [&peer_request.into_wire()[..], self.timeline_gate.tag()].concat();
                transport.call(to, CallTicket(id.0), request.into());
                let peer_unreachable = Err(CallError::Unreachable);
                tasks.spawn(async move {
                    (id, TaskOutput::from_call(response.await.unwrap_or(peer_unreachable)))
                });
            }
            Effect::Run { id, task: Task::ReceiveCopy { from, header } } => {
                // An offline member serves no clients and writes no log, so the copy is not
                // throttled and may use all disk space.
                let pace = Arc::new(Pace::new(0));
                let copy =
                    engine.receive((from, header), scratch.clone(), config, pace, || u64::MAX);
                tasks.spawn(async move { (id, copy.await) });
            }
            Effect::Run { id, task: Task::EndCopy } => {
                tasks
                    .spawn(async move { (id, engine.end_copy().await.map(|()| TaskOutput::Done)) });
            }
            Effect::Run { id, task: Task::DiscardCopy } => {
                tasks.spawn(async move { (id, engine.discard().await.map(|()| TaskOutput::Done)) });
            }
            effect => unreachable!("an offline repair must not emit the effect {effect:?}"),
        }
        Ok(())
    }
}

impl Sink for OfflineRepairDriver {
    fn frame(&self, from: NodeId, _: Lane, frame: Bytes) {
        if self.timeline_gate.accepts(&frame) {
            self.last_contact.send_replace(Some(from));
        }
    }

    fn call(&self, from: NodeId, request: Bytes, responder: Box<dyn transport::Responder>) {
        if !self.timeline_gate.accepts(&request) {
            return;
        }
        self.last_contact.send_replace(Some(from));
        if let Some(response) = PeerRequest::from_wire(&request).and_then(OfflineRepair::respond) {
            responder.give(response.into_wire());
        }
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        self.pending_calls.complete(Ticket(ticket.0), result);
    }

    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        self.second_engine.accept(&(from, header), source)
    }

    // This member sends neither snapshots nor frames.
    fn snapshot_sent(&self, _: NodeId, _: bool) {}

    fn unreachable(&self, _: NodeId) {}

    fn removed(&self, by: NodeId) {
        warn!("remote-peer-id" = %by, "cannot repair: this member was removed from the cluster");
    }
}

impl fmt::Debug for OfflineRepairDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rescue")
            .field("contact", &*self.last_contact.borrow())
            .finish_non_exhaustive()
    }
}
