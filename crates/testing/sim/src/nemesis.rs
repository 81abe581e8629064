//! The nemesis, as in Jepsen: injects random faults into the simulated cluster. It also acts as the
//! operator, who changes members and requests repairs.

mod autopilot;
mod damage;
mod data;
mod failover;
mod inspection;
mod journaled;
mod membership;

use std::time::Duration;

use node::{Event, Intake};
use raftlog_wal::files::DiskCallKind;
use units::NodeId;

use crate::checks::Violation;
use crate::clock::NOMINAL_RATE;
use crate::disk::Disk;
use crate::fault_kinds::FaultKind;
use crate::member::Member;
use crate::member::running::RunningMember;
use crate::world::{World, WorldEvent};

pub(crate) use damage::MemberReplacement;
pub(crate) use data::RepairFaults;

/// The faults that `journaled.rs` injects in a run with a journal.
const JOURNAL_FAULTS: [FaultKind; 8] = [
    FaultKind::AddMember,
    FaultKind::JournalCut,
    FaultKind::JournalDown,
    FaultKind::JournalFailover,
    FaultKind::Remove,
    FaultKind::Stop,
    FaultKind::Wipe,
    FaultKind::WipeAll,
];

const fn millis(low: u64, high: u64) -> std::ops::RangeInclusive<Duration> {
    Duration::from_millis(low)..=Duration::from_millis(high)
}

impl World {
    /// Injects a random fault or operator action, and schedules the next one.
    pub(crate) fn inject_fault(&mut self) -> Result<(), Violation> {
        let ids = self.live_ids();
        if !self.injects_faults || ids.is_empty() {
            return Ok(());
        }
        self.schedule_fault();
        let kind = *self.nemesis.pick(&self.parameters.faults);
        // Faults have the largest effect on the leader, so it is picked more often.
        let prefers_leader = self.nemesis.permille(300);
        let leader = self.leader(&ids).filter(|_| prefers_leader);
        let target = leader.unwrap_or(*self.nemesis.pick(&ids));
        if self.without.contains(kind) {
            return Ok(());
        }
        self.log.add(self.now, || format!("{kind} at {target}"));
        let injected = if self.database.is_some() && JOURNAL_FAULTS.contains(&kind) {
            self.inject_with_journal(kind, target, &ids)?
        } else {
            self.inject(kind, target, &ids)?
        };
        if injected {
            self.count_fault(kind);
        }
        self.update_connections()
    }

    /// Injects a fault. Returns whether it happened, because some faults are not always possible.
    fn inject(
        &mut self,
        kind: FaultKind,
        target: NodeId,
        ids: &[NodeId],
    ) -> Result<bool, Violation> {
        let is_up = self.running(target).is_some();
        match kind {
            FaultKind::AddMember
            | FaultKind::AddLearner
            | FaultKind::Promote
            | FaultKind::Remove => {
                return self.change_members(kind, target);
            }
            FaultKind::CrashInRepair
            | FaultKind::Diverge
            | FaultKind::LoseDirectory
            | FaultKind::LoseEngine
            | FaultKind::OldCopy
            | FaultKind::RotCopy => return self.inject_data_fault(kind, target),
            FaultKind::DeafFollower
            | FaultKind::FalseReport
            | FaultKind::LoseLeader
            | FaultKind::SlowLogs
            | FaultKind::StalledLog => return self.inject_failover(kind, target, ids),
            FaultKind::Drain | FaultKind::LoseMachine | FaultKind::SetVoters => {
                return self.inject_for_autopilot(kind, target);
            }
            FaultKind::Downgrade if is_up => return self.downgrade(target),
            FaultKind::Migrate if is_up => self.migrate_at_random(target)?,
            FaultKind::Repair if is_up => {
                let id = *self.nemesis.pick(ids);
                self.request_repair(target, id)?;
            }
            FaultKind::ClientDies => return self.disconnect_client(),
            FaultKind::Crash if is_up => self.crash(target)?,
            FaultKind::Kill if is_up => self.kill(target)?,
            FaultKind::CrashAll => return self.crash_all(ids),
            FaultKind::CrashInRecovery if is_up => self.crash_in_recovery(target)?,
            FaultKind::Drift | FaultKind::Freeze | FaultKind::Jump => {
                self.inject_clock_fault(kind, target)
            }
            FaultKind::FullDisk if is_up => return self.fill_disk(target),
            FaultKind::IsolateLeader => return Ok(self.isolate_leader(ids)),
            FaultKind::Mend => return Ok(self.network.heal_all()),
            FaultKind::MendOne => return Ok(self.network.heal_one(&mut self.nemesis)),
            FaultKind::MoveLeader if is_up => {
                let ticket = self.clients.next_ticket();
                let to = *self.nemesis.pick(ids);
                self.send_to_node(target, Event::Transfer { ticket, to })?;
            }
            FaultKind::Partition => return Ok(self.network.partition(ids, &mut self.nemesis)),
            FaultKind::PauseLong if is_up => return Ok(self.pause(target, millis(1_500, 8_000))),
            FaultKind::PauseShort if is_up => return Ok(self.pause(target, millis(20, 900))),
            FaultKind::GarbageTail
            | FaultKind::Misdirect
            | FaultKind::RotEngine
            | FaultKind::RotLog
            | FaultKind::Wipe => {
                return self.damage_disk(kind, target);
            }
            FaultKind::ResetLink | FaultKind::SlowLink => {
                return Ok(self.inject_link_fault(kind, target, ids));
            }
            FaultKind::RotSnapshot => return self.corrupt_snapshots(ids),
            FaultKind::Stop if is_up => return self.stop_cleanly(target, ids),
            FaultKind::Storm => return Ok(self.restart_storm(ids)),
            _ => return Ok(is_up && self.inject_disk_fault(kind, target)),
        }
        Ok(true)
    }

