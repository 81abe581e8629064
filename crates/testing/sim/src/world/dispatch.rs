//! The simulator's event loop: advances time to the next event or timer, and dispatches it.

use bytes::Bytes;
use node::Event;
use units::{NodeId, Time};
use upkeep::OfflineRepair;

use super::{MemberEvent, World, WorldEvent};
use crate::checks::{Checks, Violation};
use crate::member::running::RunningMember;
use crate::stop::MemberStop;
use crate::store::Records;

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
                self.trace.add_u64(at.0.as_micros() as u64 ^ id.0);
                self.with_offline_repair(id, OfflineRepair::handle_timeout)?;
                self.with_member(id, |running, _| running.wake())
            }
            (_, Some(_)) => {
                let ((at, _), event) = self.queue.pop_first().expect("the queue is not empty");
                self.now = at;
                match self.paused_until(&event) {
                    Some(until) => self.schedule_at(until, event),
                    None => self.execute(event)?,
                }
                Ok(())
            }
            (_, None) => Err(Violation("no timer and no future event is left".into())),
        }
    }

    /// Returns the end of the pause, if the member that receives this event is paused.
    fn paused_until(&self, event: &WorldEvent) -> Option<Time> {
        let node = match event {
            WorldEvent::Call { to, .. }
            | WorldEvent::Frame { to, .. }
            | WorldEvent::SnapshotArrives { to, .. } => to,
            WorldEvent::FrameLost { from, .. }
            | WorldEvent::SnapshotLost { from: (from, _), .. } => from,
            WorldEvent::LocalRequest { node, .. }
            | WorldEvent::Member { node, .. }
            | WorldEvent::Stop { node, .. } => node,
            _ => return None,
        };
        self.paused(*node)
    }

    pub(crate) fn paused(&self, node: NodeId) -> Option<Time> {
        self.members.get(&node)?.paused.filter(|until| *until > self.now)
    }

    fn execute(&mut self, event: WorldEvent) -> Result<(), Violation> {
        self.trace.add_u64(self.now.0.as_micros() as u64);
        match event {
            WorldEvent::Frame { from, to, frame } => {
                self.trace.add(&frame);
                if !self.passes_quarantine(from, to)? {
                    return Ok(());
                }
                self.with_offline_repair(to, |repair, now| repair.peer_seen(now, from))?;
                self.send_to_node(to, Event::Receive { from, frame })
            }
            WorldEvent::Client { client } => self.send_next_request(client),
            WorldEvent::Crash { node } => self.crash(node),
            WorldEvent::ClientTimeout { ticket } => self.abandon_request(ticket),
            WorldEvent::Call { from, to, call } => self.on_call(from, to, call),
            WorldEvent::Inspection => self.inspect(),
            WorldEvent::Journal { from, call } => {
                self.on_journal_call(from, *call);
                Ok(())
            }
            WorldEvent::LocalRequest { node, ticket } => self.serve_locally(node, ticket),
            WorldEvent::Member { node, incarnation, what } => {
                let member = &self.members[&node];
                if !member.is_up() || member.incarnation != incarnation {
                    return Ok(());
                }
                self.execute_member_event(node, what)
            }
            WorldEvent::FrameLost { from, to } => {
                self.send_to_node(from, Event::Unreachable { peer: to })
            }
            WorldEvent::Operator => self.replace_lost_member(),
            WorldEvent::Reconnect { node } => {
                self.network.reconnect(node);
                self.update_connections()
            }
            WorldEvent::Restart { node } => self.start(node),
            WorldEvent::FreeSpace { node } => self.free_disk_space(node),
            WorldEvent::SnapshotArrives { from, to, is_reported, header, records } => {
                self.trace.add(&header);
                self.deliver_snapshot((from, is_reported), to, (header, records))
            }
            WorldEvent::SnapshotLost { from, to } => self.report_transfer(from, to, false),
            WorldEvent::Stop { node, incarnation } => {
                let same = self.members[&node].incarnation == incarnation;
                if same && self.running(node).is_some() { self.stop(node) } else { Ok(()) }
            }
            WorldEvent::ReadWatch { stream } => self.read_response(stream),
            WorldEvent::Fault => self.inject_fault(),
            WorldEvent::WatchClient { client } => self.step_watch_client(client),
        }
    }

    fn deliver_snapshot(
        &mut self,
        ((from, incarnation), is_reported): ((NodeId, u64), bool),
        to: NodeId,
        (header, records): (Bytes, Records),
    ) -> Result<(), Violation> {
        // A snapshot transfer breaks if either end stops, or if the link is cut.
        let is_sending =
            self.running(from).is_some() && self.members[&from].incarnation == incarnation;
        let can_receive = self.running(to).is_some() && !self.members[&to].disk.is_full();
        // A late snapshot had left its sender before the connection broke, so only the receiver
        // matters.
        let arrived =
            (is_sending && self.network.is_link_up(from, to) || !is_reported) && can_receive;
        let arrived = arrived
            && self.passes_quarantine(from, to)?
            && self.admits_snapshot((from, to), &records)?;
        if arrived {
            self.count(if is_reported { "snapshot arrives" } else { "snapshot arrives late" });
            self.log.add(self.now, || format!("a snapshot of {from} arrives at {to}"));
            self.with_member(to, |running, _| running.receive_snapshot((from, header, records)))?;
        }
        if is_reported { self.report_transfer((from, incarnation), to, arrived) } else { Ok(()) }
    }

    /// Reports the result of a snapshot transfer to the process that sent it. A member that has
    /// restarted since then knows nothing of that transfer.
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

    fn execute_member_event(&mut self, id: NodeId, what: MemberEvent) -> Result<(), Violation> {
        match what {
            MemberEvent::CheckpointCall(event) => self.step_checkpointing(id, *event),
            MemberEvent::CheckpointWait(effect) => self.finish_checkpoint_wait(id, effect),
            MemberEvent::BootstrapEffectDone(effect) => self.finish_bootstrap_effect(id, *effect),
            MemberEvent::OwnWrite => self.write_without_client(id),
            MemberEvent::RegistrationDone(effect) => self.finish_registration_effect(id, *effect),
            MemberEvent::EngineSync => {
                self.with_member(id, |running, _| running.sync_engine())?;
                if self.running(id).is_some() {
                    self.schedule_engine_sync(id);
                }
                Ok(())
            }
            MemberEvent::TaskFinished(task, result) => self.finish_task(id, task, *result),
            MemberEvent::Journal(result) => {
                let (event, found) = *result;
                self.on_journal_response(id, event, found)
            }
            MemberEvent::Timeout(ticket) => self.time_out(id, ticket),
            MemberEvent::Node(event) => self.send_to_node(id, *event),
            MemberEvent::ReadChanges(request) => self.with_member(id, |running, _| {
                let outcome = running.store.read_changes(&request)?;
                running.watch(watch::Event::ReadDone { token: request.token, outcome });
                Ok(())
            }),
            MemberEvent::ReadLog { first, last, bytes_max } => {
                self.with_member(id, |running, _| running.read_log((first, last, bytes_max)))
            }
            MemberEvent::Run(worker) => self.with_member(id, |running, _| running.run(worker)),
            // With a journal there is no quorum, so no other member depends on this one.
            MemberEvent::Stop if self.database.is_some() => self.stop(id),
            MemberEvent::Stop => self.stop_removed(id),
            MemberEvent::Synced => self.with_member(id, |running, _| running.finish_sync()),
            MemberEvent::Watch(event) => self.with_member(id, |running, _| {
                running.watch(event);
                Ok(())
            }),
        }
    }

    /// Passes an event to a member's node, if it runs. A paused member receives it after the pause.
    pub(crate) fn send_to_node(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        if let (Some(until), Some(member)) = (self.paused(id), self.members.get(&id)) {
            let incarnation = member.incarnation;
            let what = MemberEvent::Node(Box::new(event));
            self.schedule_at(until, WorldEvent::Member { node: id, incarnation, what });
            return Ok(());
        }
        self.with_member(id, |running, _| running.handle(event))
    }

    /// Runs `act` on a member, if it runs.
    pub(crate) fn with_member(
        &mut self,
        id: NodeId,
        act: impl FnOnce(&mut RunningMember, &mut Checks) -> Result<(), MemberStop>,
    ) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.running.is_some())
        else {
            return Ok(());
        };
        let step = member.with_running(self.now, |running| act(running, &mut self.checks));
        self.finish_step(id, step)
    }
}
