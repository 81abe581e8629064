//! Checks what members have done, with the state of the whole cluster in view.

use units::{NodeId, Position, Time};

use super::World;
use super::effects::{change, quorum};
use crate::checks::{Checks, Violation};
use crate::machine::{at, fingerprint, size};
use crate::member::Member;
use crate::member::facts::{Applied, Fact};
use crate::stop::MemberStop;

impl World {
    /// Checks one action of a member.
    pub(super) fn check(&mut self, id: NodeId, fact: Fact) -> Result<(), MemberStop> {
        let Self { checks, members, parameters, now, .. } = self;
        let member = members.get_mut(&id).expect("the member exists");
        match fact {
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
            Fact::Covered(index) => member.durable.covers(index),
            Fact::Follows => member.lives.demoted(),
            Fact::InstallBegins(index) => {
                member.installing = Some(index);
                checks.tally.note("snapshot installed");
                self.log.add(self.now, || format!("{id} installs a snapshot of {index}"));
            }
            Fact::InstallEnds => member.installing = None,
            Fact::LeaseExpired { now, lease } => {
                member.lives.expired(id, now, lease)?;
                checks.tally.note("lease expired");
            }
            Fact::LeaseRenewed { now, lease, ttl_s } => member.lives.renewed(now, lease, ttl_s),
            Fact::Leads(term) => {
                checks.leads(id, term)?;
                checks.is_complete(id, term, |position| member.durable.holds(position))?;
                checks.tally.note("election");
                self.log.add(self.now, || format!("{id} leads term {term}"));
            }
            Fact::LogInstalled(index) => member.durable.installed(index),
            Fact::LogTrimmed => checks.tally.note("log trimmed"),
            Fact::Made(entries) => {
                entries.iter().try_for_each(|entry| checks.made(id, entry))?;
            }
            Fact::Note(what) => checks.tally.note(what),
            Fact::Published(published) => {
                let index = published.applied.index;
                member.past.reaches(member.clock.says(*now), published.snapshot.revision());
                checks.shows(id, index, at(&published))?;
                checks.has_users(id, index, &published.auth)?;
                checks.state(id, index, fingerprint(&published)?)?;
                if let Some((compacted, size)) = size(&published) {
                    checks.size(id, (index, compacted), size)?;
                }
            }
            Fact::Ready(now) => leads_from(now, member, checks),
            Fact::Synced => member.durable.synced(),
            Fact::Violates(violation) => return Err(violation.into()),
            Fact::Written { mut previous, entries, hard_state } => {
                for entry in &entries {
                    checks.written(previous, entry)?;
                    previous = Some(entry.term);
                }
                member.durable.given(&entries, hard_state);
            }
        }
        Ok(())
    }

    /// Checks applied entries. Their results must be those of the model.
    fn check_applied(&mut self, id: NodeId, applied: &Applied) -> Result<(), Violation> {
        let Self { checks, members, .. } = self;
        let Applied { now, entries, events, before, completions, published } = applied;
        entries.iter().try_for_each(|entry| checks.handed_out(entry))?;
        checks.events(*before, events, published.snapshot.revision())?;
        let member = members.get_mut(&id).expect("the member exists");
        for completion in completions {
            checks.completed(id, completion)?;
            if let Ok(state::Outcome::LeaseGrant(granted)) = &completion.result {
                member.lives.renewed(*now, granted.id, granted.ttl);
            }
        }
        let (index, conf_state) = (published.applied.index, &published.conf_state);
        if index > self.configuration.0 {
            if **conf_state != self.configuration.1 {
                self.checks.tally.note(change(&self.configuration.1, conf_state));
                self.log.add(self.now, || format!("at {index}: {conf_state:?}"));
            }
            self.configuration = (index, (**conf_state).clone());
        }
        Ok(())
    }
}

/// The member is the leader, so its lease deadlines count. Each lease lasts at least for its
/// checkpointed remaining time, or for its TTL without a checkpoint.
fn leads_from(now: Time, member: &mut Member, checks: &Checks) {
    for (lease, known) in &checks.model.leases {
        let left = known.least_s.unwrap_or(known.ttl_s).min(known.ttl_s);
        member.lives.renewed(now, *lease, left);
    }
}
