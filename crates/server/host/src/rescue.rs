//! Runs [`OfflineRepair`] for a member that has no usable engine.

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
use upkeep::question::Question;
use upkeep::{Effect, OfflineRepair, Output, RepairError, Task, TaskError, TaskId};

use crate::disks::{Pace, Scratch, SecondEngine, thread_failure};
use crate::error::Error;

type Tasks = JoinSet<(TaskId, Result<Output, TaskError>)>;

/// Receives what a transport delivers to a member without an engine.
pub struct Rescue {
    /// The peer that has last sent a frame or a request.
    contact: watch::Sender<Option<NodeId>>,
    calls: Waiters<Result<Bytes, CallError>>,
    second_engine: Arc<SecondEngine>,
    gate: TimelineGate,
}

impl Default for Rescue {
    fn default() -> Self {
        Self {
            contact: watch::Sender::new(None),
            calls: Waiters::new(),
            second_engine: Arc::default(),
            gate: TimelineGate::default(),
        }
    }
}

impl Rescue {
    /// A rescue that takes no copy from another timeline.
    #[must_use]
    pub fn on(timeline: &Timeline) -> Self {
        Self { gate: TimelineGate::new(timeline), ..Self::default() }
    }

    /// Leaves a closed engine with a verified copy in the scratch directory, for the member
    /// `config.node`. Returns the copy's position. The transport must deliver to this value.
    ///
    /// # Errors
    ///
    /// The error of the last attempt, if all attempts within a minute have failed.
    pub async fn fetch(
        &self,
        transport: &dyn Transport,
        scratch: &Scratch,
        config: state::Config,
    ) -> Result<Marker, RepairError> {
        let (clock, mut tasks, mut contact) =
            (Clock::start(), Tasks::new(), self.contact.subscribe());
        let mut repair = OfflineRepair::new(clock.now(), config.node, entropy());
        contact.mark_changed();
        loop {
            while let Some(effect) = repair.poll() {
                self.begin(effect, &mut tasks, transport, (scratch, config))?;
            }
            if let Some(outcome) = repair.outcome() {
                self.second_engine.close().await?;
                return outcome.clone();
            }
            let pause = repair.deadline().map_or(Duration::MAX, |at| at.since(clock.now()));
            tokio::select! {
                () = sleep(pause) => repair.handle_timeout(clock.now()),
                Ok(()) = contact.changed() => {
                    let peer = *contact.borrow();
                    peer.into_iter().for_each(|peer| repair.contacted(clock.now(), peer));
                }
                Some(ended) = tasks.join_next() => {
                    let (id, result) = ended.map_err(thread_failure)?;
                    repair.finished(clock.now(), id, result);
                }
            }
        }
    }

    fn begin(
        &self,
        effect: Effect,
        tasks: &mut Tasks,
        transport: &dyn Transport,
        (scratch, config): (&Scratch, state::Config),
    ) -> Result<(), Error> {
        let engine = Arc::clone(&self.second_engine);
        match effect {
            Effect::SetPeers(peers) => transport.set_peers(&peers),
            Effect::Run { id, task: Task::Ask { to, question } } => {
                let answer = self.calls.register(Ticket(id.0))?;
                let request = [&question.into_wire()[..], self.gate.tag()].concat();
                transport.call(to, CallTicket(id.0), request.into());
                let lost = Err(CallError::Unreachable);
                tasks.spawn(async move { (id, Output::of_call(answer.await.unwrap_or(lost))) });
            }
            Effect::Run { id, task: Task::ReceiveCopy { from, header } } => {
                // No client is served and no log is written meanwhile, so the engine may use all
                // time and all room.
                let pace = Arc::new(Pace::new(0));
                let copy =
                    engine.receive((from, header), scratch.clone(), config, pace, || u64::MAX);
                tasks.spawn(async move { (id, copy.await) });
            }
            Effect::Run { id, task: Task::StoreChunk(chunk) } => {
                tasks.spawn(async move { (id, engine.store(chunk).await.map(|()| Output::Done)) });
            }
            Effect::Run { id, task: Task::DiscardCopy } => {
                tasks.spawn(async move { (id, engine.discard().await.map(|()| Output::Done)) });
            }
            effect => unreachable!("an offline repair has no effect {effect:?}"),
        }
        Ok(())
    }
}

impl Sink for Rescue {
    fn frame(&self, from: NodeId, _: Lane, frame: Bytes) {
        if self.gate.admits(&frame) {
            self.contact.send_replace(Some(from));
        }
    }

    fn call(&self, from: NodeId, request: Bytes, answer: Box<dyn transport::Answer>) {
        if !self.gate.admits(&request) {
            return;
        }
        self.contact.send_replace(Some(from));
        if let Some(said) = Question::from_wire(&request).and_then(OfflineRepair::answer) {
            answer.give(said.into_wire());
        }
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        self.calls.answer(Ticket(ticket.0), result);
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

impl fmt::Debug for Rescue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rescue").field("contact", &*self.contact.borrow()).finish_non_exhaustive()
    }
}
