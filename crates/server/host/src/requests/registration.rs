//! Maintains the member list of a cluster that uses a journal instead of Raft. In such a cluster, a
//! member adds itself when it starts and removes itself when it stops, and the leader removes
//! members that are gone. This module executes the effects of [`lifecycle::registration`], which
//! makes those decisions.

use std::sync::Arc;

use lifecycle::registration::{self, EXPIRY_ROUNDS, Effect, Event, RegistrationObservation};
use state::{Member, MemberChange};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::handover::LeadershipHandover;
use super::{AllowedLeader, LocalRequests};
use crate::config::Config;
use crate::error::{Error, StopReason, TimeoutCause};
use crate::latest::{JournalHealth, LatestState};
use crate::peers::PeerNetwork;
use crate::shutdown::Shutdown;

/// Keeps the member list of a journal-based cluster up to date.
pub(crate) struct RegistrationDriver {
    pub(crate) peer_urls: Vec<String>,
    pub(crate) config: Arc<Config>,
    pub(crate) handover: LeadershipHandover,
    pub(crate) health: Arc<JournalHealth>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) requests: Arc<LocalRequests>,
    pub(crate) shutdown: Arc<Shutdown>,
}

impl RegistrationDriver {
    /// Runs until the registration state machine stops the member. The caller must cancel it if the
    /// member stops for another reason.
    pub(crate) async fn run(self: Arc<Self>) {
        let consensus::Config { heartbeat, election_timeout, .. } = self.config.consensus;
        let own = self.local_member();
        let expiry_rounds = EXPIRY_ROUNDS;
        let config =
            registration::Config { local_member: own, heartbeat, election_timeout, expiry_rounds };
        let mut machine = registration::MemberRegistration::new(config);
        let mut event = Event::Done;
        loop {
            event = match machine.next(event) {
                Effect::Stop(StopReason::Removed) => return self.shutdown.stop_removed(),
                Effect::Stop(reason) => return self.shutdown.stop(reason),
                Effect::Observe => Event::Observed(self.observe().await),
                Effect::Pause(duration) => {
                    sleep(duration).await;
                    Event::Done
                }
                effect => {
                    let result = timeout(election_timeout, self.execute(effect)).await;
                    result.ok().flatten().unwrap_or(Event::Done)
                }
            };
        }
    }

    /// Removes this member from the list, unless it is the last one. This takes at most an election
    /// timeout. If it fails, the leader removes the member later, when its registration expires.
    pub(crate) async fn leave(&self) {
        let id = self.latest.identity.node;
        let members = self.latest.peek(|state| Arc::clone(&state.members));
        let should_leave = members.current.contains_key(&id) && members.current.len() > 1;
        let has_leader = self.latest.leader_status().leadership.leader.is_some();
        if !should_leave || !has_leader || self.shutdown.has_stopped() {
            return;
        }
        let removal = MemberChange::Remove { id };
        let time_limit = self.config.consensus.election_timeout;
        let proposal = self.requests.propose_change(&removal, AllowedLeader::AnyLeader);
        tokio::select! {
            result = timeout(time_limit, proposal) => {
                if let Err(error) = result.unwrap_or(Err(Error::TimedOut(TimeoutCause::Unknown))) {
                    warn!("error" = %error, "failed to unregister local member; it will expire");
                }
            }
            // The leader may close its connections before this member has received the entry that
            // removes it. A peer's confirmation of the removal therefore also ends the wait.
            () = self.shutdown.removal_confirmed.notified() => {}
        }
    }

    /// Executes an effect, and returns the event that reports its success, if there is one.
    async fn execute(&self, effect: Effect) -> Option<Event> {
        let result = match effect {
            Effect::Ping(id) => {
                return self.peers.version_of(id).await.map(|_| Event::Responded(id));
            }
            Effect::AwaitLeader => {
                self.latest
                    .wait_for_leader_status(|status| status.leadership.leader.is_some())
                    .await;
                return None;
            }
            Effect::Propose(change) => self
                .requests
                .propose_change(&change, AllowedLeader::AnyLeader)
                .await
                .map(|_| Event::Changed(change)),
            Effect::Transfer(to) => self.handover.transfer(to).await.map(|()| Event::Done),
            effect => unreachable!("`run` must handle {effect:?} itself"),
        };
        result
            .inspect_err(|error| debug!("error" = %error, "failed to change members; retrying"))
            .ok()
    }

    async fn observe(&self) -> RegistrationObservation {
        let leader_status = self.latest.leader_status();
        let status = if leader_status.ready { self.requests.status().await.ok() } else { None };
        let (members, applied) =
            self.latest.peek(|state| (Arc::clone(&state.members), state.applied.index));
        RegistrationObservation {
            now: self.requests.effects.clock.now(),
            members,
            applied,
            has_leader: leader_status.leadership.leader.is_some(),
            leadership: status
                .and_then(|status| RegistrationObservation::leadership(&status.consensus)),
            head: self.health.head(),
        }
    }

    fn local_member(&self) -> Member {
        Member {
            id: self.latest.identity.node.0,
            peer_urls: self.peer_urls.clone(),
            is_learner: false,
            name: self.config.name.clone(),
            client_urls: self.config.client_urls.clone(),
        }
    }
}