    /// Makes a call to a disk of a running member fail or stall. Returns whether the fault counts.
    fn inject_disk_fault(&mut self, kind: FaultKind, id: NodeId) -> bool {
        match kind {
            FaultKind::EngineError => self.disk(id).fail_engine(),
            FaultKind::PowerOff => {
                let calls = self.nemesis.in_range(0..=6);
                self.disk(id).power_off_after(calls);
            }
            FaultKind::ReadError => self.disk(id).fail_next(DiskCallKind::Read),
            FaultKind::StalledSync => {
                // Each stalled sync is counted when it happens.
                self.member(id).syncs_to_stall = self.nemesis.in_range(1..=4);
                return false;
            }
            FaultKind::SyncError => self.disk(id).fail_next(DiskCallKind::Sync),
            FaultKind::WriteError => {
                let call = *self.nemesis.pick(&[DiskCallKind::Write, DiskCallKind::Namespace]);
                self.disk(id).fail_next(call);
            }
            _ => unreachable!("{kind} is no fault of a disk"),
        }
        true
    }

    fn isolate_leader(&mut self, ids: &[NodeId]) -> bool {
        let Some(leader) = self.leader(ids) else { return false };
        self.network.isolate(leader, ids);
        // A leader with a frozen clock does not notice that it has lost its quorum.
        if self.parameters.faults.contains(&FaultKind::Freeze)
            && !self.without.contains(FaultKind::Freeze)
        {
            self.inject_clock_fault(FaultKind::Freeze, leader);
            self.count_fault(FaultKind::Freeze);
        }
        true
    }

    /// Returns a member that is the leader, or believes that it is.
    pub(crate) fn leader(&self, ids: &[NodeId]) -> Option<NodeId> {
        let leads = |id: &NodeId| {
            self.members[id].running.as_ref().is_some_and(|running| running.is_leader())
        };
        ids.iter().copied().find(leads)
    }

    pub(crate) fn schedule_fault(&mut self) {
        if !self.parameters.faults.is_empty() {
            let pause = self.nemesis.duration(&self.parameters.fault_every);
            self.schedule_after(pause, WorldEvent::Fault);
        }
    }

    fn disk(&mut self, id: NodeId) -> &mut Disk {
        &mut self.members.get_mut(&id).expect("the member exists").disk
    }

    fn crash_all(&mut self, ids: &[NodeId]) -> Result<bool, Violation> {
        let running: Vec<NodeId> = ids.iter().filter_map(|id| self.running(*id)).collect();
        running.iter().try_for_each(|id| self.crash(*id))?;
        Ok(!running.is_empty())
    }

    /// Cuts the power of a member, and again during its next start.
    fn crash_in_recovery(&mut self, id: NodeId) -> Result<(), Violation> {
        let calls = self.nemesis.in_range(0..=10);
        self.members.get_mut(&id).expect("the member exists").power_off_in_start = Some(calls);
        self.crash(id)
    }

    /// Restarts all running members, one shortly after the other.
    fn restart_storm(&mut self, ids: &[NodeId]) -> bool {
        let running: Vec<NodeId> = ids.iter().filter_map(|id| self.running(*id)).collect();
        for id in &running {
            let delay = self.nemesis.duration(&millis(0, 400));
            self.schedule_after(delay, WorldEvent::Crash { node: *id });
            let back = delay + self.nemesis.duration(&millis(1, 100));
            self.schedule_after(back, WorldEvent::Restart { node: *id });
        }
        !running.is_empty()
    }

