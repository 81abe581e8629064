//! The end of a run whose log is in a journal: an optional failover that loses acknowledged
//! entries, and then a fault-free phase in which all members must converge.
//!
//! After a loss, responses need not be linearizable, and the reference model knows only the first
//! history. So clients stop before the loss, members write keys on their own, and
//! `checks/journal_history.rs` does the checks.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use state::Command;
use units::NodeId;

use super::database::OwnWrites;
use super::{MemberEvent, World, WorldEvent};
use crate::checks::{Violation, ensure};
use crate::fault_kinds::FaultKind;
use crate::member::running::RunningMember;
use crate::store::fingerprint;

/// The time between two writes of a member without a client.
const WRITE_EVERY: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_millis(600);

/// The simulated time within which a healed cluster must converge. A member may have to stop and
/// restart, and the leader removes the old members one by one.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);

/// The number of events within which it must converge. It causes far fewer in that time.
const CONVERGENCE_EVENTS_MAX: u64 = 200_000;

impl World {
    /// Whether this run ends with a lossy failover.
    pub(super) fn has_lossy_failover(&self) -> bool {
        self.database.as_ref().is_some_and(|database| database.parameters.is_lossy)
            && !self.without.contains(FaultKind::LossyFailover)
    }

    /// Ends all requests and streams, and has the journal lose acknowledged entries. Faults then
    /// continue for this many events.
    pub(super) fn lose_entries(&mut self, events: u64) -> Result<(), Violation> {
        // Sometimes start a new term first. If a short term is lost, the new history reuses its
        // term number and indexes.
        if let Some(leader) = self.leader(&self.live_ids()).filter(|_| self.nemesis.permille(500)) {
            self.kill(leader)?;
            self.run_events(events / 3)?;
        }
        self.clients_stopped = true;
        self.remove_events(|event| matches!(event, WorldEvent::WatchClient { .. }));
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            self.clients.pending_at(id).into_iter().try_for_each(|it| self.abandon_request(it))?;
            self.close_streams(id)?;
        }
        let last = self.database().lose_writes();
        self.log.add(self.now, || format!("a lossy failover: the journal ends at {last}"));
        self.count_fault(FaultKind::LossyFailover);
        self.histories.record_loss(last);
        self.database().writes = OwnWrites::Always;
        self.run_events(events)
    }

    fn run_events(&mut self, events: u64) -> Result<(), Violation> {
        (0..events).try_for_each(|_| self.step())
    }

    /// Has a member write a key, if this phase of the run calls for that, and schedules the next
    /// attempt.
    pub(super) fn write_without_client(&mut self, id: NodeId) -> Result<(), Violation> {
        self.schedule_for(id, WRITE_EVERY, MemberEvent::OwnWrite);
        if !self.members[&id].running.as_ref().is_some_and(RunningMember::knows_leader) {
            return Ok(());
        }
        let writes = self.database().writes;
        let key = match writes {
            OwnWrites::Always => Bytes::from_static(b"load"),
            OwnWrites::Once if !self.has_written(id) => key_of(id),
            OwnWrites::Never | OwnWrites::Once => return Ok(()),
        };
        let put = Some(PutRequest { key, ..PutRequest::default() });
        self.propose(id, Command { put, ..Command::default() }, None)
    }

    /// Ends all faults, and checks convergence. Within a bounded time, each running member must be
    /// registered, write a key and apply all entries of the journal, and all other members must be
    /// removed. So a member with lost entries must stop, because its disk is deleted only then.
    pub(super) fn converge(&mut self) -> Result<(), Violation> {
        if self.database.is_none() {
            return Ok(());
        }
        self.end_faults()?;
        self.database().writes = OwnWrites::Once;
        let started = self.now;
        let first_event = self.events;
        while let Some((id, reason)) = self.unconverged_member() {
            ensure!(
                self.now.since(started) < CONVERGENCE_TIMEOUT
                    && self.events - first_event < CONVERGENCE_EVENTS_MAX,
                "a healed cluster does not settle: {id} {reason}"
            );
            self.step()?;
        }
        let mut hashes = Vec::new();
        for id in self.live_ids() {
            hashes.extend(self.read_member(id, |it| fingerprint(&it.store.published()))?);
        }
        hashes.dedup();
        ensure!(hashes.len() == 1, "members have different states after the same entries");
        Ok(())
    }

    /// Returns a member that has not converged, and the reason.
    fn unconverged_member(&self) -> Option<(NodeId, &'static str)> {
        let ids = self.live_ids();
        let problem = |id: NodeId| {
            let Some(state) = self.published_at(id) else { return Some("does not run") };
            if self.histories.has_lost_entries(id) {
                Some("runs with lost entries")
            } else if !self.histories.is_current(id) {
                Some("is behind")
            } else if !state.members.current.keys().eq(&ids) {
                Some("lists other members than those that run")
            } else {
                (!self.has_written(id)).then_some("has not written its key")
            }
        };
        ids.iter().find_map(|id| Some((*id, problem(*id)?)))
    }

    fn has_written(&self, id: NodeId) -> bool {
        let request = RangeRequest { key: key_of(id), ..RangeRequest::default() };
        let found = self.published_at(id).map(|state| state::read::range(&state, &request));
        matches!(found, Some(Ok(Ok(found))) if found.count > 0)
    }
}

/// The key that a member writes in the last phase.
fn key_of(id: NodeId) -> Bytes {
    format!("written by {id}").into()
}
