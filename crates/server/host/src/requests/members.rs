//! Checks that membership changes are safe, and proposes them.

use std::sync::Arc;
use std::time::Duration;

use lifecycle::changes::ReconfigRules;
use state::admission::{ProposedWrite, check_write};
use state::{Level, Member, MemberChange, Members, Refusal};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};
use tracing::{error, warn};
use units::NodeId;
use upkeep::RequestError;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::{AllowedLeader, LocalRequests};
use crate::config::Config;
use crate::error::{Error, TimeoutCause};
use crate::latest::LatestState;
use crate::log_lines;
use crate::monitoring::Metrics;
use crate::peers::PeerNetwork;

/// A learner can be promoted once it has this percentage of the leader's log, as in etcd.
const READY_PERCENT: u64 = 90;

/// How long a membership change waits for voters that have almost been connected for long enough.
/// Scripts for etcd sleep exactly as long as the check requires, counting from the moment at which
/// a new member is ready. Its connections can be up to a reconnect backoff younger than that.
const HEALTH_WAIT: Duration = Duration::from_secs(2);

/// The interval at which a waiting membership change is checked again.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks and proposes membership changes.
pub(crate) struct MembershipChanges {
    pub(crate) config: Arc<Config>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) requests: Arc<LocalRequests>,
    pub(crate) rules: ReconfigRules,
    /// Held while a learner is being added.
    pub(crate) add_learner_lock: Mutex<()>,
}

impl MembershipChanges {
    /// Proposes a membership change if it is safe, and waits until it is applied.
    pub(crate) async fn change(&self, change: MemberChange) -> Result<Arc<Members>, Error> {
        let write = ProposedWrite::MemberChange(&change);
        if let Err(rejection) = self.latest.peek(|state| check_write(state, write)) {
            warn!("error" = %rejection, "rejecting a change of members");
            return Err(Error::NotCapable);
        }
        let _guard = match &change {
            MemberChange::Add(member) if member.is_learner => {
                self.check_learner_limit(&change).await?
            }
            _ => None,
        };
        match change {
            MemberChange::Promote { id } => self.promote(id, None).await,
            _ => self.change_if_safe(&change, AllowedLeader::AnyLeader).await,
        }
    }

    /// Adds a learner even while a voter is down, which etcd does not allow. That is safe because a
    /// learner does not increase the quorum, and useful because the learner may be that voter's
    /// replacement.
    pub(crate) async fn add_spare_learner(&self, learner: Member) -> Result<Arc<Members>, Error> {
        let change = MemberChange::Add(Member { is_learner: true, ..learner });
        let _guard = self.check_learner_limit(&change).await?;
        self.requests.propose_change(&change, AllowedLeader::AnyLeader).await
    }

