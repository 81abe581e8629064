//! The interface of a running member, for the code that serves clients.
//!
//! These terms are used throughout:
//!
//! - The *published* state ([`Published`]) is an immutable view of everything that the member has
//!   applied. Any thread may read it.
//! - A [`Verdict`] is the result of a command that was applied. A command is *refused* if it is
//!   valid but every member rejects it, for example because its lease does not exist.
//! - A [`Fault`] is a disk or data error, which stops the member.
//! - A *mixed cluster* is one that etcd members can join, as opposed to an etcdd-only cluster.

mod autopilot;

use std::sync::Arc;

use budget::Memory;
use journal::FaultKind;
use metrics::Page;
use node::ProposalPriority;
use proto::ApplyRule;
use proto::upgradepb::StatusResponse;
use raftlog::Identity;
use state::open::ClusterTransition;
use state::{
    Command, CommandOp, Fault, MemberChange, Members, Published, StorageQuota, TimeToLive, Verdict,
    Version,
};
use tokio::sync::watch;
use units::{LeaseId, NodeId, Revision};
use upkeep::{Event, Incident, Introduction, RepairError, UpgradeAction, is_published};

use crate::config::Config;
use crate::disks::{Defragmented, KeyspaceHash, Pace};
use crate::error::WriteError;
use crate::error::{Error, StopReason};
use crate::latest::LeaderStatus;
use crate::monitoring::Metrics;
use crate::requests::probes::HealthProber;
use crate::requests::{AllowedLeader, LeaseKeys, WatchStream};
use crate::running::MemberSubsystems;

/// The reason recorded for cluster events that an API call causes.
const OPERATOR_REQUEST: &str = "an operator requested it";

/// A running member. All clones refer to the same member. It runs until it is
/// [stopped](Self::stop), fails, or the last clone is dropped. Dropping the last clone stops the
/// member abruptly, as if its process had been killed.
#[derive(Clone)]
pub struct Handle(pub(crate) Arc<MemberSubsystems>);

