//! Executes the effects that simulated members request, such as sending frames and syncing the log.
//! It also starts and stops members.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use node::{Event, Intake, Lane, ProposalPriority};
use state::{Command, Completion};
use units::{ConfState, NodeId, Term};

use super::{MemberEvent, World, WorldEvent};
use crate::checks::Violation;
use crate::disk::Disk;
use crate::fault_kinds::FaultKind;
use crate::member::running::{RunningMember, Worker};
use crate::member::{MemberEffect, MemberOutput};
use crate::stop::MemberStop;

/// The duration of a stalled sync. It can exceed the election timeout and the client timeout.
const STALL: RangeInclusive<Duration> = Duration::from_millis(300)..=Duration::from_secs(10);

/// The duration of a sync while all logs are slow. A leader with this much lag tries to find a
/// faster member to take over.
const SLOW_SYNC: RangeInclusive<Duration> = Duration::from_millis(500)..=Duration::from_millis(800);

impl World {
    /// Checks the actions of a member's step. Then executes its effects, or handles the reason why
    /// it stopped.
    pub(crate) fn finish_step(&mut self, id: NodeId, step: MemberOutput) -> Result<(), Violation> {
        let MemberOutput { actions, mut effects } = step;
        for action in actions {
            match self.check_action(id, action) {
                Ok(()) => {}
                Err(MemberStop::Violation(violation)) => return Err(violation),
                // The check has read the engine and found damage, as any other reader would.
                Err(stop) => effects = effects.and(Err(stop)),
            }
        }
        match effects {
            Ok(effects) => {
                effects.into_iter().try_for_each(|effect| self.execute_effect(id, effect))
            }
            Err(MemberStop::Fault(why)) => self.stop_after_fault(id, &why),
            Err(MemberStop::JournalLoss(loss)) => self.stop_after_loss(id, loss),
            Err(MemberStop::Outdated(reason)) => self.stop_outdated(id, reason),
            Err(MemberStop::TooOld) => self.stop_too_old(id),
            Err(MemberStop::Violation(violation)) => Err(violation),
        }
    }

    fn execute_effect(&mut self, id: NodeId, effect: MemberEffect) -> Result<(), Violation> {
        use MemberEffect::*;
        match effect {
            Completed(completions) => self.complete_commands(id, &completions)?,
            ConfirmLeadership { renewal, stalls } => {
                let ticket = self.clients.next_ticket();
                self.count("renewal waits for a quorum");
                self.confirming.insert(ticket, (renewal, stalls));
                self.send_to_node(id, Event::Read { ticket })?;
            }
            EndStreams => self.close_streams(id)?,
            Journal(effect) => self.call_journal(id, effect),
            Propose { command, by_leader_of } => self.propose(id, *command, by_leader_of)?,
            ReadDone(ticket, point) => {
                self.on_node_response(id, ticket, Ok(()))?;
                self.on_read_ready(id, ticket, point)?;
                self.finish_confirmed_renewal(id, ticket)?;
            }
            ReadChanges(request) => {
                let range = Duration::from_millis(0)..=Duration::from_millis(100);
                self.schedule_for(id, range, MemberEvent::ReadChanges(request));
            }
            ReadLog { first, last, bytes_max } => {
                let what = MemberEvent::ReadLog { first, last, bytes_max };
                self.schedule_for(id, self.parameters.read.clone(), what);
            }
            Rejected(ticket, why) => {
                self.on_node_response(id, ticket, Err(why.into()))?;
                self.on_rejected(ticket, why)?;
            }
            Renewed(ticket) => self.complete_request(ticket)?,
            Run(worker) => {
                let range = match worker {
                    Worker::Applier => self.parameters.apply.clone(),
                    Worker::Installer => self.parameters.install.clone(),
                    Worker::LogWriter | Worker::Orderer | Worker::Upkeep => {
                        self.parameters.wake.clone()
                    }
                };
                self.schedule_for(id, range, MemberEvent::Run(worker));
            }
            Send { to, lane, frame } => self.send_frame((id, to), lane, &frame),
            SendSnapshot { to, header, records } => {
                let delay = self.network.delay() * 3;
                let from = (id, self.members[&id].incarnation);
                let is_reported = !self.network.breaks_transfer();
                self.count(if is_reported { "snapshot sent" } else { "snapshot cut off" });
                if is_reported || self.network.delivers_late() {
                    let late = if is_reported { delay } else { delay + self.network.late_delay() };
                    let event =
                        WorldEvent::SnapshotArrives { from, to, is_reported, header, records };
                    self.schedule_after(late, event);
                }
                if !is_reported {
                    self.schedule_after(delay, WorldEvent::SnapshotLost { from, to });
                }
            }
            Stop => self.schedule_for(id, self.parameters.sync.clone(), MemberEvent::Stop),
            Sync => {
                let range =
                    self.stalled_sync_duration(id).unwrap_or_else(|| self.sync_duration(id));
                self.schedule_for(id, range, MemberEvent::Synced);
            }
            WatchResponse { stream, response } => self.receive_response(stream, response)?,
            Upkeep(effect) => self.perform_upkeep(id, effect)?,
        }
        Ok(())
    }

