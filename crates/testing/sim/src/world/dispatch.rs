//! Executes the events of a simulation.

use bytes::Bytes;
use node::Event;
use units::{NodeId, Time};
use upkeep::OfflineRepair;

use super::{MemberEvent, World, WorldEvent};
use crate::checks::{Checks, Violation};
use crate::machine::Records;
use crate::member::running::Running;
use crate::stop::MemberStop;

impl World {
    /// Executes the next event.
    pub(crate) fn step(&mut self) -> Result<(), Violation> {
        let wakes = self
            .members
            .values()
            // A timer can be overdue, but the simulation's time must not go back.
            .filter_map(|member| Some((member.deadline()?.max(self.now), member.id)));
        let wake = wakes.min();
        let event = self.queue.first_key_value().map(|((at, _), _)| *at);
        self.events += 1;
        match (wake, event) {
            (Some((at, id)), event) if event.is_none_or(|event| at < event) => {
                self.now = at;
                self.trace.number(at.0.as_micros() as u64 ^ id.0);
                self.with_offline(id, OfflineRepair::handle_timeout)?;
                self.with_member(id, |running, _| running.wake())
            }
            (_, Some(_)) => {
                let ((at, _), event) = self.queue.pop_first().expect("the queue is not empty");
                self.now = at;
                match self.paused_until(&event) {
                    Some(until) => self.at(until, event),
                    None => self.execute(event)?,
                }
                Ok(())
            }
            (_, None) => Err(Violation("no timer and no future event is left".into())),
        }
    }

    /// When the member that receives this event continues, if it is paused.
    fn paused_until(&self, event: &WorldEvent) -> Option<Time> {
        let node = match event {
            WorldEvent::Call { to, .. }
            | WorldEvent::Frame { to, .. }
            | WorldEvent::SnapshotArrives { to, .. } => to,
            WorldEvent::Lost { from, .. } | WorldEvent::SnapshotLost { from: (from, _), .. } => {
                from
            }
            WorldEvent::Local { node, .. }
            | WorldEvent::Member { node, .. }
            | WorldEvent::Stops { node, .. } => node,
            _ => return None,
        };
        self.paused(*node)
    }

    pub(crate) fn paused(&self, node: NodeId) -> Option<Time> {
        self.members.get(&node)?.paused.filter(|until| *until > self.now)
    }

    fn execute(&mut self, event: WorldEvent) -> Result<(), Violation> {
        self.trace.number(self.now.0.as_micros() as u64);
        match event {
            WorldEvent::Frame { from, to, frame } => {
                self.trace.add(&frame);
                if !self.passes_quarantine(from, to)? {
                    return Ok(());
                }
                self.with_offline(to, |repair, now| repair.peer_seen(now, from))?;
                self.send_to_node(to, Event::Receive { from, frame })
            }
            WorldEvent::Client { client } => self.ask(client),
            WorldEvent::Crash { node } => self.crash(node),
            WorldEvent::ClientTimeout { ticket } => self.gives_up(ticket),
            WorldEvent::Call { from, to, call } => self.call_arrives(from, to, call),
            WorldEvent::Inspection => self.inspect(),
            WorldEvent::Journal { from, call } => {
                self.journal_receives(from, *call);
                Ok(())
            }
            WorldEvent::Local { node, ticket } => self.answer_locally(node, ticket),
            WorldEvent::Member { node, incarnation, what } => {
                let member = &self.members[&node];
                if !member.is_up() || member.incarnation != incarnation {
                    return Ok(());
                }
                self.execute_for_member(node, what)
            }
            WorldEvent::Lost { from, to } => {
                self.send_to_node(from, Event::Unreachable { peer: to })
            }
            WorldEvent::Operator => self.operate(),
            WorldEvent::Reconnect { node } => {
                self.network.reconnect(node);
                self.update_connections()
            }
            WorldEvent::Restart { node } => self.start(node),
            WorldEvent::FreeSpace { node } => self.make_room(node),
            WorldEvent::SnapshotArrives { from, to, heard, header, records } => {
                self.trace.add(&header);
                self.snapshot_arrives((from, heard), to, (header, records))
            }
            WorldEvent::SnapshotLost { from, to } => self.report_transfer(from, to, false),
            WorldEvent::Stops { node, incarnation } => {
                let same = self.members[&node].incarnation == incarnation;
                if same && self.running(node).is_some() { self.stop(node) } else { Ok(()) }
            }
            WorldEvent::ReadResponse { stream } => self.take(stream),
            WorldEvent::Fault => self.inject_fault(),
            WorldEvent::WatchClient { client } => self.watch(client),
        }
    }

