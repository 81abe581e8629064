//! Checks each action of a member, such as a commit or a published state, against the state of the
//! whole cluster.

use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use state::Published;
use units::{Entry, HardState, Index, NodeId, Position, Term};

use super::World;
use super::effects::{change_name, is_quorum};
use crate::checks::Violation;
use crate::checks::leases::{GRACE_S, LeaseGrant};
use crate::checks::upkeep::StateMatch;
use crate::member::actions::{Action, Applied, MemberTime};
use crate::stop::MemberStop;
use crate::store::{fingerprint, revision_range, settled_size};

impl World {
    /// Checks one action of a member.
    pub(super) fn check_action(&mut self, id: NodeId, action: Action) -> Result<(), MemberStop> {
        let applies = self.database.is_none() || self.check_with_journal(id, &action)?;
        if applies { self.check_common(id, action) } else { Ok(()) }
    }

    fn check_common(&mut self, id: NodeId, action: Action) -> Result<(), MemberStop> {
        use Action::*;
        let Self { checks, members, parameters, .. } = self;
        let member = members.get_mut(&id).expect("the member exists");
        match action {
            AcksRenewal(term) => self.check_renewal(id, term)?,
            Applied(applied) => self.check_applied(id, &applied)?,
            Committed { index, term, conf_state } => {
                let holds = |id: &NodeId, position: Position| {
                    self.members.get(id).is_some_and(|member| member.holds_durably(position))
                };
                self.log.add(self.now, || format!("{id} commits {index} in term {term}"));
                self.checks.check_commit((id, term), index, |position| {
                    is_quorum(&conf_state, |voter| holds(voter, position))
                })?;
            }
            Compacts { now, to } => {
                let retention = parameters.retention.expect("this run compacts automatically");
                member.revision_times.check_compaction(id, (now, to), retention)?;
                checks.tally.count("automatic compaction");
                self.log.add(self.now, || format!("{id} proposes to compact to {to}"));
            }
            EngineSynced(index) => self.on_engine_sync(id, index),
            Follows => {
                member.lease_deadlines.clear();
                self.withdraw_change(id);
            }
            HashedCompaction if member.is_suspect => self.upkeep_checks.record_suspect_hash(id),
            HashedCompaction => {}
            InstallStarted(index) => {
                member.installing = Some(index);
                checks.tally.count("snapshot installed");
                self.log.add(self.now, || format!("{id} installs a snapshot of {index}"));
            }
            InstallDone => member.installing = None,
            LeaseExpired { at, lease } => self.check_expired(id, at, lease)?,
            LeaseRenewed { at, lease, ttl_s } => self.record_renewal(id, at, (lease, ttl_s)),
            Leads(term) => {
                checks.check_sole_leader(id, term)?;
                checks
                    .check_completeness(id, term, |position| member.durable.contains(position))?;
                checks.tally.count("election");
                self.log.add(self.now, || format!("{id} leads term {term}"));
                self.tasks_of(id).reconciler.has_led = true;
                self.replay_proposals(id);
            }
            LogInstalled(index) => member.durable.record_snapshot(index),
            LogTrimmed => checks.tally.count("log trimmed"),
            Appended(entries) => {
                entries.iter().try_for_each(|entry| checks.check_appended(id, entry))?
            }
            Count(what) => checks.tally.count(what),
            Published(published) => self.check_published(id, &published)?,
            Repaired(state) => self.check_repaired(id, &state)?,
            LeaderReady(at, term) => self.record_promotion(id, at, term),
            SendsApplied { previous, applied } => self.check_floor(id, previous, applied)?,
            StatusRead(applied) => self.tasks_of(id).chosen_at = applied,
            Synced => member.durable.record_sync(),
            Violates(violation) => return Err(violation.into()),
            Written { previous, entries, hard_state } => {
                self.check_written(id, previous, &entries, hard_state)?;
            }
        }
        Ok(())
    }

    /// Starts to track lease deadlines for a new leader. Each lease must last for its checkpointed
    /// TTL. Without a checkpoint, it must last for its full TTL after the last moment at which the
    /// old leader could renew it.
    fn record_promotion(&mut self, id: NodeId, at: MemberTime, term: Term) {
        self.renewals.record_promotion(self.now, id, term);
        let deadlines = &mut self.members.get_mut(&id).expect("the member exists").lease_deadlines;
        deadlines.clear();
        // The model is ahead if the member learns late that it was elected.
        for (lease, known) in &self.checks.model.leases {
            if known.granted <= at.applied.index {
                let left_s = known.checkpoint_at(at.applied.index);
                deadlines.record_renewal(at.now, *lease, left_s.unwrap_or(known.ttl_s + GRACE_S));
            }
        }
    }

    /// Checks that a leader that was replaced during a pause does not acknowledge a keep-alive
    /// without a quorum.
    fn check_renewal(&self, id: NodeId, term: Term) -> Result<(), Violation> {
        let pause =
            self.members[&id].long_pause.clone().filter(|_| self.parameters.has_accurate_clocks());
        let is_replaced =
            pause.is_some_and(|pause| self.renewals.was_replaced_during(term, &pause));
        crate::checks::ensure!(
            !is_replaced,
            "{id} renews a lease, but was replaced during its pause"
        );
        Ok(())
    }

    fn record_renewal(&mut self, id: NodeId, at: MemberTime, (lease, ttl_s): (i64, i64)) {
        self.member(id).lease_deadlines.record_renewal(at.now, lease, ttl_s);
        if let Some(grant) = self.grant_at(at, lease) {
            self.renewals.record_renewal(self.now, (id, at.applied.term), grant, ttl_s);
        }
    }