    /// Completes the keep-alive that was waiting for this read, if there is one.
    fn finish_confirmed_renewal(
        &mut self,
        id: NodeId,
        read: node::Ticket,
    ) -> Result<(), Violation> {
        let Some((renewal, stalls)) = self.confirming.remove(&read) else { return Ok(()) };
        self.members[&id].running.iter().for_each(|running| running.stalls.confirm(stalls));
        self.complete_request(renewal)
    }

    fn send_frame(&mut self, (from, to): (NodeId, NodeId), lane: Lane, frame: &Bytes) {
        if lane == Lane::Bulk {
            self.count("proposal forwarded");
        }
        let delays = self.network.transmit_frame(self.now, (from, to), lane, frame);
        if delays.is_empty() && self.network.reports_loss() {
            let delay = self.network.delay();
            self.schedule_after(delay, WorldEvent::FrameLost { from, to });
        }
        for delay in delays {
            self.network.record_arrival(from, to, self.now + delay);
            self.schedule_after(delay, WorldEvent::Frame { from, to, frame: frame.clone() });
        }
    }

    fn complete_commands(
        &mut self,
        id: NodeId,
        completions: &[Completion],
    ) -> Result<(), Violation> {
        for completion in completions {
            let result = completion.result.as_ref().map(drop).map_err(|it| (*it).into());
            self.on_node_response(id, node::Ticket(completion.request), result)?;
            self.on_applied(id, completion)?;
        }
        Ok(())
    }

    /// Has a member propose a command for which no client waits.
    pub(crate) fn propose(
        &mut self,
        id: NodeId,
        mut command: Command,
        by_leader_of: Option<Term>,
    ) -> Result<(), Violation> {
        let ticket = self.clients.next_ticket();
        // The header may already name a user. `host` adds the request ID in the same way.
        command.header.get_or_insert_default().id = ticket.0;
        if let Some(request) = &command.lease_checkpoint {
            self.count("checkpoint or removal proposed");
            self.log.add(self.now, || format!("{id} proposes as {ticket:?}: {request:?}"));
            let stored = request.checkpoints.iter().filter(|one| one.remaining_ttl > 0);
            self.renewals.record_checkpoint(id, ticket.0, stored.map(|one| one.id).collect());
        }
        let command = self.encode(id, &command);
        let urgency = ProposalPriority::Urgent;
        self.send_to_node(
            id,
            Event::Propose { ticket, command, priority: urgency, required_term: by_leader_of },
        )
    }

    /// Returns the duration of a sync that starts now, or `None` if it is not one of the stalled
    /// ones.
    fn stalled_sync_duration(&mut self, id: NodeId) -> Option<RangeInclusive<Duration>> {
        let member = self.members.get_mut(&id).expect("the member exists");
        member.syncs_to_stall = member.syncs_to_stall.checked_sub(1)?;
        let leads = member.running.as_ref().is_some_and(RunningMember::is_leader);
        self.count_fault(FaultKind::StalledSync);
        self.count(if leads { "stalled sync of a leader" } else { "stalled sync" });
        self.log.add(self.now, || format!("a sync of {id} is stalled"));
        Some(STALL)
    }

    /// Returns the duration of any other sync that starts now.
    fn sync_duration(&self, id: NodeId) -> RangeInclusive<Duration> {
        let member = &self.members[&id];
        if self.now < member.stalled_until {
            let remaining = member.stalled_until.since(self.now);
            return remaining..=remaining;
        }
        if self.now < member.slow_until { SLOW_SYNC } else { self.parameters.sync.clone() }
    }

    pub(crate) fn start(&mut self, id: NodeId) -> Result<(), Violation> {
        let member = &self.members[&id];
        if member.is_up() || member.removed || member.lost {
            return Ok(());
        }
        if self.database.is_some() {
            return self.start_journaled(id);
        }
        self.update_release(id);
        self.draw_term_binding(id);
        let member = self.members.get_mut(&id).expect("the member exists");
        let power_off_in_start = member.power_off_in_start.take();
        if let Some(calls) = power_off_in_start {
            member.disk.power_off_after(calls);
        }
        self.log.add(self.now, || format!("{id} starts"));
        let started = self.run_start(id);
        let full = self.members[&id].disk.is_full();
        let has_failed = started.is_err();
        if !self.finish_start(id, started)? {
            if has_failed {
                self.count(power_off_in_start.map_or("start that fails", |_| "crash in recovery"));
            }
            return Ok(());
        }
        self.on_log_recovered(id);
        // A node that starts does not know whether the disk is full.
        self.send_to_node(id, Event::Intake(if full { Intake::Closed } else { Intake::Open }))?;
        self.schedule_engine_sync(id);
        self.configure_autopilot(id)?;
        self.step_bootstrap_check(id, lifecycle::bootstrap_check::Event::Done)?;
        self.update_connections()
    }