    fn snapshot_arrives(
        &mut self,
        ((from, incarnation), heard): ((NodeId, u64), bool),
        to: NodeId,
        (header, records): (Bytes, Records),
    ) -> Result<(), Violation> {
        // The stream of a snapshot breaks if one of its ends stops or the link is cut.
        let sends = self.running(from).is_some() && self.members[&from].incarnation == incarnation;
        let takes = self.running(to).is_some() && !self.members[&to].disk.is_full();
        // A late snapshot had left its sender before the connection broke, so only the receiver
        // counts.
        let arrived = (sends && self.network.carries(from, to) || !heard) && takes;
        let arrived = arrived
            && self.passes_quarantine(from, to)?
            && self.admits_snapshot((from, to), &records)?;
        if arrived {
            self.note(if heard { "snapshot arrives" } else { "snapshot arrives late" });
            self.log.add(self.now, || format!("a snapshot of {from} arrives at {to}"));
            self.with_member(to, |running, _| running.receive_snapshot((from, header, records)))?;
        }
        if heard { self.report_transfer((from, incarnation), to, arrived) } else { Ok(()) }
    }

    /// Tells the process that has sent a snapshot how the transfer ended. After a restart, the
    /// member knows nothing of that transfer.
    fn report_transfer(
        &mut self,
        (from, incarnation): (NodeId, u64),
        to: NodeId,
        arrived: bool,
    ) -> Result<(), Violation> {
        if self.members[&from].incarnation != incarnation {
            return Ok(());
        }
        self.send_to_node(from, Event::SnapshotSent { to, arrived })
    }

    fn execute_for_member(&mut self, id: NodeId, what: MemberEvent) -> Result<(), Violation> {
        match what {
            MemberEvent::CheckpointCall(event) => self.checkpoint(id, *event),
            MemberEvent::CheckpointWait(effect) => self.checkpoint_waited(id, effect),
            MemberEvent::BootstrapEffectDone(effect) => self.finish_bootstrap_effect(id, *effect),
            MemberEvent::OwnWrite => self.write_without_client(id),
            MemberEvent::Registered(effect) => self.registered(id, *effect),
            MemberEvent::EngineSync => {
                self.with_member(id, |running, _| running.sync_engine())?;
                if self.running(id).is_some() {
                    self.next_engine_sync(id);
                }
                Ok(())
            }
            MemberEvent::Finished(task, result) => self.finish(id, task, *result),
            MemberEvent::Journal(result) => {
                let (event, found) = *result;
                self.journal_answers(id, event, found)
            }
            MemberEvent::Timeout(ticket) => self.time_out(id, ticket),
            MemberEvent::Node(event) => self.send_to_node(id, *event),
            MemberEvent::ReadChanges(request) => self.with_member(id, |running, _| {
                let outcome = running.machine.changes(&request)?;
                running.watch(watch::Event::ReadDone { token: request.token, outcome });
                Ok(())
            }),
            MemberEvent::ReadLog { first, last, bytes_max } => {
                self.with_member(id, |running, _| running.read_log((first, last, bytes_max)))
            }
            MemberEvent::Runs(worker) => self.with_member(id, |running, _| running.run(worker)),
            // Without a quorum, no other member depends on this one.
            MemberEvent::Stops if self.database.is_some() => self.stop(id),
            MemberEvent::Stops => self.leave(id),
            MemberEvent::Synced => self.with_member(id, |running, _| running.synced()),
            MemberEvent::Watch(event) => self.with_member(id, |running, _| {
                running.watch(event);
                Ok(())
            }),
        }
    }

    /// Passes an event to a member's node, if it runs. A paused member receives it after the pause.
    pub(crate) fn send_to_node(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        if let (Some(until), Some(member)) = (self.paused(id), self.members.get(&id)) {
            let (incarnation, what) = (member.incarnation, MemberEvent::Node(Box::new(event)));
            self.at(until, WorldEvent::Member { node: id, incarnation, what });
            return Ok(());
        }
        self.with_member(id, |running, _| running.handle(event))
    }

    /// Runs `act` on a member, if it runs.
    pub(crate) fn with_member(
        &mut self,
        id: NodeId,
        act: impl FnOnce(&mut Running, &mut Checks) -> Result<(), MemberStop>,
    ) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.running.is_some())
        else {
            return Ok(());
        };
        let step = member.with(self.now, |running| act(running, &mut self.checks));
        self.finish_step(id, step)
    }
}