    fn check_expired(&mut self, id: NodeId, at: MemberTime, lease: i64) -> Result<(), Violation> {
        self.count("lease expired");
        let member = &self.members[&id];
        // A member with possibly wrong data (a suspect) can have a lease that the model does not
        // have.
        if !member.is_suspect {
            member.lease_deadlines.check_expiry(id, at.now, lease)?;
        }
        match self.grant_at(at, lease).filter(|_| self.parameters.has_accurate_clocks()) {
            Some(grant) => self.renewals.check_expiry(self.now, (id, at.applied.term), grant),
            None => Ok(()),
        }
    }

    /// Returns the grant that a member knows by this lease ID. Returns `None` if the lease is
    /// revoked, or if any leader may have had wrong data.
    fn grant_at(&self, at: MemberTime, lease: i64) -> Option<LeaseGrant> {
        let granted = self.checks.model.leases.get(&lease)?.granted;
        let is_known = granted <= at.applied.index && !self.upkeep_checks.has_suspects;
        is_known.then_some((lease, granted))
    }

    /// Checks a state that has become visible to reads. It must match the model and all other
    /// members.
    fn check_published(&mut self, id: NodeId, published: &Published) -> Result<(), MemberStop> {
        let checks = &mut self.checks;
        let index = published.applied.index;
        let member = self.members.get_mut(&id).expect("the member exists");
        member.revision_times.record(member.clock.read(self.now), published.snapshot.revision());
        if published.out_of_service().is_some() {
            return Ok(());
        }
        checks.check_users(id, index, &published.auth)?;
        if member.is_suspect {
            return Ok(());
        }
        checks.check_revisions(id, index, revision_range(published))?;
        checks.check_state_hash(id, index, fingerprint(published)?)?;
        if let Some((compacted, size)) = settled_size(published) {
            checks.check_size(id, (index, compacted), size)?;
        }
        Ok(())
    }

    fn check_repaired(&mut self, id: NodeId, state: &Published) -> Result<(), Violation> {
        let (_, copy) = self.tasks_of(id).copy.take().expect("a verified copy was stored");
        self.count("running member repaired");
        self.log.add(self.now, || format!("{id} is repaired at {}", state.applied.index));
        self.upkeep_checks.check_repair(&self.checks, (id, &copy), state)
    }

    /// Records an engine sync. A suspect stops being one once its durable data is correct.
    fn on_engine_sync(&mut self, id: NodeId, index: Index) {
        let member = self.members.get_mut(&id).expect("the member exists");
        member.durable.record_engine_sync(index);
        let Some(running) = member.running.as_ref().filter(|_| member.is_suspect) else { return };
        let state = running.store.published();
        if state.applied.index == index
            && !state.is_compacting()
            && !running.may_diverge()
            && self.upkeep_checks.compare(&self.checks, &state) == StateMatch::Equal
        {
            member.is_suspect = false;
            self.count("suspect cleared");
            self.log.add(self.now, || format!("{id} has the right data at {index}"));
        }
    }

    fn check_written(
        &mut self,
        id: NodeId,
        mut previous: Option<Term>,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("the member exists");
        if member.is_wiped && entries.iter().any(|entry| entry.term > Term(1)) {
            return Err(Violation(format!("{id} has lost its directory, and follows a leader")));
        }
        for entry in entries {
            self.checks.check_log_matching(previous, entry)?;
            previous = Some(entry.term);
        }
        member.durable.buffer(entries, hard_state);
        Ok(())
    }

    /// Checks applied entries. Their results must match the model.
    fn check_applied(&mut self, id: NodeId, applied: &Applied) -> Result<(), Violation> {
        let Applied { now, entries, events, before, completions, published } = applied;
        for entry in entries {
            self.sync_model_members(entry);
            self.checks.check_applied_entry(entry)?;
            if let Some((request, _)) = self.checks.model.result_at(entry.index) {
                self.renewals.check_applied(*request)?;
            }
        }
        let Self { checks, members, .. } = self;
        let member = members.get_mut(&id).expect("the member exists");
        let is_out_of_service = published.out_of_service().is_some();
        if !member.is_suspect && !is_out_of_service {
            checks.check_events(*before, events, published.snapshot.revision())?;
            completions
                .iter()
                .try_for_each(|completion| checks.check_completion(id, completion))?;
        }
        for completion in completions {
            if let Ok(state::Outcome::LeaseGrant(granted)) = &completion.result {
                member.lease_deadlines.record_renewal(*now, granted.id, granted.ttl);
            }
        }
        let index = published.applied.index;
        let conf_state = &published.conf_state;
        if index > self.configuration.0 {
            if **conf_state != self.configuration.1 {
                self.check_voters(index)?;
                self.checks.tally.count(change_name(&self.configuration.1, conf_state));
                self.log.add(self.now, || format!("at {index}: {conf_state:?}"));
            }
            self.configuration = (index, (**conf_state).clone());
            if !is_out_of_service {
                self.check_upkeep_decisions(published)?;
            }
        }
        Ok(())
    }

    /// Checks the decisions of `upkeep`, in the state of the first member that has applied them.
    fn check_upkeep_decisions(&mut self, state: &Arc<Published>) -> Result<(), Violation> {
        if self.parameters.upkeep.is_none() {
            return Ok(());
        }
        self.upkeep_checks.check_alarms(state)?;
        self.check_versions(state)?;
        self.check_transitions(state)?;
        let alarms = |state: &Published| state.alarms.of(AlarmType::Corrupt).len();
        if self.newest_state.as_deref().map_or(0, alarms) < alarms(state) {
            self.count("alarm raised");
            self.log.add(self.now, || format!("at {}: {:?}", state.applied.index, state.alarms));
        }
        self.newest_state = Some(Arc::clone(state));
        Ok(())
    }
}
