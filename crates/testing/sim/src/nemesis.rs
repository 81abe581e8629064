//! Injects faults, and acts as an operator at the same time.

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
use crate::clock::TRUE_RATE;
use crate::disk::Disk;
use crate::kinds::FaultKind;
use crate::member::Member;
use crate::member::running::Running;
use crate::world::{World, WorldEvent};

pub(crate) use damage::Replacement;
pub(crate) use data::Ambush;

/// The faults that `journaled.rs` injects in a run with a journal.
const WITH_JOURNAL: [FaultKind; 8] = [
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
    /// Injects a fault, repairs the network, or requests a membership change.
    pub(crate) fn inject_fault(&mut self) -> Result<(), Violation> {
        let ids = self.ids();
        if !self.injects_faults || ids.is_empty() {
            return Ok(());
        }
        self.schedule_fault();
        let kind = *self.nemesis.pick(&self.parameters.kinds);
        // Faults of the leader have the largest effect, so it is chosen more often.
        let prefers = self.nemesis.permille(300);
        let leader = self.leader(&ids).filter(|_| prefers);
        let one = leader.unwrap_or(*self.nemesis.pick(&ids));
        if self.without.has(kind) {
            return Ok(());
        }
        self.log.add(self.now, || format!("{kind} at {one}"));
        let happens = if self.database.is_some() && WITH_JOURNAL.contains(&kind) {
            self.inject_with_journal(kind, one, &ids)?
        } else {
            self.inject(kind, one, &ids)?
        };
        if happens {
            self.count_fault(kind);
        }
        self.update_connections()
    }

    /// Injects a fault. Returns whether it happened, because some faults are not always possible.
    fn inject(&mut self, kind: FaultKind, one: NodeId, ids: &[NodeId]) -> Result<bool, Violation> {
        let runs = self.running(one).is_some();
        match kind {
            FaultKind::AddMember
            | FaultKind::AddLearner
            | FaultKind::Promote
            | FaultKind::Remove => {
                return self.change(kind, one);
            }
            FaultKind::CrashInRepair
            | FaultKind::Diverge
            | FaultKind::LoseDirectory
            | FaultKind::LoseEngine
            | FaultKind::OldCopy
            | FaultKind::RotCopy => return self.impair(kind, one),
            FaultKind::DeafFollower
            | FaultKind::FalseReport
            | FaultKind::LoseLeader
            | FaultKind::SlowLogs
            | FaultKind::StalledLog => return self.provoke_failover(kind, one, ids),
            FaultKind::Drain | FaultKind::LoseMachine | FaultKind::SetVoters => {
                return self.provoke_autopilot(kind, one);
            }
            FaultKind::Downgrade if runs => return self.downgrade(one),
            FaultKind::Migrate if runs => self.migrate_at_random(one)?,
            FaultKind::Repair if runs => {
                let id = *self.nemesis.pick(ids);
                self.request_repair(one, id)?;
            }
            FaultKind::ClientDies => return self.client_dies(),
            FaultKind::Crash if runs => self.crash(one)?,
            FaultKind::Kill if runs => self.kill(one)?,
            FaultKind::CrashAll => return self.crash_all(ids),
            FaultKind::CrashInRecovery if runs => self.crash_in_recovery(one)?,
            FaultKind::Drift | FaultKind::Freeze | FaultKind::Jump => self.disturb_clock(kind, one),
            FaultKind::FullDisk if runs => return self.fill_disk(one),
            FaultKind::IsolateLeader => return Ok(self.isolate_leader(ids)),
            FaultKind::Mend => return Ok(self.network.mend()),
            FaultKind::MendOne => return Ok(self.network.mend_one(&mut self.nemesis)),
            FaultKind::MoveLeader if runs => {
                let (ticket, to) = (self.clients.ticket(), *self.nemesis.pick(ids));
                self.send_to_node(one, Event::Transfer { ticket, to })?;
            }
            FaultKind::Partition => return Ok(self.network.partition(ids, &mut self.nemesis)),
            FaultKind::PauseLong if runs => return Ok(self.pause(one, millis(1_500, 8_000))),
            FaultKind::PauseShort if runs => return Ok(self.pause(one, millis(20, 900))),
            FaultKind::GarbageTail
            | FaultKind::Misdirect
            | FaultKind::RotEngine
            | FaultKind::RotLog
            | FaultKind::Wipe => {
                return self.damage(kind, one);
            }
            FaultKind::ResetLink | FaultKind::SlowLink => {
                return Ok(self.disturb_link(kind, one, ids));
            }
            FaultKind::RotSnapshot => return self.rot_snapshots(ids),
            FaultKind::Stop if runs => return self.stop_cleanly(one, ids),
            FaultKind::Storm => return Ok(self.storm(ids)),
            _ => return Ok(runs && self.disturb_disk(kind, one)),
        }
        Ok(true)
    }

    /// Makes a call to a disk of a running member fail or stall. Returns whether the fault counts.
    fn disturb_disk(&mut self, kind: FaultKind, id: NodeId) -> bool {
        match kind {
            FaultKind::EngineError => self.disk(id).fail_engine(),
            FaultKind::PowerOff => {
                let calls = self.nemesis.within(0..=6);
                self.disk(id).power_off_after(calls);
            }
            FaultKind::ReadError => self.disk(id).fail_next(DiskCallKind::Read),
            FaultKind::StalledSync => {
                // Each stalled sync is counted when it happens.
                self.member(id).stalls = self.nemesis.within(1..=4);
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
        // A leader whose clock stands still does not notice that it has lost its quorum.
        if self.parameters.kinds.contains(&FaultKind::Freeze)
            && !self.without.has(FaultKind::Freeze)
        {
            self.disturb_clock(FaultKind::Freeze, leader);
            self.count_fault(FaultKind::Freeze);
        }
        true
    }

    /// A member that leads, or believes that it does.
    pub(crate) fn leader(&self, ids: &[NodeId]) -> Option<NodeId> {
        let leads =
            |id: &NodeId| self.members[id].running.as_ref().is_some_and(|running| running.leads());
        ids.iter().copied().find(leads)
    }

    pub(crate) fn schedule_fault(&mut self) {
        if !self.parameters.kinds.is_empty() {
            let pause = self.nemesis.duration(&self.parameters.fault_every);
            self.after(pause, WorldEvent::Fault);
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
        let calls = self.nemesis.within(0..=10);
        self.members.get_mut(&id).expect("the member exists").power_off_in_start = Some(calls);
        self.crash(id)
    }

    /// Restarts all running members, one shortly after the other.
    fn storm(&mut self, ids: &[NodeId]) -> bool {
        let running: Vec<NodeId> = ids.iter().filter_map(|id| self.running(*id)).collect();
        for id in &running {
            let delay = self.nemesis.duration(&millis(0, 400));
            self.after(delay, WorldEvent::Crash { node: *id });
            let back = delay + self.nemesis.duration(&millis(1, 100));
            self.after(back, WorldEvent::Restart { node: *id });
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
            (member.paused, member.long_pause) = (Some(until), pause);
        }
        pauses
    }

    fn disturb_clock(&mut self, kind: FaultKind, id: NodeId) {
        let rate = *self.nemesis.pick(&[500, 950, TRUE_RATE, 1_050, 2_000]);
        let span = self.nemesis.duration(&millis(10, 10_000));
        let forward = self.nemesis.permille(500);
        let now = self.now;
        let member = self.members.get_mut(&id).expect("the member exists");
        let Member { clock, lives, past, .. } = member;
        match kind {
            FaultKind::Drift => clock.run(now, rate),
            FaultKind::Freeze => clock.run(now, 0),
            _ if forward => clock.forward(now, span),
            _ => {
                clock.back(now, span);
                lives.set_back(span);
                past.set_back(span);
            }
        }
    }

    /// Makes a link slow, or loses everything in flight between two members and informs the
    /// senders. Returns whether there was anything to lose.
    fn disturb_link(&mut self, kind: FaultKind, one: NodeId, ids: &[NodeId]) -> bool {
        let other = *self.nemesis.pick(ids);
        if other == one {
            return false;
        }
        if kind == FaultKind::SlowLink {
            self.network.slow_down((one, other), &mut self.nemesis);
            return true;
        }
        let ends = [(one, other), (other, one)];
        let lost = self.withdraw(|event| match event {
            WorldEvent::Frame { from, to, .. } => ends.contains(&(*from, *to)),
            WorldEvent::SnapshotArrives { from, to, heard, .. } => {
                *heard && ends.contains(&(from.0, *to))
            }
            _ => false,
        });
        let (mut told, any) = (Vec::new(), !lost.is_empty());
        for event in lost {
            match event {
                WorldEvent::Frame { from, to, .. } => {
                    self.network.disturb("frame lost by a reset");
                    if !told.contains(&from) {
                        told.push(from);
                        self.after(Duration::ZERO, WorldEvent::Lost { from, to });
                    }
                }
                WorldEvent::SnapshotArrives { from, to, .. } => {
                    self.note("snapshot lost by a reset");
                    self.after(Duration::ZERO, WorldEvent::SnapshotLost { from, to });
                }
                _ => unreachable!("only frames and snapshots were withdrawn"),
            }
        }
        any
    }

    /// Damages all snapshots that were received and not installed yet.
    fn rot_snapshots(&mut self, ids: &[NodeId]) -> Result<bool, Violation> {
        let mut any = false;
        for id in ids {
            let mut rots = false;
            self.with_member(*id, |running, _| {
                rots = running.rot_snapshot();
                Ok(())
            })?;
            if rots {
                self.disk(*id).expect_fault();
            }
            any |= rots;
        }
        Ok(any)
    }

    /// Shuts a member down cleanly. A leader first transfers its leadership. The fault is counted
    /// when the member has stopped.
    fn stop_cleanly(&mut self, id: NodeId, ids: &[NodeId]) -> Result<bool, Violation> {
        let running = self.members[&id].running.as_ref();
        if running.is_some_and(Running::leads) {
            let (ticket, to) = (self.clients.ticket(), *self.nemesis.pick(ids));
            self.send_to_node(id, Event::Transfer { ticket, to })?;
        }
        let (delay, incarnation) =
            (self.nemesis.duration(&millis(0, 1_000)), self.members[&id].incarnation);
        self.after(delay, WorldEvent::Stops { node: id, incarnation });
        Ok(false)
    }

    /// Fills a member's disk. As on a real member, no further commands enter its log.
    fn fill_disk(&mut self, id: NodeId) -> Result<bool, Violation> {
        if self.disk(id).is_full() {
            return Ok(false);
        }
        self.disk(id).fill();
        let span = self.nemesis.duration(&millis(500, 10_000));
        self.after(span, WorldEvent::FreeSpace { node: id });
        self.send_to_node(id, Event::Intake(Intake::Closed))?;
        Ok(true)
    }

    fn client_dies(&mut self) -> Result<bool, Violation> {
        let client = self.nemesis.below(self.clients.sessions.len());
        let Some(ticket) = self.clients.waits(client) else { return Ok(false) };
        self.gives_up(ticket)?;
        Ok(true)
    }
}
