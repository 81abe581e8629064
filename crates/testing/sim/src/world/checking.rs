//! Checks what members have done, with the state of the whole cluster in view.

use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use state::Published;
use units::{Index, NodeId, Position, Term};

use super::World;
use super::effects::{change, quorum};
use crate::checks::Violation;
use crate::checks::leases::{GRACE_S, Grant};
use crate::checks::upkeep::Likeness;
use crate::machine::{at, fingerprint, size};
use crate::member::facts::{Applied, Fact, Moment};
use crate::stop::MemberStop;

impl World {
    /// Checks one action of a member.
    pub(super) fn check(&mut self, id: NodeId, fact: Fact) -> Result<(), MemberStop> {
        let applies = self.database.is_none() || self.check_with_journal(id, &fact)?;
        if applies { self.check_fact(id, fact) } else { Ok(()) }
    }

    fn check_fact(&mut self, id: NodeId, fact: Fact) -> Result<(), MemberStop> {
        let Self { checks, members, parameters, .. } = self;
        let member = members.get_mut(&id).expect("the member exists");
        match fact {
            Fact::AnswersRenewal(term) => self.check_renewal(id, term)?,
            Fact::Applied(applied) => self.check_applied(id, &applied)?,
            Fact::Committed { index, term, conf_state } => {
                let holds = |id: &NodeId, position: Position| {
                    self.members.get(id).is_some_and(|member| member.holds_durably(position))
                };
                self.log.add(self.now, || format!("{id} commits {index} in term {term}"));
                self.checks.decides((id, term), index, |position| {
                    quorum(&conf_state, |voter| holds(voter, position))
                })?;
            }
            Fact::Compacts { now, to } => {
                let retention = parameters.retention.expect("this run compacts automatically");
                member.past.compacts(id, (now, to), retention)?;
                checks.tally.note("automatic compaction");
                self.log.add(self.now, || format!("{id} proposes to compact to {to}"));
            }
            Fact::Covered(index) => self.check_covered(id, index),
            Fact::Follows => {
                member.lives.demoted();
                self.withdraw_change(id);
            }
            Fact::HashedCompaction if member.is_suspect => self.upkeep_checks.suspect_hashed(id),
            Fact::HashedCompaction => {}
            Fact::InstallBegins(index) => {
                member.installing = Some(index);
                checks.tally.note("snapshot installed");
                self.log.add(self.now, || format!("{id} installs a snapshot of {index}"));
            }
            Fact::InstallEnds => member.installing = None,
            Fact::LeaseExpired { at, lease } => self.check_expired(id, at, lease)?,
            Fact::LeaseRenewed { at, lease, ttl_s } => self.record_renewal(id, at, (lease, ttl_s)),
            Fact::Leads(term) => {
                checks.leads(id, term)?;
                checks.is_complete(id, term, |position| member.durable.holds(position))?;
                checks.tally.note("election");
                self.log.add(self.now, || format!("{id} leads term {term}"));
                self.tasks_of(id).reconciler.has_led = true;
                self.replay_proposals(id);
            }
            Fact::LogInstalled(index) => member.durable.installed(index),
            Fact::LogTrimmed => checks.tally.note("log trimmed"),
            Fact::Made(entries) => entries.iter().try_for_each(|entry| checks.made(id, entry))?,
            Fact::Note(what) => checks.tally.note(what),
            Fact::Published(published) => self.check_published(id, &published)?,
            Fact::Repaired(state) => self.check_repaired(id, &state)?,
            Fact::Ready(at, term) => self.record_promotion(id, at, term),
            Fact::SendsApplied { previous, applied } => self.check_floor(id, previous, applied)?,
            Fact::StatusRead(applied) => self.tasks_of(id).chosen_at = applied,
            Fact::Synced => member.durable.synced(),
            Fact::Violates(violation) => return Err(violation.into()),
            Fact::Written { mut previous, entries, hard_state } => {
                if member.is_emptied && entries.iter().any(|entry| entry.term > Term(1)) {
                    let words = format!("{id} has lost its directory, and follows a leader");
                    return Err(Violation(words).into());
                }
                for entry in &entries {
                    checks.written(previous, entry)?;
                    previous = Some(entry.term);
                }
                member.durable.given(&entries, hard_state);
            }
        }
        Ok(())
    }

    /// The member is the leader, so its lease deadlines count. Each lease lasts at least for the
    /// time in its checkpoint, or else for its TTL after the last renewal by a former leader.
    fn record_promotion(&mut self, id: NodeId, at: Moment, term: Term) {
        self.renewals.promoted(self.now, id, term);
        let lives = &mut self.members.get_mut(&id).expect("the member exists").lives;
        lives.demoted();
        // The model is ahead if the member learns late that it was elected.
        for (lease, known) in &self.checks.model.leases {
            if known.granted <= at.applied.index {
                let left_s = known.checkpoint_at(at.applied.index);
                lives.renewed(at.now, *lease, left_s.unwrap_or(known.ttl_s + GRACE_S));
            }
        }
    }

    /// A leader that was replaced during a pause must not answer a keep-alive by itself.
    fn check_renewal(&self, id: NodeId, term: Term) -> Result<(), Violation> {
        let pause =
            self.members[&id].long_pause.clone().filter(|_| self.parameters.has_true_clocks());
        let is_replaced =
            pause.is_some_and(|pause| self.renewals.is_succeeded_during(term, &pause));
        crate::checks::ensure!(
            !is_replaced,
            "{id} renews a lease, but was replaced during its pause"
        );
        Ok(())
    }

