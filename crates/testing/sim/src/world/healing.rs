//! *Healing*, the second phase of a run, which checks liveness. All faults end, and the remaining
//! members must finish their outstanding work within a bounded time.

use std::collections::BTreeMap;
use std::time::Duration;

use node::{Event, Intake};
use units::{Index, NodeId};

use super::database::Database;
use super::{MemberEvent, World, WorldEvent};
use crate::checks::{Violation, ensure};
use crate::fault_kinds::FaultKind;
use crate::member::Member;
use crate::member::running::RunningMember;
use crate::nemesis::RepairFaults;
use crate::parameters::DAMAGE;

/// The simulated time within which a healed cluster must commit or apply another entry, or finish
/// its work. It is long because slow disks can cause a long queue.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The progress timeout if members may need a repair, or read a whole journal. Repairs back off for
/// up to a minute between attempts, and each journal read may return only a single batch.
const SLOW_PROGRESS_TIMEOUT: Duration = Duration::from_secs(150);

/// The simulated time within which the cluster must finish its work, even if it makes progress.
const HEAL_TIMEOUT: Duration = Duration::from_secs(600);

/// The number of events within which the cluster must finish its work. A healed cluster causes far
/// fewer events in that time.
const HEAL_EVENTS_MAX: u64 = 200_000;

impl World {
    /// Ends all faults, restores all links, and restarts all members or only a majority of the
    /// voters. Then checks that the cluster finishes its outstanding work within a bounded time.
    pub(crate) fn heal(&mut self) -> Result<(), Violation> {
        self.end_faults()?;
        let is_slow = self.parameters.has_data_faults() || self.database.is_some();
        let timeout = if is_slow { SLOW_PROGRESS_TIMEOUT } else { PROGRESS_TIMEOUT };
        let started = self.now;
        let first_event = self.events;
        let mut progress = (self.checks.last_committed(), started);
        let mut highest_applied = BTreeMap::new();
        let completed_before = self.clients.completed_by_quorum;
        let target = self.checks.last_committed().index;
        loop {
            self.step()?;
            // Once a request that needs a quorum has completed, clients stop sending requests, so
            // that the outstanding work drains.
            let served = self.clients.completed_by_quorum > completed_before;
            self.clients_stopped = served;
            if served
                && self.all_have_applied(target)
                && self.leases_have_expired()
                && !self.has_watch_responses()
                && self.pending_upkeep().is_none()
            {
                return self.check_watchers_complete();
            }
            // Nothing is committed while a voter that the quorum needs catches up, or after the
            // clients have stopped.
            let has_applied = self.update_applied(&mut highest_applied);
            if has_applied || self.checks.last_committed() > progress.0 {
                progress = (self.checks.last_committed(), self.now);
            }
            let is_progressing = self.now.since(progress.1) < timeout;
            let in_time = self.now.since(started) < HEAL_TIMEOUT;
            ensure!(
                is_progressing && in_time && self.events - first_event < HEAL_EVENTS_MAX,
                "a healed cluster does not finish: served: {served}, caught up: {}, leases ended: \
                 {}, watch events left: {}, upkeep left: {:?}",
                self.all_have_applied(target),
                self.leases_have_expired(),
                self.has_watch_responses(),
                self.pending_upkeep()
            );
        }
    }

