//! [`Cluster`], the interface for leadership, membership, versions, the registry and cluster
//! events.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use node::ProposalPriority;
use proto::ApplyRule;
use proto::autopilotpb::Registry;
use proto::upgradepb::StatusResponse;
use state::mixed::ClusterTransition;
use state::{Level, Member, MemberChange, Members, OwnCommand, Published, Refusal, Version};
use tokio::sync::watch;
use tracing::warn;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};
use upkeep::{Event, Incident, RepairError, UpgradeAction};

use crate::error::Error;
use crate::latest::LeaderStatus;
use crate::requests::AllowedLeader;
use crate::running::MemberSubsystems;

/// The reason recorded for cluster events that an API call causes.
const OPERATOR_REQUEST: &str = "an operator requested it";

/// The maximum number of attempts to change the registry. An attempt is retried only if another
/// change has won, so this many machines can join at the same moment.
const ATTEMPTS_MAX: usize = 32;

/// The cluster, as one [member](crate::MemberHandle) sees and changes it.
#[derive(Clone, Copy)]
pub struct Cluster<'a> {
    pub(super) member: &'a MemberSubsystems,
}

impl Cluster<'_> {
    /// Returns the applied state that has the cluster's own records: its members, versions,
    /// registry and timeline, and the applied index. It is the same value as
    /// [`Keyspace::published`](crate::Keyspace::published).
    #[must_use]
    pub fn published(self) -> Arc<Published> {
        self.member.latest.published()
    }

    /// Calls `read` on that state, under the rules of [`Keyspace::peek`](crate::Keyspace::peek).
    pub fn peek<T>(self, read: impl FnOnce(&Published) -> T) -> T {
        self.member.latest.peek(|published| read(published))
    }

    /// Returns the current leader, as far as this member knows.
    #[must_use]
    pub fn leader_status(self) -> LeaderStatus {
        self.member.latest.leader_status()
    }

    /// Subscribes to leadership changes.
    #[must_use]
    pub fn watch_leader_status(self) -> watch::Receiver<LeaderStatus> {
        self.member.latest.watch_leader_status()
    }

    /// Returns how long this member has been connected to `peer`; `None` if it is not connected.
    #[must_use]
    pub fn connected_for(self, peer: NodeId) -> Option<std::time::Duration> {
        self.member.peers.connected_for(peer)
    }

    /// Transfers leadership to a voter, and waits until this member sees it as the leader.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NotLeader`], [`Error::BadTransferee`] or [`Error::TimedOut`].
    pub async fn transfer_leader(self, to: NodeId) -> Result<(), Error> {
        if !self.member.latest.is_leader() {
            return Err(Error::NotLeader);
        }
        self.member
            .handover
            .transfer(to)
            .await
            .inspect(|()| self.record_incident(&Incident::Elected(to), OPERATOR_REQUEST))
    }

    /// Proposes a membership change if it is safe, and waits until it is applied.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn change_members(self, change: MemberChange) -> Result<Arc<Members>, Error> {
        let incident = match change {
            MemberChange::Add(_) => Some(Incident::Added(change.id())),
            MemberChange::Promote { id } => Some(Incident::Promoted(id)),
            MemberChange::Remove { id } => Some(Incident::Removed(id)),
            MemberChange::Update { .. } => None,
        };
        let members = self.member.members.change(change).await?;
        incident.inspect(|incident| self.record_incident(incident, OPERATOR_REQUEST));
        Ok(members)
    }

    /// Promotes a learner to a voter, like [`change_members`](Self::change_members). If the leader
    /// runs etcd, the client's auth token is forwarded with the request, because etcd checks the
    /// client's permission itself.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn promote_with_token(
        self,
        id: NodeId,
        token: Option<&str>,
    ) -> Result<Arc<Members>, Error> {
        self.member
            .members
            .promote(id, token)
            .await
            .inspect(|_| self.record_incident(&Incident::Promoted(id), OPERATOR_REQUEST))
    }

    /// Promotes a learner to a voter, without forwarding the request to the leader.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NotLeader`] unless this member is the leader; otherwise like
    /// [`change_members`](Self::change_members).
    pub async fn promote_as_leader(self, id: NodeId) -> Result<Arc<Members>, Error> {
        self.member.members.promote_as_leader(id).await
    }

    /// Adds a learner, even while a voter is down.
    pub async fn add_spare_learner(self, learner: Member) -> Result<Arc<Members>, Error> {
        self.member.members.add_spare_learner(learner).await
    }

    /// Replaces the data of a running member with a peer's copy, which a majority of the voters
    /// must confirm, and clears the member's CORRUPT alarm. The repair continues if this future is
    /// dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if the member does not respond, or cannot get such a copy.
    pub async fn repair_member(self, member: NodeId) -> Result<(), RepairError> {
        self.member.upkeep.repair(member).await
    }

    /// Subscribes to changes of the membership, the registry and the timeline, and to
    /// authentication being enabled or disabled.
    #[must_use]
    pub fn watch_changes(self) -> watch::Receiver<()> {
        self.member.latest.cluster_changed.subscribe()
    }

    /// Updates the registry with a compare-and-swap. `change` edits the latest registry, and the
    /// result is stored unless `change` fails or changes nothing. If a concurrent update wins,
    /// `change` is called again.
    pub async fn change_registry<T, E>(
        self,
        mut change: impl FnMut(&mut Registry, &Arc<Members>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            self.member.requests.linearize_batched().await?;
            let (current, members, level) = self.peek(|state| {
                (Arc::clone(state.registry()), Arc::clone(&state.members), state.level)
            });
            let mut updated = Registry::clone(&current);
            let change_result = change(&mut updated, &members);
            if change_result.is_err() || updated == *current {
                return Ok(change_result);
            }
            if level < Level::REGISTRY {
                return Err(Error::NotCapable);
            }
            let command = OwnCommand::SetRegistry(Box::new(updated)).into();
            let priority = ProposalPriority::Normal;
            match self.member.requests.propose(command, priority, AllowedLeader::AnyLeader).await {
                Err(Error::Refused(Refusal::RegistryChanged)) => {}
                result => return result.map(|_| change_result),
            }
        }
        Err(Error::TooManyRequests)
    }

    /// Whether the cluster can revoke certificates that the registry does not list. Such
    /// certificates exist because a restore from a backup loses recent registry records, and
    /// because a cluster that is restored as a drill issues certificates with the same CA.
    #[must_use]
    pub fn can_revoke_unlisted(self) -> bool {
        self.peek(|state| {
            !state.registry().machines.is_empty() && state.level >= Level::SHARED_SETTINGS
        })
    }

    /// Revokes the certificates of `user` that the registry does not list. Returns `false` if the
    /// registry has no room for another revoked name.
    pub async fn revoke_unlisted(self, user: &str) -> Result<bool, Error> {
        // A certificate's common name has 1 to 64 bytes, so a user with a longer or empty name
        // cannot have a certificate.
        if !self.can_revoke_unlisted() || !(1..=64).contains(&user.len()) {
            return Ok(true);
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let update = self.change_registry(|registry, _| Ok(registry.revoke_user(user, now)));
        update.await?.inspect(|is_revoked| {
            if !is_revoked {
                warn!("user-name" = user, "too many revoked names to revoke unlisted certificates");
            }
        })
    }

    /// Queries all members for their etcdd releases. With [`UpgradeAction::Finish`], also raises
    /// the command level. If something blocks that, the level stays, and the response lists the
    /// reasons.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn upgrade(self, action: UpgradeAction) -> Result<StatusResponse, Error> {
        self.member.peer_rpc.upgrade(action).await
    }

    /// Converts a mixed cluster into an etcdd-only cluster, or back. The inner error lists the
    /// reasons why the transition is not possible. The work continues if this future is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn migrate(
        self,
        transition: ClusterTransition,
    ) -> Result<Result<(), Vec<String>>, Error> {
        self.member.peer_rpc.migrate(transition).await
    }

    /// Returns the etcd version that a member implements; `None` if it does not respond.
    pub async fn version(self, member: NodeId) -> Option<Version> {
        if member == self.member.latest.identity.node {
            return Some(self.member.config.version);
        }
        self.member.peers.version_of(member).await
    }

    /// Queries all members for the server software that they run. Returns a name such as `etcdd`,
    /// `etcd 3.5.33` or `unreachable` for each, sorted by member ID.
    pub async fn server_names(self) -> Vec<(NodeId, String)> {
        self.member.peers.server_names().await
    }

    /// Finds a member whose etcd release does not implement `rule`, a rule for applying entries.
    /// Returns the member and the release that it was last seen running. Always returns `None` in
    /// an etcdd-only cluster.
    #[must_use]
    pub fn find_etcd_without(self, rule: ApplyRule) -> Option<(NodeId, [u16; 3])> {
        self.member.peers.find_etcd_without(rule)
    }

    /// In a mixed cluster, waits until this member has compared its data with that of the other
    /// members. The comparison may take it [out of
    /// service](crate::MemberHandle::is_out_of_service).
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member has stopped.
    pub async fn compare_with_etcd(self) -> Result<(), Error> {
        self.member.peer_rpc.query_upkeep(Event::CompareWithPeers).await.map(drop)
    }

    /// Sends a peer request to `member`, which may be this member. Returns `None` if there is no
    /// response.
    pub async fn query_member(self, member: NodeId, request: PeerRequest) -> Option<PeerResponse> {
        if member == self.member.latest.identity.node {
            return self.member.peer_rpc.serve(request).await;
        }
        self.member.peers.request(member, request).await.ok()
    }

    /// Adds an event that this member has caused, such as a membership change, to its log of
    /// cluster events.
    pub fn record_incident(self, incident: &Incident, reason: &str) {
        self.member.latest.events.record_caused(incident, reason);
    }

    /// Returns the names of the members whose removal this member has seen most recently.
    #[must_use]
    pub fn removed_member_names(self) -> Vec<(NodeId, String)> {
        self.member.latest.events.removed_member_names()
    }

    /// Starts recording membership and alarm changes as cluster events. The member must have caught
    /// up, or it would record old changes as it replays them.
    pub fn start_recording_changes(self) {
        self.member.latest.events.start_recording_changes();
    }
}
