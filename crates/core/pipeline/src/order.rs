//! The pipeline stage that owns the Raft [`Node`]. It feeds events to the node, and routes the
//! node's effects.
//!
//! If the log writer or the applier is idle, this stage can run it *inline*, on its own thread.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use machine::{Snapshot, StateMachine};
use node::{Effect as NodeEffect, Event, JournalEvent, Marker, Node, Role, Ticket};
use units::{EntryKind, Index, NodeId, Time, injected_bug};

use crate::apply_batching::ApplyBatcher;
use crate::effect::{Effect, NodeResponse};
use crate::environment::{Environment, Inline};
use crate::queue::{Owner, OwnerQueue};
use crate::{apply, log};

/// Runs the node and distributes its effects to the log, the state machine and the environment.
pub struct Orderer<M: StateMachine> {
    /// Boxed, because the orderer is moved whenever a thread takes it from its queue.
    node: Box<Node>,
    /// Work for the log and the state machine, collected while the node is polled.
    log_work: Vec<log::LogWork>,
    state_work: Vec<apply::StateWork<M::Request>>,
    /// Reads that can be served, collected in the same way.
    ready_reads: Vec<Ticket>,
    batcher: ApplyBatcher,
    /// Snapshots that were taken for peers but not sent yet. The node limits their number.
    snapshots: BTreeMap<NodeId, Snapshot>,
    /// Set between `HoldLog` and `ReleaseLog`, while a data repair needs the log to stay untrimmed.
    /// Holds the engine's latest durable index, which is withheld from the node so that it does not
    /// trim.
    withheld_durable: Option<Index>,
}

/// Work for the node.
pub enum OrderWork {
    /// An event for the node.
    Event(Event),
    /// Do not trim the log until [`ReleaseLog`](Self::ReleaseLog).
    HoldLog,
    /// A received snapshot is durable in the engine. The log must be reset to it next.
    SnapshotInEngine {
        /// The snapshot's last position and configuration.
        marker: Marker,
    },
    /// The result of an [`Effect::Journal`].
    Journal(JournalEvent),
    /// The log may be trimmed again.
    ReleaseLog,
    /// Report the status of consensus as [`Effect::StatusReported`], with this request ID.
    ReportStatus(u64),
    /// A snapshot for a peer is ready.
    SnapshotTaken {
        /// The peer.
        to: NodeId,
        /// The snapshot's last position and configuration.
        marker: Marker,
        /// The snapshot's content.
        records: Snapshot,
    },
    /// A request for the node's status.
    Status {
        /// The request.
        ticket: Ticket,
    },
}

impl<M: StateMachine> Orderer<M> {
    /// Creates the orderer for a newly created node.
    #[must_use]
    pub fn new(node: Node) -> Self {
        let log_work = Vec::new();
        let state_work = Vec::new();
        Self {
            node: Box::new(node),
            log_work,
            state_work,
            ready_reads: Vec::new(),
            batcher: ApplyBatcher::new(None),
            snapshots: BTreeMap::new(),
            withheld_durable: None,
        }
    }

    /// Lets a follower apply entries in larger batches, once entries have been arriving for this
    /// long with no client [waiting](Environment::has_waiting_clients) for them.
    #[must_use]
    pub fn batch_applies_after(self, after: Duration) -> Self {
        Self { batcher: ApplyBatcher::new(Some(after)), ..self }
    }

