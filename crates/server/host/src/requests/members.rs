//! Changes of members, and whether they are safe.

use std::sync::Arc;

use state::{Level, Member, MemberChange, Members, Refusal};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;
use tracing::{error, warn};
use units::NodeId;
use upkeep::HEALTHY_AFTER;
use upkeep::question::{Answer, Question};

use super::Requests;
use crate::config::Config;
use crate::error::{Error, TimeoutCause};
use crate::latest::Latest;
use crate::log_lines;
use crate::monitoring::Metrics;
use crate::peers::Peers;

/// A learner can become a voter when it has this percentage of the leader's log, as in etcd.
const READY_PERCENT: u64 = 90;

/// Checks and proposes changes of members.
pub(crate) struct MemberChanges {
    pub(crate) config: Arc<Config>,
    pub(crate) latest: Arc<Latest>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) requests: Arc<Requests>,
    /// Is held while a learner is added.
    pub(crate) adding: Mutex<()>,
}

impl MemberChanges {
    /// Proposes a change of members if it is safe, and waits until it is applied.
    pub(crate) async fn change(&self, change: MemberChange) -> Result<Arc<Members>, Error> {
        if let Some(forbidden) = self.latest.peek(|state| state.forbids_change(&change)) {
            warn!("error" = %forbidden, "rejecting a change of members");
            return Err(Error::NotCapable);
        }
        let _adding = match &change {
            MemberChange::Add(member) if member.is_learner => self.admit_learner(&change).await?,
            _ => None,
        };
        match &change {
            MemberChange::Add(member) => self.may_add(member),
            MemberChange::Promote { id } => return self.promote(*id, None).await,
            MemberChange::Remove { id } => self.may_remove(*id),
            MemberChange::Update { .. } => Ok(()),
        }
        .inspect_err(|error| {
            log_lines::members::unsafe_change(self.latest.identity.node, &change, *error)
        })?;
        self.change_and_log(&change).await
    }

