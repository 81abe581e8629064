//! Corrupts or destroys a member's disks, and simulates the operator who then replaces that member.

use std::time::Duration;

use state::MemberChange;
use units::NodeId;

use crate::checks::Violation;
use crate::fault_kinds::FaultKind;
use crate::member::member_record;
use crate::world::{World, WorldEvent};

/// The interval at which the operator checks on a member with a damaged disk.
const CHECK_INTERVAL: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(300)..=Duration::from_millis(2_000);

/// The probability that such a check scrubs the whole engine, in thousandths.
const SCRUBS_PERMILLE: u64 = 250;

/// The delay before a member restarts after a misdirected write.
const RESTART_DELAY: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(4);

/// Disks are damaged only if there are at least this many voters, because one of them may be lost.
const VOTERS_MIN: usize = 3;

/// A member whose disk is damaged, and the new member that replaces it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberReplacement {
    kind: FaultKind,
    damaged: NodeId,
    new_member: Option<NodeId>,
}

impl World {
    /// Damages or removes a disk. Only one disk is damaged at a time, so that a quorum holds a good
    /// copy of everything committed. Returns whether it happened.
    pub(super) fn damage_disk(&mut self, kind: FaultKind, id: NodeId) -> Result<bool, Violation> {
        let voters = self.newest_conf().voters;
        let knows_voters = |id: &NodeId| {
            let running = self.members[id].running.as_ref();
            running.is_some_and(|running| running.store.applied().conf_state.voters == voters)
        };
        let safe =
            voters.len() >= VOTERS_MIN && voters.contains(&id) && voters.iter().all(knows_voters);
        if self.replacement.is_some() || !safe {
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
            FaultKind::RotLog => member.disk.corrupt_log(),
            FaultKind::RotEngine => {
                let nth = self.nemesis.below(usize::MAX);
                member.running.as_ref().is_some_and(|running| running.store.corrupt_record(nth))
            }
            _ => {
                member.lost = true;
                true
            }
        };
        if !done {
            return Ok(false);
        }
        self.replacement = Some(MemberReplacement { kind, damaged: id, new_member: None });
        self.schedule_operator();
        if self.members[&id].lost {
            self.crash(id)?;
        }
        if kind == FaultKind::Misdirect {
            // The member restarts soon, so that it reads its log again. The disk counts the
            // misdirected write.
            let delay = self.nemesis.duration(&RESTART_DELAY);
            self.schedule_after(delay, WorldEvent::Crash { node: id });
        }
        Ok(kind != FaultKind::Misdirect)
    }

    /// Call this after a member has started. Any corruption in its log has then been truncated, or
    /// is in a place that startup does not read.
    pub(crate) fn on_log_recovered(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("the member exists");
        if member.disk.clear_log_damage() {
            let kind = self.replacement.map(|replacement| replacement.kind);
            self.count(match kind {
                Some(FaultKind::GarbageTail) => "garbage cut off",
                Some(FaultKind::Misdirect) => "misdirected write that does no harm",
                _ => "rot of a log that does no harm",
            });
        }
        self.end_replacement_if_intact(id);
    }

    /// Cancels the replacement if none of the member's data is damaged any more.
    fn end_replacement_if_intact(&mut self, id: NodeId) {
        let is_this_member = |replacement: &mut MemberReplacement| replacement.damaged == id;
        let member = &self.members[&id];
        if !member.lost
            && !member.disk.is_damaged()
            && self.replacement.take_if(is_this_member).is_some()
        {
            self.count("damage gone");
        }
    }

    /// Returns the tally name for a member that has stopped because of the current damage.
    pub(crate) fn damage_tally_name(&self) -> &'static str {
        match self.replacement.map(|replacement| replacement.kind) {
            Some(FaultKind::Misdirect) => "misdirected write found",
            _ => "rot found",
        }
    }

    /// Checks on a member whose damage is still undetected, and occasionally scrubs its engine.
    fn check_damaged_member(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.nemesis.permille(SCRUBS_PERMILLE) && self.running(id).is_some() {
            self.with_member(id, |running, _| running.store.scrub())?;
            if self.running(id).is_some() {
                self.members.get_mut(&id).expect("the member exists").disk.clear_engine_damage();
            }
        }
        self.end_replacement_if_intact(id);
        Ok(())
    }

    /// Takes the operator's next step: removes the lost member from the cluster, and then adds a
    /// new one.
    pub(crate) fn replace_lost_member(&mut self) -> Result<(), Violation> {
        let Some(replacement) = self.replacement.filter(|_| self.injects_faults) else {
            return Ok(());
        };
        self.schedule_operator();
        let damaged = replacement.damaged;
        if !self.members[&damaged].lost {
            return self.check_damaged_member(damaged);
        }
        let conf_state = self.newest_conf();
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
        match replacement.new_member {
            None => {
                let id = self.unused_id();
                self.create_member(id);
                self.replacement = Some(MemberReplacement { new_member: Some(id), ..replacement });
                self.start(id)
            }
            Some(id) if conf_state.contains(id) => {
                self.replacement = None;
                self.count("member replaced");
                Ok(())
            }
            Some(id) => self.propose_change(by, &MemberChange::Add(member_record(id))),
        }
    }

    fn schedule_operator(&mut self) {
        let pause = self.nemesis.duration(&CHECK_INTERVAL);
        self.schedule_after(pause, WorldEvent::Operator);
    }
}