    /// Returns the node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Does the work, and all work that results from it. Log writes and applies run on this thread
    /// if `inline` allows it and their stages are idle. Otherwise they are queued for those stages.
    pub(crate) fn run<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        work: impl IntoIterator<Item = OrderWork>,
        inline: Inline,
    ) -> Result<(), E::StopReason> {
        for item in work {
            self.process(environment, item)?;
        }
        // Handle timers after messages, so that a queued heartbeat prevents a needless election.
        let now = environment.now();
        self.node.handle_timeout(now);
        environment.perform(Effect::TimersHandled(now))?;
        loop {
            while let Some(effect) = self.node.poll() {
                self.dispatch(environment, effect)?;
            }
            // Start journal calls before applying, so that the journal stores the next batch while
            // the state machine applies the previous one.
            while let Some(effect) = self.node.poll_journal() {
                environment.perform(Effect::Journal(effect))?;
            }
            if !self.ready_reads.is_empty() {
                environment.release_reads(&self.ready_reads)?;
                self.ready_reads.clear();
            }
            let has_written = self.write_log(environment, inline)?;
            let has_applied = self.apply(environment, inline)?;
            if !has_written && !has_applied {
                return Ok(());
            }
        }
    }

    fn process<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        work: OrderWork,
    ) -> Result<(), E::StopReason> {
        match work {
            OrderWork::Event(Event::Durable { index }) if self.withheld_durable.is_some() => {
                self.withheld_durable = Some(index)
            }
            OrderWork::Event(event @ Event::Applied { .. }) if self.withheld_durable.is_none() => {
                self.pass_to_node(environment, event)?;
                self.node.trim_applied();
            }
            OrderWork::Event(event) => self.pass_to_node(environment, event)?,
            OrderWork::HoldLog => self.withheld_durable = Some(Index(0)),
            OrderWork::Journal(event) => self.node.handle_journal(environment.now(), event),
            OrderWork::ReleaseLog => {
                if let Some(index) = self.withheld_durable.take().filter(|index| *index > Index(0))
                {
                    self.pass_to_node(environment, Event::Durable { index })?;
                }
            }
            OrderWork::ReportStatus(id) => {
                let status = &self.node.status().consensus;
                environment.perform(Effect::StatusReported { id, status })?;
            }
            OrderWork::SnapshotInEngine { marker } => {
                self.log_work.push(log::LogWork::Install { marker })
            }
            OrderWork::SnapshotTaken { to, marker, records } => {
                self.snapshots.insert(to, records);
                self.pass_to_node(environment, Event::SnapshotTaken { to, marker })?;
            }
            OrderWork::Status { ticket } => {
                let response = NodeResponse::Status(Box::new(self.node.status()));
                environment.perform(Effect::Respond { ticket, response })?;
            }
        }
        Ok(())
    }

    fn pass_to_node<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        event: Event,
    ) -> Result<(), E::StopReason> {
        if let Event::SnapshotInstalled { marker } = &event {
            environment.perform(Effect::SnapshotInstalled { marker })?;
        }
        self.node.handle(environment.now(), event);
        Ok(())
    }

    fn dispatch<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        effect: NodeEffect,
    ) -> Result<(), E::StopReason> {
        let environment_effect = match effect {
            NodeEffect::Append { ticket, entries, hard_state, sync } => {
                self.log_work.push(log::LogWork::Append { ticket, entries, hard_state, sync });
                return Ok(());
            }
            NodeEffect::Apply { entries } => {
                self.state_work.push(apply::StateWork::Entries(entries));
                return Ok(());
            }
            NodeEffect::ForgoSnapshot { to } => {
                self.snapshots.remove(&to);
                return Ok(());
            }
            NodeEffect::InstallSnapshot { spool, marker } => {
                if injected_bug!(LogBeforeEngine) {
                    self.log_work.push(log::LogWork::Install { marker: marker.clone() });
                }
                self.state_work.push(apply::StateWork::Install { spool, marker });
                return Ok(());
            }
            NodeEffect::SnapshotWanted { to } => {
                self.state_work.push(apply::StateWork::TakeSnapshot { to });
                return Ok(());
            }
            NodeEffect::Trim { marker } => {
                self.log_work.push(log::LogWork::Trim { marker });
                return Ok(());
            }
            NodeEffect::LeaderReady { term } => {
                self.state_work.push(apply::StateWork::StartLeading { term });
                Effect::LeaderReady { term }
            }
            NodeEffect::Leadership(leadership) => {
                // A new leader's state machine is notified only at `LeaderReady`, because it must
                // first apply the entries of earlier terms.
                if leadership.role != Role::Leader {
                    self.state_work.push(apply::StateWork::StopLeading);
                }
                Effect::Leadership(leadership)
            }
            NodeEffect::DiscardSnapshot { spool } => Effect::DiscardSnapshot { spool },
            NodeEffect::ForeignHistory { leader, committed, seen } => {
                Effect::ForeignHistory { leader, committed, seen }
            }
            NodeEffect::HandingOver { to, lag } => Effect::HandingOver { to, lag },
            NodeEffect::RivalLeader { leader } => Effect::RivalLeader { leader },
            NodeEffect::Outdated { leader, index } => Effect::Outdated { leader, index },
            NodeEffect::ReadDone { ticket } => {
                self.ready_reads.push(ticket);
                return Ok(());
            }
            NodeEffect::ReadLog { first, last, bytes_max } => {
                Effect::ReadLog { first, last, bytes_max }
            }
            NodeEffect::Refused { ticket, why } => {
                Effect::Respond { ticket, response: NodeResponse::Rejected(why) }
            }
            NodeEffect::Removed => Effect::Removed,
            NodeEffect::Send { to, lane, frame } => Effect::Send { to, lane, frame },
            NodeEffect::SendSnapshot { to, header } => {
                let records = self.snapshots.remove(&to);
                let records = records.expect("the node sends only snapshots that were taken");
                Effect::SendSnapshot { to, header, records }
            }
        };
        environment.perform(environment_effect)
    }

    /// Writes the log inline if `inline` allows it and the log writer is idle. Otherwise queues the
    /// work for the log writer. Returns whether the node received new events.
    fn write_log<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        inline: Inline,
    ) -> Result<bool, E::StopReason> {
        // Do not wake a thread for work that can be deferred to the next write.
        if !self.log_work.iter().any(|work| inline.write_log || !work.can_wait()) {
            return Ok(false);
        }
        // A leader with followers never writes inline, because its fsync would delay their
        // messages.
        let leads_others =
            self.node.leadership().role == Role::Leader && self.node.conf_state().voters.len() > 1;
        let writer = if inline.write_log && !leads_others {
            environment.log_writer().take_idle_after(environment.orderer())
        } else {
            None
        };
        let Some(mut writer) = writer else {
            environment.log_writer().push_all(&mut self.log_work);
            return Ok(false);
        };
        let mut events = writer.write(self.log_work.drain(..))?;
        events.extend(writer.sync()?);
        // After this call, another thread may take the writer. That thread's reports go through the
        // orderer's queue, so they cannot overtake these events.
        environment.log_writer().put_back(writer);
        let has_events = !events.is_empty();
        for event in events {
            self.pass_to_node(environment, event)?;
        }
        Ok(has_events)
    }

    /// Returns whether this member is a follower, and the pending work for the state machine is
    /// only a small batch of commands.
    fn can_delay_apply(&self) -> bool {
        let is_commands_only = |work: &apply::StateWork<M::Request>| match work {
            apply::StateWork::Entries(entries) => {
                entries.iter().all(|entry| entry.kind == EntryKind::Normal)
            }
            _ => false,
        };
        self.node.leadership().role == Role::Follower
            && self.state_work.iter().all(is_commands_only)
            && apply::StateWork::can_run_inline(&self.state_work)
    }

    /// Returns whether the pending work for the state machine is quick enough to run inline, where
    /// it blocks the node.
    fn may_apply_inline<E: Environment<Machine = M>>(&self, environment: &E) -> bool {
        let is_sole_voter = self.node.conf_state().voters.len() <= 1;
        let is_quick = |work: &apply::StateWork<M::Request>| match work {
            apply::StateWork::Entries(entries) if is_sole_voter => {
                !entries.iter().any(|entry| environment.may_take_long(entry))
            }
            apply::StateWork::Entries(entries) => {
                entries.iter().all(|entry| environment.is_quick_to_apply(entry))
            }
            _ => true,
        };
        apply::StateWork::can_run_inline(&self.state_work) && self.state_work.iter().all(is_quick)
    }

    /// Applies entries inline or queues the work, like `write_log`. A follower may also delay the
    /// work, to batch it. Returns whether the node received new events.
    fn apply<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        inline: Inline,
    ) -> Result<bool, E::StopReason> {
        let now = environment.now();
        if self.state_work.is_empty() {
            self.batcher.record_idle(now);
            return Ok(false);
        }
        if !self.can_delay_apply() || environment.has_waiting_clients() {
            self.batcher.interrupt(now);
        } else if self.batcher.should_delay(now) {
            return Ok(false);
        }
        let applier = if inline.apply && self.may_apply_inline(environment) {
            environment.applier().take_idle_after(environment.orderer())
        } else {
            None
        };
        let Some(mut applier) = applier else {
            environment.applier().push_all(&mut self.state_work);
            return Ok(false);
        };
        let reports = applier.run(environment, self.state_work.drain(..))?;
        environment.applier().put_back(applier);
        let has_events = !reports.is_empty();
        for report in reports {
            self.process(environment, report)?;
        }
        Ok(has_events)
    }
}

impl<M: StateMachine> Owner for Orderer<M> {
    type Work = OrderWork;

    fn deadline(&self) -> Option<Time> {
        self.node.deadline().into_iter().chain(self.batcher.deadline()).min()
    }
}
