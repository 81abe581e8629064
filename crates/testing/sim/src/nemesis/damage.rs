//! Damaged and lost disks, and the operator that replaces their members.

use std::time::Duration;

use state::MemberChange;
use units::NodeId;

use crate::checks::Violation;
use crate::kinds::FaultKind;
use crate::member::described;
use crate::world::{World, WorldEvent};

/// How often the operator looks after a damaged member.
const LOOKS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(300)..=Duration::from_millis(2_000);

/// How many of a thousand times the operator then has the whole engine read.
const SCRUBS_PERMILLE: u64 = 250;

/// When a member restarts after its disk has misdirected a write.
const READ_AGAIN: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(4);

/// Disks are damaged only if there are at least this many voters, because one of them may be lost.
const VOTERS_MIN: usize = 3;

/// A member whose disk is damaged, and the new member that replaces it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replacement {
    kind: FaultKind,
    damaged: NodeId,
    fresh: Option<NodeId>,
}

impl World {
    /// Damages or removes a disk. Only one disk is damaged at a time, so that a quorum holds a good
    /// copy of everything committed. Returns whether it happened.
    pub(super) fn damage(&mut self, kind: FaultKind, id: NodeId) -> Result<bool, Violation> {
        let voters = self.newest().voters;
        let knows = |id: &NodeId| {
            let running = self.members[id].running.as_ref();
            running.is_some_and(|running| running.machine.applied().conf_state.voters == voters)
        };
        let safe = voters.len() >= VOTERS_MIN && voters.contains(&id) && voters.iter().all(knows);
        if self.operation.is_some() || !safe {
            return Ok(false);
        }
        let member = self.members.get_mut(&id).expect("voters exist");
        let done = match kind {
            FaultKind::GarbageTail if member.running.is_some() => {
                self.crash(id)?;
                let member = self.members.get_mut(&id).expect("voters exist");
                member.disk.garble_tail()
            }
            FaultKind::GarbageTail => false,
            FaultKind::Misdirect if member.running.is_some() => {
                member.disk.misdirect();
                true
            }
            FaultKind::Misdirect => false,
            FaultKind::RotLog => member.disk.rot_log(),
            FaultKind::RotEngine => {
                let nth = self.nemesis.below(usize::MAX);
                member.running.as_ref().is_some_and(|running| running.machine.rot(nth))
            }
            _ => {
                member.lost = true;
                true
            }
        };
        if !done {
            return Ok(false);
        }
        self.operation = Some(Replacement { kind, damaged: id, fresh: None });
        self.next_look();
        if self.members[&id].lost {
            self.crash(id)?;
        }
        if kind == FaultKind::Misdirect {
            // The member restarts soon, so that it reads its log again. The disk counts the
            // misdirected write.
            let delay = self.nemesis.duration(&READ_AGAIN);
            self.after(delay, WorldEvent::Crash { node: id });
        }
        Ok(kind != FaultKind::Misdirect)
    }

    /// Call this after a member has started. Damage in its log was then truncated, or is where no
    /// start reads.
    pub(crate) fn has_read_its_log(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("the member exists");
        if member.disk.forget_log_damage() {
            let kind = self.operation.map(|operation| operation.kind);
            self.note(match kind {
                Some(FaultKind::GarbageTail) => "garbage cut off",
                Some(FaultKind::Misdirect) => "misdirected write that does no harm",
                _ => "rot of a log that does no harm",
            });
        }
        self.end_replacement_if_intact(id);
    }

    /// Ends the operation if none of the member's data is damaged any more.
    fn end_replacement_if_intact(&mut self, id: NodeId) {
        let is_it = |operation: &mut Replacement| operation.damaged == id;
        let member = &self.members[&id];
        if !member.lost && !member.disk.is_damaged() && self.operation.take_if(is_it).is_some() {
            self.note("damage gone");
        }
    }

    /// The name under which a member is counted that damage has stopped.
    pub(crate) fn found_damage(&self) -> &'static str {
        match self.operation.map(|operation| operation.kind) {
            Some(FaultKind::Misdirect) => "misdirected write found",
            _ => "rot found",
        }
    }

    /// Looks after a member whose damage was not found yet. Now and then its whole engine is read.
    fn watch_damage(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.nemesis.permille(SCRUBS_PERMILLE) && self.running(id).is_some() {
            self.with_member(id, |running, _| running.machine.scrub())?;
            if self.running(id).is_some() {
                self.members.get_mut(&id).expect("the member exists").disk.forget_rot();
            }
        }
        self.end_replacement_if_intact(id);
        Ok(())
    }

    /// The operator removes a lost member from the cluster, and then adds a new one.
    pub(crate) fn operate(&mut self) -> Result<(), Violation> {
        let Some(operation) = self.operation.filter(|_| self.injects_faults) else { return Ok(()) };
        self.next_look();
        let damaged = operation.damaged;
        if !self.members[&damaged].lost {
            return self.watch_damage(damaged);
        }
        let conf_state = self.newest();
        let running: Vec<NodeId> =
            conf_state.voters.iter().copied().filter(|id| self.running(*id).is_some()).collect();
        if running.is_empty() {
            return Ok(());
        }
        let by = *self.nemesis.pick(&running);
        if conf_state.contains(damaged) {
            return self.propose_change(by, &MemberChange::Remove { id: damaged });
        }
        self.members.get_mut(&damaged).expect("the member exists").removed = true;
        match operation.fresh {
            None => {
                let id = self.unused_id();
                self.make(id);
                self.operation = Some(Replacement { fresh: Some(id), ..operation });
                self.start(id)
            }
            Some(id) if conf_state.contains(id) => {
                self.operation = None;
                self.note("member replaced");
                Ok(())
            }
            Some(id) => self.propose_change(by, &MemberChange::Add(described(id))),
        }
    }

    fn next_look(&mut self) {
        let pause = self.nemesis.duration(&LOOKS);
        self.after(pause, WorldEvent::Operator);
    }
}