impl Handle {
    /// Returns the IDs of this member and its cluster.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.0.latest.identity
    }

    /// The member's configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// The member's memory budget.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        &self.0.memory
    }

    /// The scheduler of the member's background work.
    #[must_use]
    pub fn pace(&self) -> &Arc<Pace> {
        &self.0.stores.pace
    }

    /// Returns the current leader, as far as this member knows.
    #[must_use]
    pub fn leading(&self) -> LeaderStatus {
        self.0.latest.leader_status()
    }

    /// Subscribes to leadership changes.
    #[must_use]
    pub fn watch_leading(&self) -> watch::Receiver<LeaderStatus> {
        self.0.latest.watch_leader_status()
    }

    /// Returns the state that this member has applied. It may be behind what the cluster has
    /// committed; see [`linearize`](Self::linearize).
    #[must_use]
    pub fn published(&self) -> Arc<Published> {
        self.0.latest.published()
    }

    /// Calls `read` on the published state, to get a value from it. This is cheaper than
    /// [`published`](Self::published), but holds a lock: `read` must return quickly, and must not
    /// access the published state again.
    pub fn peek<T>(&self, read: impl FnOnce(&Published) -> T) -> T {
        self.0.latest.peek(|published| read(published))
    }

    /// Subscribes to the state that this member has applied.
    #[must_use]
    pub fn watch_published(&self) -> watch::Receiver<Arc<Published>> {
        self.0.latest.watch_published()
    }

    /// Subscribes to changes of users and roles, and of whether authentication is enabled.
    #[must_use]
    pub fn watch_auth(&self) -> watch::Receiver<()> {
        self.0.latest.auth_changed.subscribe()
    }

    /// Whether this member uses a journal, a log in an external database, instead of Raft.
    #[must_use]
    pub fn has_journal(&self) -> bool {
        self.0.latest.journal.is_some()
    }

    /// Returns the journal's current error, if any. The error is cleared when the same kind of call
    /// succeeds, or when this member knows a leader again.
    #[must_use]
    pub fn journal_fault(&self) -> Option<journal::Fault> {
        self.0.latest.journal.as_ref()?.fault()
    }

    /// Returns the kind of the journal's current error, if that error makes the member reject
    /// requests. Every kind does, except an unreachable database. New proposals and linearizable
    /// reads then fail immediately with [`Error::NoLeader`], and those in flight fail with
    /// [`Error::TimedOut`].
    #[must_use]
    pub fn journal_refusal(&self) -> Option<FaultKind> {
        self.0.latest.journal_refusal()
    }

    /// Returns the node's status: its consensus state and its pending requests.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] or [`Error::TooManyRequests`].
    pub async fn status(&self) -> Result<node::Status, Error> {
        self.0.requests.status().await
    }

    /// Returns the engine's sizes, or zeros once the member has stopped.
    #[must_use]
    pub fn engine_stats(&self) -> backend::Stats {
        self.0.stores.stats()
    }

    /// Returns this member's metrics. The API layer updates some of them.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Adds all of this member's metrics to a Prometheus scrape. This works at any time, even while
    /// the member is waiting for its cluster.
    pub async fn show(&self, page: &mut Page) {
        self.0.collector.collect(page).await;
    }

    /// Returns how long this member has been connected to `peer`; `None` if it is not connected.
    #[must_use]
    pub fn connected(&self, peer: NodeId) -> Option<std::time::Duration> {
        self.0.peers.connected_for(peer)
    }

    /// Generates an ID that is unique in the cluster. Request IDs and lease IDs both come from this
    /// generator, so they never collide.
    #[must_use]
    pub fn draw_id(&self) -> u64 {
        self.0.ids.next_id()
    }

    /// Returns the conditions that could prevent this member from serving a call with these
    /// `requirements`. `is_limited_learner` is always `false` in the result, because only the API
    /// layer knows which learners serve a limited set of calls.
    #[inline]
    #[must_use]
    pub fn condition(&self, requirements: lifecycle::Requirements) -> lifecycle::ServingStatus {
        lifecycle::ServingStatus {
            is_out_of_service: self.is_out_of_service(),
            is_limited_learner: false,
            journal_fault: if requirements.journal { self.journal_refusal() } else { None },
            // Check the leader only if the call needs one, because that takes a lock.
            lacks_leader: requirements.leader && self.0.latest.lacks_leader(),
        }
    }

    /// Like [`linearize`](Self::linearize), but retries until it succeeds, and is not counted in
    /// metrics or as client load.
    pub async fn wait_until_caught_up(&self) {
        self.0.requests.probe().await;
    }

    /// Waits until this member is ready, then probes its health and passes each result to `report`,
    /// until the member stops.
    pub async fn run_health_probes(&self, report: impl Fn(lifecycle::ServingHealth)) {
        if self.ready().await.is_ok() {
            let prober = HealthProber { requests: &self.0.requests, report };
            self.0.shutdown.unless_stopped(prober.run()).await;
        }
    }

    /// Proposes a command, and waits until it is applied. Sets the ID in the command's header, and
    /// leaves the other fields unchanged. If the response would exceed
    /// [`state::RESPONSE_BYTES_MAX`], the command takes effect, but the result is only
    /// [`Verdict::Done`].
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    #[inline]
    pub fn execute(&self, command: Command) -> impl Future<Output = Result<Verdict, Error>> + Send {
        let priority = self.proposal_priority(&command);
        self.0.requests.propose(command, priority, AllowedLeader::AnyLeader)
    }

    /// Like [`execute`](Self::execute), but for a client's command. It also rejects a command that
    /// would exceed the backend quota, and its error says why a command was rejected.
    #[inline]
    pub fn write(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Verdict, WriteError>> + Send {
        let quota = StorageQuota { bytes_max: self.config().state.quota_bytes };
        let priority = self.proposal_priority(&command);
        self.0.requests.write(command, priority, AllowedLeader::AnyLeader, Some(quota))
    }

    fn proposal_priority(&self, command: &Command) -> ProposalPriority {
        let is_urgent = matches!(CommandOp::of(command), CommandOp::Revoke(_))
            && self.config().urgent_revocations;
        if is_urgent { ProposalPriority::Urgent } else { ProposalPriority::Normal }
    }

    /// Proposes a membership change if it is safe, and waits until it is applied.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn change(&self, change: MemberChange) -> Result<Arc<Members>, Error> {
        let incident = match change {
            MemberChange::Add(_) => Some(Incident::Added(change.id())),
            MemberChange::Promote { id } => Some(Incident::Promoted(id)),
            MemberChange::Remove { id } => Some(Incident::Removed(id)),
            MemberChange::Update { .. } => None,
        };
        let members = self.0.members.change(change).await?;
        incident.inspect(|incident| self.record_incident(incident, OPERATOR_REQUEST));
        Ok(members)
    }

    /// Promotes a learner to a voter, like [`change`](Self::change). If the leader runs etcd, the
    /// client's auth token is forwarded with the request, because etcd checks the client's
    /// permission itself.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn promote_with_token(
        &self,
        id: NodeId,
        token: Option<&str>,
    ) -> Result<Arc<Members>, Error> {
        self.0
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
    /// [`change`](Self::change).
    pub async fn promote_here(&self, id: NodeId) -> Result<Arc<Members>, Error> {
        self.0.members.promote_as_leader(id).await
    }

    /// Converts a mixed cluster into an etcdd-only cluster, or back. The inner error lists the
    /// reasons why the transition is not possible. The work continues if this future is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn migrate(
        &self,
        transition: ClusterTransition,
    ) -> Result<Result<(), Vec<String>>, Error> {
        self.0.peer_rpc.migrate(transition).await
    }

    /// Queries all members for their etcdd releases. With [`UpgradeAction::Finish`], also raises
    /// the command level, which enables new replicated features. If something blocks that, the
    /// level stays, and the response lists the reasons.
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    pub async fn upgrade(&self, action: UpgradeAction) -> Result<StatusResponse, Error> {
        self.0.peer_rpc.upgrade(action).await
    }

    /// Sets the release and the settings that this member advertises to its peers.
    pub fn introduce(&self, introduction: Introduction) {
        self.0.peer_rpc.queues.upkeep.post(Event::Configured(introduction));
    }

    /// In a mixed cluster, waits until this member has compared its data with that of the other
    /// members. The comparison may take it [out of service](Self::is_out_of_service).
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member has stopped.
    pub async fn compare_beside_etcd(&self) -> Result<(), Error> {
        self.0.peer_rpc.query_upkeep(Event::CompareWithPeers).await.map(drop)
    }

    /// Whether this member's data must not be served: see [`Published::out_of_service`].
    #[must_use]
    pub fn is_out_of_service(&self) -> bool {
        self.0.latest.is_out_of_service()
    }

    /// Queries all members for the server software that they run. Returns a name such as `etcdd`,
    /// `etcd 3.5.33` or `unreachable` for each, sorted by member ID.
    pub async fn programs(&self) -> Vec<(NodeId, String)> {
        self.0.peers.server_names().await
    }

    /// Finds a member whose etcd release does not implement `rule`, a rule for applying entries.
    /// Returns the member and the release that it was last seen running. Always returns `None` in
    /// an etcdd-only cluster.
    #[must_use]
    pub fn etcd_without(&self, rule: ApplyRule) -> Option<(NodeId, [u16; 3])> {
        self.0.peers.find_etcd_without(rule)
    }

    /// Waits until the [published](Self::published) state contains every write that was completed
    /// anywhere in the cluster before this call.
    ///
    /// # Errors
    ///
    /// Returns an error if a leader and a quorum do not confirm the read in time.
    pub async fn linearize(&self) -> Result<(), Error> {
        self.0.requests.linearize_batched().await
    }

    /// Runs a read that may take long, on a blocking thread. For short reads, see
    /// [`glance`](Self::glance).
    ///
    /// # Errors
    ///
    /// Fails with [`Error::TooManyRequests`] if too many reads are queued. Fails with
    /// [`Error::Stopped`] if the member has stopped, or stops because the read hit an engine fault.
    pub async fn read<T, F>(&self, read: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    {
        self.0.reads.read_for_client(self.pace(), read).await
    }

    /// Runs the next step of a streamed [`read`](Self::read), on the engine view that the caller
    /// has kept. The step is never rejected for overload, because the client has already received
    /// some of the response.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member has stopped, or if the read hits an engine
    /// fault.
    pub async fn read_on<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        self.0.reads.read(|_| read()).await
    }

    /// Runs `work`, which keeps a view of the engine open. If the member stops first, `work` is
    /// dropped before the engine is closed, and this returns `None`.
    pub async fn with_view<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.0.reads.with_view(work).await
    }

    /// Runs a short read on the calling thread. The read may access only a few records. Those are
    /// usually in the engine's caches, so passing the read to another thread would cost several
    /// times as much as the read itself.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the read hits an engine fault.
    pub fn glance<T>(&self, read: impl FnOnce(&Published) -> Result<T, Fault>) -> Result<T, Error> {
        self.pace().run_short_read(|| read(&self.published())).map_err(|fault| self.fault(fault))
    }

    /// Stops the member because a read of the published state failed with `fault`. Returns the
    /// error to report for that request.
    pub fn fault(&self, fault: Fault) -> Error {
        self.0.shutdown.fail(fault)
    }

    /// Returns the user to whom an auth token was issued; `None` if the token is not valid. Each
    /// use extends the token's lifetime.
    #[must_use]
    pub fn user_of(&self, token: &str) -> Option<Arc<str>> {
        self.0.tokens.user(token)
    }

    /// Opens a watch stream.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] or [`Error::TooManyRequests`].
    pub fn watch(&self) -> Result<WatchStream, Error> {
        WatchStream::open(&self.0.requests, &self.0.memory)
    }

    /// Renews a lease, if necessary through the leader. Returns its TTL in seconds, or `None` if
    /// there is no such lease.
    ///
    /// # Errors
    ///
    /// Returns an error if the leader does not respond.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        self.0.leases.keep_alive(id).await
    }

    /// Returns the remaining TTL of a lease, as the leader knows it; `None` if there is no such
    /// lease.
    ///
    /// # Errors
    ///
    /// Returns an error if the leader does not respond.
    pub async fn time_to_live(
        &self,
        id: LeaseId,
        keys: LeaseKeys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.0.leases.time_to_live(id, keys).await
    }

    /// Lists all leases that this member knows of. On the leader, the lease that expires next comes
    /// first.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] or [`Error::TooManyRequests`].
    pub async fn leases(&self) -> Result<Vec<LeaseId>, Error> {
        self.0.leases.list().await
    }

    /// Transfers leadership to a voter, and waits until this member sees it as the leader.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NotLeader`], [`Error::BadTransferee`] or [`Error::TimedOut`].
    pub async fn transfer(&self, to: NodeId) -> Result<(), Error> {
        if !self.0.latest.is_leader() {
            return Err(Error::NotLeader);
        }
        self.0
            .handover
            .transfer(to)
            .await
            .inspect(|()| self.record_incident(&Incident::Elected(to), OPERATOR_REQUEST))
    }

    /// Releases the disk space of compacted history to the file system, and waits until that is
    /// done. Requests are served meanwhile, unless the engine's documentation says that they block.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member has stopped.
    pub async fn defragment(&self) -> Result<Defragmented, Error> {
        self.0.defragmenter.defragment().await
    }

    /// Replaces the data of a running member with a peer's copy, which a majority of the voters
    /// must confirm, and clears the member's CORRUPT alarm. The repair continues if this future is
    /// dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if the member does not respond, or cannot get such a copy.
    pub async fn repair_member(&self, member: NodeId) -> Result<(), RepairError> {
        self.0.upkeep.repair(member).await
    }

    /// Returns the hash of a member's keyspace at a revision; 0 means that member's latest
    /// revision.
    ///
    /// # Errors
    ///
    /// Returns an error if the member does not respond, or cannot read the revision.
    pub async fn hash(&self, member: NodeId, revision: Revision) -> Result<KeyspaceHash, Error> {
        self.0.peer_rpc.hash(member, revision).await
    }

    /// Like [`hash`](Self::hash) for this member, but reads only what has changed since the
    /// previous call. It therefore does not detect corruption.
    ///
    /// # Errors
    ///
    /// Returns an error if the member cannot read the revision.
    pub async fn cached_hash(&self, revision: Revision) -> Result<KeyspaceHash, Error> {
        self.0.peer_rpc.cached_hash(revision).await
    }

    /// Returns the etcd version that a member implements; `None` if it does not respond.
    pub async fn version(&self, member: NodeId) -> Option<Version> {
        if member == self.identity().node {
            return Some(self.config().version);
        }
        self.0.peers.version_of(member).await
    }

    /// Waits until the cluster's member list contains this member's name and client URLs. Clients
    /// can be served from then on.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member stops first.
    pub async fn ready(&self) -> Result<(), Error> {
        let mut published = self.watch_published();
        // The watch channel stays open after the member has stopped, because this handle owns the
        // sender. The wait must therefore also end on shutdown.
        let (node, Config { name, client_urls, .. }) = (self.identity().node, self.config());
        let is_listed = async {
            published
                .wait_for(|state| is_published(state, node, name, client_urls))
                .await
                .ok()
                .map(drop)
        };
        self.0.shutdown.unless_stopped(is_listed).await.flatten().ok_or(Error::Stopped)
    }

    /// Whether a disk has no space for more log entries.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.0.requests.free_space.intake() == node::Intake::Closed
    }

    /// Lets a bootstrapping member vote for and follow `peer`, or all peers if `peer` is `None`.
    /// See [`distrusts_peers`](crate::MemberResources::distrusts_peers).
    pub fn trust(&self, peer: Option<NodeId>) {
        self.0.peer_rpc.queues.post(node::Event::Trust { peer });
    }

    /// Bootstraps the cluster as a mixed cluster that admits this version of etcd. See
    /// [`state::Machine::bootstrap_as_mixed`].
    pub fn bootstrap_as_mixed(&self, version: Version) {
        self.0
            .peer_rpc
            .queues
            .post_request(machine_etcd::MachineRequest::BootstrapAsMixed(version));
    }

    /// Stops the member immediately, unless it has already stopped.
    pub fn abort(&self, reason: StopReason) {
        self.0.shutdown.stop(reason);
    }

    /// Waits until the member has stopped, and returns the reason.
    pub async fn stopped(&self) -> StopReason {
        self.0.shutdown.stopped().await
    }

    /// Stops the member gracefully. A leader first transfers leadership to another voter, if one is
    /// connected. A member with a journal removes itself from the member list.
    ///
    /// The member then finishes the work that it has accepted, and makes it durable. When this
    /// returns, the engine and the log can be opened again, even if clones of this handle remain.
    /// The member has also dropped its transport.
    ///
    /// Returns the reason why the member stopped. If the member had already failed, this returns
    /// that failure.
    pub async fn stop(&self) -> StopReason {
        self.0.stop().await;
        self.stopped().await
    }
}