    /// Repairs the network, the journal, clocks and disks, and starts the members.
    pub(super) fn end_faults(&mut self) -> Result<(), Violation> {
        // Run the events that are due first. A pause may end at this moment, and an event that it
        // has deferred could undo the healing, for example by reporting a full disk.
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= self.now) {
            self.step()?;
        }
        self.log.add(self.now, || "all is healed".into());
        self.injects_faults = false;
        self.network.end_faults();
        self.database.iter_mut().for_each(Database::end_faults);
        self.read_responses_at_once();
        self.keep_minority_down()?;
        for id in self.live_ids() {
            let now = self.now;
            let member = self.members.get_mut(&id).expect("the member exists");
            member.clock.correct(now);
            member.power_off_in_start = None;
            member.end_sync_delays();
            member.running.iter().for_each(|running| running.distorter.arm(None));
            self.free_disk_space(id)?;
            self.start(id)?;
        }
        self.repair_faults = RepairFaults::default();
        self.update_connections()
    }

    /// Keeps a minority of the voters down, so that the majority must work without them. This is
    /// skipped if the voters may still change, because the remaining ones might not be a majority
    /// then.
    fn keep_minority_down(&mut self) -> Result<(), Violation> {
        let may_change = |kind: &FaultKind| {
            let changes = [
                FaultKind::AddMember,
                FaultKind::AddLearner,
                FaultKind::Promote,
                FaultKind::Remove,
            ];
            changes.contains(kind) || DAMAGE.contains(kind)
        };
        let is_stable = !self.parameters.faults.iter().any(may_change)
            && !self.parameters.has_data_faults()
            && self.parameters.autopilot.is_none()
            && self.database.is_none();
        if self.parameters.faults.is_empty() || !is_stable || self.nemesis.permille(600) {
            return Ok(());
        }
        let mut voters = self.newest_conf().voters;
        for _ in 0..(voters.len() - 1) / 2 {
            let id = voters.swap_remove(self.nemesis.below(voters.len()));
            self.count("member that stays away");
            self.log.add(self.now, || format!("{id} stays away"));
            self.members.get_mut(&id).expect("voters exist").lost = true;
            if self.running(id).is_some() {
                self.crash(id)?;
            }
        }
        Ok(())
    }

    /// Frees space on the member's disk.
    pub(crate) fn free_disk_space(&mut self, id: NodeId) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("the member exists");
        if !member.disk.is_full() {
            return Ok(());
        }
        member.disk.free_space();
        self.send_to_node(id, Event::Intake(Intake::Open))
    }

    /// Updates the highest index that each member has applied, and returns whether one has risen.
    /// Applying the same entries again after a restart is not progress.
    fn update_applied(&self, highest: &mut BTreeMap<NodeId, Index>) -> bool {
        let mut has_risen = false;
        for id in self.members.keys() {
            let Some(applied) = self.applied(*id) else { continue };
            let known = highest.entry(*id).or_insert(applied);
            has_risen |= applied > *known;
            *known = applied.max(*known);
        }
        has_risen
    }

    /// Returns whether all voters that may restart have applied up to `target`, and no
    /// configuration change is half done. [`Self::pending_upkeep`] decides whether a voter may
    /// still be waiting for a repair.
    fn all_have_applied(&self, target: Index) -> bool {
        let conf_state = &self.configuration.1;
        let has = |id: &NodeId| {
            let is_away = |member: &Member| member.lost || member.disk.needs_repair();
            self.members.get(id).is_none_or(is_away)
                || self.applied(*id).is_some_and(|applied| applied >= target)
        };
        !conf_state.is_joint() && conf_state.voters.iter().all(has)
    }

    /// Whether all leases have expired, if the run waits for that. Clients do not renew them any
    /// more.
    fn leases_have_expired(&self) -> bool {
        !self.parameters.awaits_lease_expiry || self.checks.model.leases.is_empty()
    }

    /// Whether a watcher may still receive responses.
    fn has_watch_responses(&self) -> bool {
        let has_more = |event: &WorldEvent| match event {
            WorldEvent::ReadWatch { .. } => true,
            WorldEvent::Member { node, incarnation, what } => {
                matches!(what, MemberEvent::ReadChanges(_) | MemberEvent::Watch(_))
                    && self.members[node].incarnation == *incarnation
            }
            _ => false,
        };
        let has_responses = |member: &Member| {
            member.running.as_ref().is_some_and(RunningMember::has_watch_responses)
        };
        !self.watch_clients.is_empty()
            && (self.members.values().any(has_responses) || self.queue.values().any(has_more))
    }
}