    fn pause(&mut self, id: NodeId, range: std::ops::RangeInclusive<Duration>) -> bool {
        let span = self.nemesis.duration(&range);
        // A pause is not extended, because the events that wait for its end must keep their order.
        let pauses = self.paused(id).is_none();
        if pauses {
            let until = self.now + span;
            let pause = (span >= Duration::from_secs(1)).then_some(self.now..until);
            let member = self.member(id);
            member.paused = Some(until);
            member.long_pause = pause;
        }
        pauses
    }

    fn inject_clock_fault(&mut self, kind: FaultKind, id: NodeId) {
        let rate = *self.nemesis.pick(&[500, 950, NOMINAL_RATE, 1_050, 2_000]);
        let span = self.nemesis.duration(&millis(10, 10_000));
        let forward = self.nemesis.permille(500);
        let now = self.now;
        let member = self.members.get_mut(&id).expect("the member exists");
        let Member { clock, lease_deadlines, revision_times, .. } = member;
        match kind {
            FaultKind::Drift => clock.set_rate(now, rate),
            FaultKind::Freeze => clock.set_rate(now, 0),
            _ if forward => clock.jump_forward(now, span),
            _ => {
                clock.jump_back(now, span);
                lease_deadlines.set_back(span);
                revision_times.set_back(span);
            }
        }
    }

    /// Slows a link down, or resets it: drops everything in flight between two members, and
    /// notifies the senders. Returns whether that had any effect.
    fn inject_link_fault(&mut self, kind: FaultKind, target: NodeId, ids: &[NodeId]) -> bool {
        let other = *self.nemesis.pick(ids);
        if other == target {
            return false;
        }
        if kind == FaultKind::SlowLink {
            self.network.slow_down((target, other), &mut self.nemesis);
            return true;
        }
        let ends = [(target, other), (other, target)];
        let lost = self.remove_events(|event| match event {
            WorldEvent::Frame { from, to, .. } => ends.contains(&(*from, *to)),
            WorldEvent::SnapshotArrives { from, to, is_reported, .. } => {
                *is_reported && ends.contains(&(from.0, *to))
            }
            _ => false,
        });
        let mut notified = Vec::new();
        let any = !lost.is_empty();
        for event in lost {
            match event {
                WorldEvent::Frame { from, to, .. } => {
                    self.network.count_fault("frame lost by a reset");
                    if !notified.contains(&from) {
                        notified.push(from);
                        self.schedule_after(Duration::ZERO, WorldEvent::FrameLost { from, to });
                    }
                }
                WorldEvent::SnapshotArrives { from, to, .. } => {
                    self.count("snapshot lost by a reset");
                    self.schedule_after(Duration::ZERO, WorldEvent::SnapshotLost { from, to });
                }
                _ => unreachable!("only frames and snapshots were withdrawn"),
            }
        }
        any
    }

    /// Damages all snapshots that were received and not installed yet.
    fn corrupt_snapshots(&mut self, ids: &[NodeId]) -> Result<bool, Violation> {
        let mut any = false;
        for id in ids {
            let mut corrupted = false;
            self.with_member(*id, |running, _| {
                corrupted = running.corrupt_snapshots();
                Ok(())
            })?;
            if corrupted {
                self.disk(*id).expect_fault();
            }
            any |= corrupted;
        }
        Ok(any)
    }

    /// Shuts a member down cleanly. A leader first transfers its leadership. The fault is counted
    /// when the member has stopped.
    fn stop_cleanly(&mut self, id: NodeId, ids: &[NodeId]) -> Result<bool, Violation> {
        let running = self.members[&id].running.as_ref();
        if running.is_some_and(RunningMember::is_leader) {
            let ticket = self.clients.next_ticket();
            let to = *self.nemesis.pick(ids);
            self.send_to_node(id, Event::Transfer { ticket, to })?;
        }
        let delay = self.nemesis.duration(&millis(0, 1_000));
        let incarnation = self.members[&id].incarnation;
        self.schedule_after(delay, WorldEvent::Stop { node: id, incarnation });
        Ok(false)
    }

    /// Fills a member's disk. As on a real member, no further commands enter its log.
    fn fill_disk(&mut self, id: NodeId) -> Result<bool, Violation> {
        if self.disk(id).is_full() {
            return Ok(false);
        }
        self.disk(id).fill();
        let span = self.nemesis.duration(&millis(500, 10_000));
        self.schedule_after(span, WorldEvent::FreeSpace { node: id });
        self.send_to_node(id, Event::Intake(Intake::Closed))?;
        Ok(true)
    }

    fn disconnect_client(&mut self) -> Result<bool, Violation> {
        let client = self.nemesis.below(self.clients.sessions.len());
        let Some(ticket) = self.clients.pending_of(client) else { return Ok(false) };
        self.abandon_request(ticket)?;
        Ok(true)
    }
}