    fn record_renewal(&mut self, id: NodeId, at: Moment, (lease, ttl_s): (i64, i64)) {
        self.member(id).lives.renewed(at.now, lease, ttl_s);
        if let Some(grant) = self.grant_at(at, lease) {
            self.renewals.renewed(self.now, (id, at.applied.term), grant, ttl_s);
        }
    }

    fn check_expired(&mut self, id: NodeId, at: Moment, lease: i64) -> Result<(), Violation> {
        self.note("lease expired");
        let member = &self.members[&id];
        // A suspect can have a lease that the model does not have.
        if !member.is_suspect {
            member.lives.expired(id, at.now, lease)?;
        }
        match self.grant_at(at, lease).filter(|_| self.parameters.has_true_clocks()) {
            Some(grant) => self.renewals.expired(self.now, (id, at.applied.term), grant),
            None => Ok(()),
        }
    }

    /// The lease that a member knows by this ID. `None` if it is revoked, or if any leader may have
    /// had wrong data.
    fn grant_at(&self, at: Moment, lease: i64) -> Option<Grant> {
        let granted = self.checks.model.leases.get(&lease)?.granted;
        let is_known = granted <= at.applied.index && !self.upkeep_checks.has_suspects;
        is_known.then_some((lease, granted))
    }

    /// Checks a state that reads see. It must be that of the model and of all other members.
    fn check_published(&mut self, id: NodeId, published: &Published) -> Result<(), MemberStop> {
        let (checks, index) = (&mut self.checks, published.applied.index);
        let member = self.members.get_mut(&id).expect("the member exists");
        member.past.reaches(member.clock.says(self.now), published.snapshot.revision());
        if published.out_of_service().is_some() {
            return Ok(());
        }
        checks.has_users(id, index, &published.auth)?;
        if member.is_suspect {
            return Ok(());
        }
        checks.shows(id, index, at(published))?;
        checks.state(id, index, fingerprint(published)?)?;
        if let Some((compacted, size)) = size(published) {
            checks.size(id, (index, compacted), size)?;
        }
        Ok(())
    }

    fn check_repaired(&mut self, id: NodeId, state: &Published) -> Result<(), Violation> {
        let (_, copy) = self.tasks_of(id).copy.take().expect("a verified copy was stored");
        self.note("running member repaired");
        self.log.add(self.now, || format!("{id} is repaired at {}", state.applied.index));
        self.upkeep_checks.repaired(&self.checks, (id, &copy), state)
    }

    /// Records a sync of the engine. A suspect whose durable data is right stops being one.
    fn check_covered(&mut self, id: NodeId, index: Index) {
        let member = self.members.get_mut(&id).expect("the member exists");
        member.durable.covers(index);
        let Some(running) = member.running.as_ref().filter(|_| member.is_suspect) else { return };
        let state = running.machine.published();
        if state.applied.index == index
            && !state.is_compacting()
            && !running.may_diverge()
            && self.upkeep_checks.likeness(&self.checks, &state) == Likeness::Equal
        {
            member.is_suspect = false;
            self.note("suspect cleared");
            self.log.add(self.now, || format!("{id} has the right data at {index}"));
        }
    }

    /// Checks applied entries. Their results must be those of the model.
    fn check_applied(&mut self, id: NodeId, applied: &Applied) -> Result<(), Violation> {
        let Applied { now, entries, events, before, completions, published } = applied;
        for entry in entries {
            self.tell_members_to_model(entry);
            self.checks.handed_out(entry)?;
            if let Some((request, _)) = self.checks.model.end(entry.index) {
                self.renewals.applied(*request)?;
            }
        }
        let Self { checks, members, .. } = self;
        let member = members.get_mut(&id).expect("the member exists");
        let is_out_of_service = published.out_of_service().is_some();
        if !member.is_suspect && !is_out_of_service {
            checks.events(*before, events, published.snapshot.revision())?;
            completions.iter().try_for_each(|completion| checks.completed(id, completion))?;
        }
        for completion in completions {
            if let Ok(state::Verdict::LeaseGrant(granted)) = &completion.result {
                member.lives.renewed(*now, granted.id, granted.ttl);
            }
        }
        let (index, conf_state) = (published.applied.index, &published.conf_state);
        if index > self.configuration.0 {
            if **conf_state != self.configuration.1 {
                self.check_voters(index)?;
                self.checks.tally.note(change(&self.configuration.1, conf_state));
                self.log.add(self.now, || format!("at {index}: {conf_state:?}"));
            }
            self.configuration = (index, (**conf_state).clone());
            if !is_out_of_service {
                self.check_newest(published)?;
            }
        }
        Ok(())
    }

    /// Checks what upkeep has decided, in the state of the first member that has applied it.
    fn check_newest(&mut self, state: &Arc<Published>) -> Result<(), Violation> {
        if self.parameters.upkeep.is_none() {
            return Ok(());
        }
        self.upkeep_checks.alarms(state)?;
        self.check_programs(state)?;
        self.check_transitions(state)?;
        let alarms = |state: &Published| state.alarms.of(AlarmType::Corrupt).len();
        if self.newest_state.as_deref().map_or(0, alarms) < alarms(state) {
            self.note("alarm raised");
            self.log.add(self.now, || format!("at {}: {:?}", state.applied.index, state.alarms));
        }
        self.newest_state = Some(Arc::clone(state));
        Ok(())
    }
}