    /// Applies this member's limit of learners, where the state machine applies none. The guard
    /// keeps the next request waiting until this one has ended.
    async fn admit_learner(
        &self,
        change: &MemberChange,
    ) -> Result<Option<MutexGuard<'_, ()>>, Error> {
        if self.latest.peek(|state| state.level < Level::CORRECTED) {
            return Ok(None);
        }
        let guard = self.adding.lock().await;
        self.requests.linearize(self.config.request_timeout).await?;
        let limit = self.config.state.learners_max;
        match self.latest.peek(|state| state.members.admit(change, limit)) {
            Err(Refusal::TooManyLearners) => Err(Refusal::TooManyLearners.into()),
            _ => Ok(Some(guard)),
        }
    }

    async fn change_and_log(&self, change: &MemberChange) -> Result<Arc<Members>, Error> {
        let outcome = self.requests.change(change).await;
        if matches!(outcome, Ok(_) | Err(Error::Refused(_))) {
            log_lines::members::decided(self.latest.identity.node, change);
        }
        outcome
    }

    /// Makes a learner a voter. Only the leader knows whether the learner is ready, so other
    /// members ask it. A leader that runs etcd checks the client's token.
    pub(crate) async fn promote(
        &self,
        id: NodeId,
        token: Option<&str>,
    ) -> Result<Arc<Members>, Error> {
        // With a journal, no member is a learner, so the leader need not be asked.
        if self.latest.leads() || self.latest.journal.is_some() {
            match self.promote_here(id).await {
                // This member has just lost the leadership, so the new leader is asked.
                Err(Error::NotLeader) => {}
                promoted => return promoted,
            }
        }
        let asked = self.peers.ask_the_leader(Question::Promote(id.0), token);
        match timeout(self.config.request_timeout, asked).await {
            Ok(Ok(Answer::Done(_))) => {
                // The list of members that this returns must show the change.
                self.requests.linearize(self.config.request_timeout).await?;
                Ok(Arc::clone(&self.latest.published().members))
            }
            Ok(Ok(_)) | Err(_) => Err(Error::TimedOut(TimeoutCause::Unknown)),
            // This member has just won the leadership.
            Ok(Err(Error::LeaderChanged)) => self.promote_here(id).await,
            Ok(Err(error)) => Err(error),
        }
    }

    /// Makes a learner a voter, on the leader.
    pub(crate) async fn promote_here(&self, id: NodeId) -> Result<Arc<Members>, Error> {
        if self.latest.journal.is_some() {
            return Err(Error::NotCapable);
        }
        let promoted = self.promote_if_ready(id).await;
        if !matches!(promoted, Err(Error::NotLeader)) {
            self.metrics.promoted(promoted.as_ref().err().copied());
        }
        promoted
    }

    async fn promote_if_ready(&self, id: NodeId) -> Result<Arc<Members>, Error> {
        let status = self.requests.status().await?;
        // Another member may have sent the question when this one still led.
        if status.consensus.leader != Some(self.latest.identity.node) {
            return Err(Error::NotLeader);
        }
        let members = Arc::clone(&self.latest.published().members);
        let member = members.current.get(&id).ok_or(Refusal::MemberNotFound)?;
        if !member.is_learner {
            return Err(Error::Refused(Refusal::MemberNotLearner));
        }
        let peers = &status.consensus.peers;
        let matched = peers.iter().find(|peer| peer.id == id).map_or(0, |peer| peer.matched.0);
        let last = status.consensus.persisted.0;
        if matched.saturating_mul(100) < last.saturating_mul(READY_PERCENT) {
            error!(
                "learner-ready-percent" = matched as f64 / last as f64,
                "ready-percent-threshold" = READY_PERCENT as f64 / 100.0,
                "rejecting promote learner: learner is not ready"
            );
            return Err(Error::LearnerNotReady);
        }
        let change = MemberChange::Promote { id };
        // The learner counts as started, because it has nearly all of the leader's log.
        if self.config.strict_changes && started(&members, None) + 1 < quorum(members.voters() + 1)
        {
            log_lines::members::unsafe_change(
                self.latest.identity.node,
                &change,
                Error::NotEnoughStarted,
            );
            return Err(Error::NotEnoughStarted);
        }
        self.change_and_log(&change).await
    }

    /// Checks that the cluster can add this member. A new voter raises the quorum at once, but
    /// counts towards it only after it has started.
    fn may_add(&self, member: &Member) -> Result<(), Error> {
        if self.latest.journal.is_some() {
            warn!("cannot add a member: with a journal, each member registers itself at its start");
            return Err(Error::NotCapable);
        }
        let members = Arc::clone(&self.latest.published().members);
        if let Some(max) = self.config.members_max.filter(|max| members.current.len() >= *max) {
            warn!(max, "cannot add a member: the part chosen by --consensus allows no more");
            return Err(Error::NotCapable);
        }
        if !self.config.strict_changes {
            return Ok(());
        }
        let (voters, started) = (members.voters(), started(&members, None));
        // As in etcd, a single voter may add a second one, although the cluster has no quorum until
        // that one has started.
        let alone = voters == 1 && started == 1;
        if !member.is_learner && !alone && started < quorum(voters + 1) {
            return Err(Error::NotEnoughStarted);
        }
        if voters > 1 && self.healthy(&members) < quorum(voters + 1) {
            return Err(Error::Unhealthy);
        }
        Ok(())
    }

    /// Checks that the remaining voters can form a quorum. If the removed member is disconnected,
    /// the cluster already works without it, so only a connected one can cost it the quorum.
    fn may_remove(&self, id: NodeId) -> Result<(), Error> {
        let members = Arc::clone(&self.latest.published().members);
        let is_voter = members.current.get(&id).is_some_and(|member| !member.is_learner);
        if !self.config.strict_changes || !is_voter {
            return Ok(());
        }
        // The last voter cannot be removed, because `quorum(0)` is 1.
        let left = members.voters() - 1;
        if started(&members, Some(id)) < quorum(left) {
            return Err(Error::NotEnoughStarted);
        }
        let is_away = !self.peers.is_connected(id);
        // `healthy` counts the removed member as well, so one more is needed.
        if !is_away && self.healthy(&members) < 1 + quorum(left) {
            return Err(Error::Unhealthy);
        }
        Ok(())
    }

    fn healthy(&self, members: &Members) -> usize {
        let voters = members.current.iter().filter(|(_, member)| !member.is_learner);
        let voters: Vec<NodeId> = voters.map(|(id, _)| *id).collect();
        self.peers.connected(&voters, HEALTHY_AFTER)
    }
}

/// How many voters other than `but` have ever started. A member that has started has published its
/// name.
fn started(members: &Members, but: Option<NodeId>) -> usize {
    let has_started =
        |(id, member): &(&NodeId, &Member)| Some(**id) != but && is_started_voter(member);
    members.current.iter().filter(has_started).count()
}

fn is_started_voter(member: &Member) -> bool {
    !member.is_learner && !member.name.is_empty()
}

/// A majority of this many voters.
fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