    /// Enforces the limit on the number of learners. Before command level `CORRECTED` (a version of
    /// the replicated behavior), the state machine enforces the limit, and this does nothing. The
    /// returned guard blocks the next addition until this one has finished.
    async fn check_learner_limit(
        &self,
        change: &MemberChange,
    ) -> Result<Option<MutexGuard<'_, ()>>, Error> {
        if self.latest.peek(|state| state.level < Level::CORRECTED) {
            return Ok(None);
        }
        let guard = self.add_learner_lock.lock().await;
        self.requests.linearize(self.config.request_timeout).await?;
        let limit = self.config.state.learners_max;
        match self.latest.peek(|state| state.members.admit(change, limit)) {
            Err(Refusal::TooManyLearners) => Err(Refusal::TooManyLearners.into()),
            _ => Ok(Some(guard)),
        }
    }

    pub(crate) async fn change_if_safe(
        &self,
        change: &MemberChange,
        allowed_leader: AllowedLeader,
    ) -> Result<Arc<Members>, Error> {
        let node = self.latest.identity.node;
        let is_almost_safe = || {
            self.check(change, Duration::ZERO).is_err() && self.check(change, HEALTH_WAIT).is_ok()
        };
        let until_decided = async {
            while is_almost_safe() {
                sleep(HEALTH_POLL_INTERVAL).await;
            }
        };
        // After a timeout, the check below rejects the change.
        _ = timeout(HEALTH_WAIT, until_decided).await;
        self.check(change, Duration::ZERO)
            .inspect_err(|error| log_lines::members::log_unsafe_change(node, change, *error))?;
        let outcome = self.requests.propose_change(change, allowed_leader).await;
        if matches!(outcome, Ok(_) | Err(Error::Refused(_))) {
            log_lines::members::log_committed_change(node, change);
        }
        outcome
    }

    /// Checks whether a change will be safe after `delay`, if all connections last until then.
    fn check(&self, change: &MemberChange, delay: Duration) -> Result<(), RequestError> {
        let members = self.latest.peek(|state| Arc::clone(&state.members));
        self.rules.check(change, &members, |id| {
            if id == self.latest.identity.node {
                return Some(Duration::MAX);
            }
            self.peers.connected_for(id).map(|age| age.saturating_add(delay))
        })
    }

    /// Promotes a learner to a voter. Only the leader knows whether the learner has caught up, so
    /// other members forward the request. A leader that runs etcd checks the client's auth token.
    pub(crate) async fn promote(
        &self,
        id: NodeId,
        token: Option<&str>,
    ) -> Result<Arc<Members>, Error> {
        // With a journal, members register themselves and there are no learners. The request then
        // fails locally, instead of being forwarded.
        if self.latest.is_leader() || self.rules.members_self_register {
            match self.promote_as_leader(id).await {
                // This member has just lost leadership, so forward the request to the new leader.
                Err(Error::NotLeader) => {}
                result => return result,
            }
        }
        let response = self.peers.request_from_leader(PeerRequest::Promote(id.0), token);
        match timeout(self.config.request_timeout, response).await {
            Ok(Ok(PeerResponse::Done(_))) => {
                // Wait until the promotion is applied locally, because the returned member list
                // must include it.
                self.requests.linearize(self.config.request_timeout).await?;
                Ok(Arc::clone(&self.latest.published().members))
            }
            Ok(Ok(_)) | Err(_) => Err(Error::TimedOut(TimeoutCause::Unknown)),
            // This member has just become the leader.
            Ok(Err(Error::LeaderChanged)) => self.promote_as_leader(id).await,
            Ok(Err(error)) => Err(error),
        }
    }

    /// Promotes a learner to a voter, on the leader.
    pub(crate) async fn promote_as_leader(&self, id: NodeId) -> Result<Arc<Members>, Error> {
        self.promote_and_count(id, AllowedLeader::AnyLeader).await
    }

    pub(crate) async fn promote_and_count(
        &self,
        id: NodeId,
        allowed_leader: AllowedLeader,
    ) -> Result<Arc<Members>, Error> {
        if self.rules.members_self_register {
            return Err(Error::NotCapable);
        }
        let result = self.promote_if_ready(id, allowed_leader).await;
        if !matches!(result, Err(Error::NotLeader)) {
            self.metrics.note_promotion(result.as_ref().err().copied());
        }
        result
    }

    async fn promote_if_ready(
        &self,
        id: NodeId,
        allowed_leader: AllowedLeader,
    ) -> Result<Arc<Members>, Error> {
        let status = self.requests.status().await?;
        // A peer may have forwarded the request while this member was still the leader.
        if status.consensus.leader != Some(self.latest.identity.node) {
            return Err(Error::NotLeader);
        }
        let members = Arc::clone(&self.latest.published().members);
        let member = members.current.get(&id).ok_or(Refusal::MemberNotFound)?;
        if !member.is_learner {
            return Err(Error::Refused(Refusal::MemberNotLearner));
        }
        let peers = &status.consensus.peers;
        let learner_index =
            peers.iter().find(|peer| peer.id == id).map_or(0, |peer| peer.matched.0);
        let leader_index = status.consensus.persisted.0;
        if learner_index.saturating_mul(100) < leader_index.saturating_mul(READY_PERCENT) {
            error!(
                "learner-ready-percent" = learner_index as f64 / leader_index as f64,
                "ready-percent-threshold" = READY_PERCENT as f64 / 100.0,
                "rejecting promote learner: learner is not ready"
            );
            return Err(Error::LearnerNotReady);
        }
        self.change_if_safe(&MemberChange::Promote { id }, allowed_leader).await
    }
}
