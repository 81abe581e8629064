//! Faults that make a member's data wrong, lost or outdated, so that only a repair from its peers
//! can undo them. Other faults in this file disrupt those repairs.
//!
//! A repair trusts a majority of the voters, so wrong and lost data is confined to a minority.

use std::sync::Arc;
use std::time::Duration;

use units::NodeId;
use upkeep::Task;
use upkeep::peer_rpc::{PeerRequest, RepairAction};

use crate::checks::Violation;
use crate::checks::upkeep::StateMatch;
use crate::engine::{HEADS, with_wrong_value};
use crate::fault_kinds::FaultKind;
use crate::member::Member;
use crate::member::Quarantine;
use crate::member::distortion::Distortion;
use crate::member::running::RunningMember;
use crate::store::Records;
use crate::world::{World, WorldEvent};

/// The approximate number of tasks that all members together run for one repair.
const REPAIR_TASKS: u64 = 18;

/// Armed faults that trigger during the next repair.
#[derive(Default)]
pub(crate) struct RepairFaults {
    /// After this many more repair tasks, the member that starts the next one loses power.
    pub(crate) crash_after_tasks: Option<u64>,
    /// Whether the next repair copy is corrupted.
    pub(crate) corrupts_copy: bool,
}

impl World {
    /// Injects a fault of this module. Returns `true` if it took effect at once, and `false` if it
    /// was impossible or only armed.
    pub(crate) fn inject_data_fault(
        &mut self,
        kind: FaultKind,
        id: NodeId,
    ) -> Result<bool, Violation> {
        // Prefer learners. They are promoted so soon that they would rarely have wrong data
        // otherwise.
        let learner = self.newest_conf().learners.pop().filter(|_| self.nemesis.permille(500));
        let id = learner.unwrap_or(id);
        match kind {
            FaultKind::CrashInRepair => {
                self.repair_faults
                    .crash_after_tasks
                    .get_or_insert(self.nemesis.in_range(0..=REPAIR_TASKS));
            }
            FaultKind::RotCopy => self.repair_faults.corrupts_copy = true,
            _ if self.running(id).is_none() => {}
            // A learner has no vote, and a changed record is detected before its promotion.
            FaultKind::Diverge if learner.is_some() && !self.can_impair(id) => {
                return self.diverge(id, None);
            }
            _ if !self.can_impair(id) => {}
            FaultKind::Diverge => {
                let nth = self.nemesis.below(Distortion::ALL.len() + 1);
                return self.diverge(id, Distortion::ALL.get(nth).copied());
            }
            // Only a member that has applied something knows that it is not a new one.
            _ if self.applied(id).is_none_or(|applied| applied.0 == 0) => {}
            FaultKind::OldCopy if self.members[&id].backup.is_none() => self.back_up_all()?,
            FaultKind::OldCopy => return self.start_on_old_copy(id),
            FaultKind::LoseDirectory => return self.wipe_directory(id).map(|()| true),
            _ => {
                self.crash(id)?;
                self.member(id).disk.lose_engine();
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes a running member's data diverge: through a distorted command, or through a changed
    /// record if `by` is `None`.
    pub(crate) fn diverge(
        &mut self,
        id: NodeId,
        by: Option<Distortion>,
    ) -> Result<bool, Violation> {
        let nth = self.nemesis.below(usize::MAX);
        let running = self.members[&id].running.as_ref().expect("the member runs");
        if by.is_some() {
            running.distorter.arm(by);
        } else if running.store.alter_value(nth) {
            running.distorter.mark_visible_at(running.store.index().next());
        } else {
            return Ok(false);
        }
        self.log.add(self.now, || format!("{id} diverges by {by:?}"));
        self.mark_suspect(id)?;
        Ok(true)
    }

    /// Stops comparing the member with the model. Its clients move to other members, because no
    /// check can predict the responses of a member with wrong data.
    fn mark_suspect(&mut self, id: NodeId) -> Result<(), Violation> {
        self.member(id).is_suspect = true;
        self.upkeep_checks.has_suspects = true;
        self.close_streams(id)?;
        self.clients.pending_at(id).into_iter().try_for_each(|ticket| self.abandon_request(ticket))
    }

    fn can_impair(&self, id: NodeId) -> bool {
        // A bootstrap member that joins by mistake has no entries until it has had a leader.
        let bootstrap_ids = self.bootstrap_ids();
        let is_blank = |it: &Member| it.durable.hard_state().commit.0 == 0;
        let lacks_data =
            |it: &&Member| it.is_impaired() || bootstrap_ids.contains(&it.id) && is_blank(it);
        let others = self.members.values().filter(|it| it.id != id).filter(lacks_data).count();
        others < self.newest_conf().voters.len().saturating_sub(1) / 2
    }

    /// Decides whether a snapshot may arrive. One with wrong data makes its receiver a suspect,
    /// which is no longer compared with the model. If that would spread the wrong data to too many
    /// voters, the sender loses power instead.
    pub(crate) fn admits_snapshot(
        &mut self,
        (from, to): (NodeId, NodeId),
        records: &Records,
    ) -> Result<bool, Violation> {
        if !self.upkeep_checks.has_suspects
            || self.upkeep_checks.compare_records(&self.checks, records) == StateMatch::Equal
        {
            return Ok(true);
        }
        if self.can_impair(to) || self.newest_conf().learners.contains(&to) {
            self.count("wrong data spread by a snapshot");
            return self.mark_suspect(to).map(|()| true);
        }
        self.schedule_after(Duration::ZERO, WorldEvent::Crash { node: from });
        Ok(false)
    }

    /// Wipes a member's data directory. If all other bootstrap members know that it has run, its
    /// startup must detect the loss. Otherwise the operator leaves an empty log, which triggers a
    /// repair at startup.
    pub(crate) fn wipe_directory(&mut self, id: NodeId) -> Result<(), Violation> {
        let mut is_known =
            self.bootstrap_ids().contains(&id) && self.members[&id].quarantine.is_none();
        for peer in self.bootstrap_ids() {
            self.with_member(peer, |running, _| running.sync_engine())?;
            let listed =
                self.published_at(peer).and_then(|it| it.members.current.get(&id).cloned());
            is_known &= listed.is_some_and(|member| !member.client_urls.is_empty());
        }
        self.log.add(self.now, || format!("the directory of {id} is emptied"));
        self.crash(id)?;
        let member = self.member(id);
        member.disk.wipe();
        member.is_wiped = is_known;
        if !is_known {
            member.disk.lose_engine();
        }
        member.record_data_loss();
        member.quarantine = None;
        Ok(())
    }

    /// Copies the data directories of all running members with correct data.
    pub(crate) fn back_up_all(&mut self) -> Result<(), Violation> {
        for id in self.live_ids() {
            let member = &self.members[&id];
            if member.is_impaired() || member.installing.is_some() {
                continue;
            }
            if let Some(records) = self.read_member(id, |running| running.store.records())? {
                let member = self.member(id);
                member.backup = member.disk.back_up(records);
            }
        }
        Ok(())
    }

    /// Restarts a member on the old copy of its directory. Returns `false`, and does nothing, if no
    /// leader could detect the old copy.
    pub(crate) fn start_on_old_copy(&mut self, id: NodeId) -> Result<bool, Violation> {
        let term = self.members[&id].durable.term();
        let leads = |other: &NodeId| {
            *other != id
                && self.members[other].running.as_ref().and_then(RunningMember::leader_term)
                    == Some(term)
        };
        let leader = self.live_ids().into_iter().find(leads);
        let Some((leader, last)) = leader.zip(self.checks.last_entry_of_term(term)) else {
            return Ok(false);
        };
        self.crash(id)?;
        self.log.add(self.now, || format!("{id} gets an old copy of its directory"));
        let member = self.member(id);
        let backup = member.backup.take().expect("the member has a backup");
        member.disk.restore(&backup);
        member.record_data_loss();
        member.quarantine = Some(Quarantine { leader, last });
        self.start(id)?;
        Ok(true)
    }

    /// Returns whether a consensus message may pass between two members. If one of them runs on an
    /// old copy that its leader can no longer detect, the operator wipes it, as the documentation
    /// advises.
    pub(crate) fn passes_quarantine(
        &mut self,
        from: NodeId,
        to: NodeId,
    ) -> Result<bool, Violation> {
        for (id, peer) in [(from, to), (to, from)] {
            let Some(member) = self.members.get(&id) else { continue };
            let Some(Quarantine { leader, last }) = member.quarantine else { continue };
            let applied = member.running.as_ref().map(|it| it.store.published().applied);
            let leader_term =
                self.members[&leader].running.as_ref().and_then(RunningMember::leader_term);
            if applied.is_some_and(|it| it.term >= last.term && it.index >= last.index) {
                self.member(id).quarantine = None;
                self.count("old copy that does no harm");
            } else if leader_term != Some(last.term) {
                self.count("old copy emptied");
                return self.wipe_directory(id).map(|()| false);
            } else if peer != leader {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Counts a repair task, and schedules a power failure of the member if the armed countdown has
    /// run out.
    pub(crate) fn crash_in_repair(&mut self, id: NodeId, task: &Task) {
        let is_repair_task = match task {
            Task::Call { request: PeerRequest::Repair(step), .. } => {
                step.action() != RepairAction::Outcome
            }
            Task::Digest(_) | Task::DiscardCopy | Task::ReceiveCopy { .. } | Task::ReplayOnCopy => {
                true
            }
            Task::SendCopy { .. } | Task::EndCopy | Task::TransferLeader(_) => true,
            // These commands are the two marks that a repair writes to the log. The second follows
            // the replacement of the data.
            Task::Propose { command, .. } => {
                command.id != 0 && command.cluster_version_set.is_none()
            }
            _ => false,
        };
        let Some(tasks) = self.repair_faults.crash_after_tasks.filter(|_| is_repair_task) else {
            return;
        };
        self.repair_faults.crash_after_tasks = tasks.checked_sub(1);
        if tasks == 0 {
            self.count_fault(FaultKind::CrashInRepair);
            let delay = self.nemesis.duration(&super::millis(0, 3));
            self.schedule_after(delay, WorldEvent::Crash { node: id });
        }
    }

    /// If a crash is armed, cuts the member's power while it resets its log to match a repair copy.
    pub(crate) fn crash_in_copy_install(&mut self, id: NodeId) {
        if let Some(tasks) = self.repair_faults.crash_after_tasks.take() {
            self.count_fault(FaultKind::CrashInRepair);
            self.member(id).disk.power_off_after(tasks);
        }
    }

    /// Changes the current value of a key in a repair copy, if that fault is armed.
    pub(crate) fn corrupt_copy(&mut self, mut records: Records) -> Records {
        // In the `HEADS` table, a value that starts with 0 contains the whole record.
        let mut heads = records.iter().enumerate().filter(|(_, it)| it.0 == HEADS && it.2[0] == 0);
        if self.repair_faults.corrupts_copy
            && let Some((nth, value)) =
                heads.find_map(|(nth, it)| Some((nth, with_wrong_value(&it.2)?)))
        {
            self.repair_faults.corrupts_copy = false;
            self.count_fault(FaultKind::RotCopy);
            Arc::make_mut(&mut records)[nth].2 = value;
        }
        records
    }
}