    /// Stops a member because of a disk fault. If its disks are corrupt, the member is lost and
    /// does not restart.
    fn stop_after_fault(&mut self, id: NodeId, why: &str) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("the member exists");
        if !member.disk.may_fail() {
            return Err(Disk::unexpected_fault(why));
        }
        member.lost = member.disk.has_detected_damage();
        let lost = member.lost;
        let power = member.random.permille(self.parameters.power_off_permille);
        self.count(if lost { self.damage_tally_name() } else { "end by a disk's fault" });
        self.log.add(self.now, || format!("{id} ends, power off: {power}: {why}"));
        if power { self.crash(id) } else { self.kill(id) }
    }

    /// Cuts the power of a member. It restarts after a while.
    pub(crate) fn crash(&mut self, id: NodeId) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{id} loses power"));
        let member = self.members.get_mut(&id).expect("the member exists");
        member.crash();
        self.on_exit(id)
    }

    /// Kills a member's process. It restarts after a while.
    pub(crate) fn kill(&mut self, id: NodeId) -> Result<(), Violation> {
        self.log.add(self.now, || format!("{id} dies"));
        let member = self.members.get_mut(&id).expect("the member exists");
        member.kill();
        self.on_exit(id)
    }

    /// Shuts a member down cleanly: it finishes its work, and syncs everything to disk.
    pub(crate) fn stop(&mut self, id: NodeId) -> Result<(), Violation> {
        self.with_member(id, |running, _| running.stop())?;
        if self.running(id).is_none() {
            return Ok(());
        }
        self.count_fault(FaultKind::Stop);
        self.log.add(self.now, || format!("{id} has stopped"));
        self.members.get_mut(&id).expect("the member exists").close();
        self.on_exit(id)
    }

    fn on_exit(&mut self, id: NodeId) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("the member exists");
        member.end_sync_delays();
        let downtime = member.random.duration(&self.parameters.downtime);
        self.disconnect_clients(id);
        self.report_exit(id);
        self.drop_streams(id)?;
        self.schedule_after(downtime, WorldEvent::Restart { node: id });
        self.tasks.remove(&id);
        self.update_connections()
    }

    /// Stops a removed member once all remaining voters have applied the removal. A careful
    /// operator does the same. If one of two voters stops earlier, the other one cannot continue,
    /// because it does not know that it is the only voter.
    pub(crate) fn stop_removed(&mut self, id: NodeId) -> Result<(), Violation> {
        let running = self.members[&id].running.as_ref().expect("the member runs");
        let index = running.store.index();
        let remaining_voters = running.store.applied().conf_state.voters;
        let knows = |id: &NodeId| {
            self.members[id].lost || self.applied(*id).is_some_and(|applied| applied >= index)
        };
        if !remaining_voters.iter().all(knows) {
            self.schedule_for(
                id,
                Duration::from_secs(1)..=Duration::from_secs(2),
                MemberEvent::Stop,
            );
            return Ok(());
        }
        self.members.get_mut(&id).expect("the member exists").removed = true;
        self.crash(id)
    }

    pub(crate) fn schedule_engine_sync(&mut self, id: NodeId) {
        self.schedule_for(id, self.parameters.engine_sync.clone(), MemberEvent::EngineSync);
    }
}

/// Returns the name under which the tally counts a membership change.
pub(super) fn change_name(before: &ConfState, after: &ConfState) -> &'static str {
    let voters = &after.voters;
    let learners = &after.learners;
    let added = voters.iter().find(|id| !before.voters.contains(id));
    match added {
        Some(id) if before.learners.contains(id) => "learner promoted",
        Some(_) => "voter added",
        None if learners.len() > before.learners.len() => "learner added",
        None => "member removed",
    }
}

/// Whether the members for which `holds` is true form a quorum. A joint configuration needs a
/// majority of both halves.
pub(super) fn is_quorum(conf_state: &ConfState, holds: impl Fn(&NodeId) -> bool) -> bool {
    let majority = |voters: &[NodeId]| {
        voters.is_empty() || voters.iter().filter(|id| holds(id)).count() > voters.len() / 2
    };
    majority(&conf_state.voters) && majority(&conf_state.voters_outgoing)
}
