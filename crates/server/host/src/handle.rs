//! [`MemberHandle`], the interface for the member itself, which also returns the other two.

mod cluster;
mod keyspace;

use std::sync::Arc;

use budget::Memory;
use journal::FaultKind;
use lifecycle::fencing::DataExtent;
use metrics::Page;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use raftlog::{Identity, ReadError};
use state::{Command, Level, Members, Version};
use tracing::warn;
use units::{Index, NodeId};
use upkeep::{Event, Introduction, lists_attributes};

pub use self::cluster::Cluster;
pub use self::keyspace::Keyspace;
use crate::config::Config;
use crate::data_extent::{data_extent, logged_memberships};
use crate::disks::{Defragmented, Pace};
use crate::error::{Error, StopReason};
use crate::monitoring::Metrics;
use crate::requests::probes::HealthProber;
use crate::running::MemberSubsystems;

/// A running member. All clones refer to the same member. It runs until it is
/// [stopped](Self::stop), fails, or the last clone of this handle and of its [`Keyspace`] is
/// dropped. The latter stops the member abruptly, as if its process had been killed.
#[derive(Clone)]
pub struct MemberHandle {
    member: Arc<MemberSubsystems>,
    keyspace: Keyspace,
}

impl MemberHandle {
    pub(crate) fn new(member: MemberSubsystems) -> Self {
        let member = Arc::new(member);
        Self { keyspace: Keyspace::new(Arc::clone(&member)), member }
    }

    /// Returns the keyspace that this member serves.
    #[must_use]
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Returns the cluster that this member belongs to.
    #[must_use]
    pub fn cluster(&self) -> Cluster<'_> {
        Cluster { member: &self.member }
    }

    /// Returns the IDs of this member and its cluster.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.member.latest.identity
    }

    /// The member's configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.member.config
    }

    /// The member's memory budget.
    #[must_use]
    pub fn memory(&self) -> &Memory {
        &self.member.memory
    }

    /// The scheduler of the member's background work.
    #[must_use]
    pub fn pace(&self) -> &Arc<Pace> {
        &self.member.stores.pace
    }

    /// Returns this member's metrics. The API layer updates some of them.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.member.metrics
    }

    /// Adds all of this member's metrics to a Prometheus scrape. This works at any time, even while
    /// the member is waiting for its cluster.
    pub async fn write_metrics(&self, page: &mut Page) {
        self.member.collector.collect(page).await;
    }

    /// Returns the engine's sizes, or zeros once the member has stopped.
    #[must_use]
    pub fn engine_stats(&self) -> backend::Stats {
        self.member.stores.stats()
    }

    /// Returns the node's status: its consensus state and its pending requests.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] or [`Error::TooManyRequests`].
    pub async fn status(&self) -> Result<node::Status, Error> {
        self.member.requests.status().await
    }

    /// Returns the conditions that could prevent this member from serving a call with these
    /// `requirements`. `is_limited_learner` is always `false` in the result, because only the API
    /// layer knows which learners serve a limited set of calls.
    #[inline]
    #[must_use]
    pub fn serving_status(
        &self,
        requirements: lifecycle::Requirements,
    ) -> lifecycle::ServingStatus {
        lifecycle::ServingStatus {
            is_out_of_service: self.is_out_of_service(),
            is_limited_learner: false,
            journal_fault: if requirements.journal { self.journal_refusal() } else { None },
            // Check the leader only if the call needs one, because that takes a lock.
            lacks_leader: requirements.leader && self.member.latest.lacks_leader(),
        }
    }

    /// Whether this member's data must not be served: see [`state::Published::out_of_service`].
    #[must_use]
    pub fn is_out_of_service(&self) -> bool {
        self.member.latest.is_out_of_service()
    }

    /// Whether a disk has no space for more log entries.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.member.requests.free_space.intake() == node::Intake::Closed
    }

    /// Whether this member uses a journal instead of Raft.
    #[must_use]
    pub fn has_journal(&self) -> bool {
        self.member.latest.journal.is_some()
    }

    /// Returns the journal's current error, if any. The error is cleared when the same kind of call
    /// succeeds, or when this member knows a leader again.
    #[must_use]
    pub fn journal_fault(&self) -> Option<journal::Fault> {
        self.member.latest.journal.as_ref()?.fault()
    }

    /// Returns the kind of the journal's current error, if that error makes the member reject
    /// requests. Every kind does, except an unreachable database. New proposals and linearizable
    /// reads then fail immediately with [`Error::NoLeader`], and those in flight fail with
    /// [`Error::TimedOut`].
    #[must_use]
    pub fn journal_refusal(&self) -> Option<FaultKind> {
        self.member.latest.journal_refusal()
    }

    /// Releases the disk space of compacted history to the file system, and waits until that is
    /// done. Requests are served meanwhile, unless the engine's documentation says that they block.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member has stopped.
    pub async fn defragment(&self) -> Result<Defragmented, Error> {
        self.member.defragmenter.defragment().await
    }

    /// Measures how recent the member's data is; see [`data_extent()`]. Returns `None` once the log
    /// is closed. This blocks on disk I/O.
    pub fn data_extent(&self, index: Index) -> Option<Result<DataExtent, ReadError>> {
        self.member
            .stores
            .with(|open| data_extent(&self.cluster().published(), &*open.reader, index))
    }

    /// Returns the applied member list, and the list after each unapplied membership entry. Returns
    /// `None` once the log is closed. This blocks on disk I/O.
    pub fn logged_memberships(&self) -> Option<Result<Vec<Arc<Members>>, ReadError>> {
        let learners_max = self.member.config.state.learners_max;
        self.member.stores.with(|open| {
            logged_memberships(&self.cluster().published(), &*open.reader, learners_max)
        })
    }

    /// Sets the release and the settings that this member advertises to its peers.
    pub fn set_introduction(&self, introduction: Introduction) {
        self.member.peer_rpc.queues.upkeep.post(Event::Configured(introduction));
    }

    /// Sets whether this member can save backups. The member reports this to its peers, so that
    /// another member takes over if it cannot.
    pub fn set_saves_backups(&self, can_save: bool) {
        *self.member.latest.saves_backups.lock() = Some(can_save);
    }

    /// Lets a bootstrapping member vote for and follow `peer`, or all peers if `peer` is `None`.
    /// See [`distrusts_peers`](Config::distrusts_peers).
    pub fn trust(&self, peer: Option<NodeId>) {
        self.member.peer_rpc.queues.post(node::Event::Trust { peer });
    }

    /// Bootstraps the cluster as a mixed cluster that admits this version of etcd. See
    /// [`state::ReplicatedState::bootstrap_as_mixed`].
    pub fn bootstrap_as_mixed(&self, version: Version) {
        self.member
            .peer_rpc
            .queues
            .post_request(machine_etcd::MachineRequest::BootstrapAsMixed(version));
    }

    /// Waits until the cluster's member list contains this member's name and client URLs, which
    /// `upkeep` proposes.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member stops first.
    pub async fn ready(&self) -> Result<(), Error> {
        let mut published = self.member.latest.watch_published();
        // The watch channel stays open after the member has stopped, because this handle owns the
        // sender. The wait must therefore also end on shutdown.
        let node = self.identity().node;
        let Config { name, client_urls, .. } = self.config();
        let is_listed = async {
            published
                .wait_for(|state| lists_attributes(state, node, name, client_urls))
                .await
                .ok()
                .map(drop)
        };
        self.member.shutdown.unless_stopped(is_listed).await.flatten().ok_or(Error::Stopped)
    }

    /// Like [`Keyspace::linearize`], but retries until it succeeds, and is not counted in
    /// metrics or as client load.
    pub async fn wait_until_caught_up(&self) {
        self.member.requests.probe().await;
    }

    /// Waits until this member is ready, then probes its health and passes each result to `report`,
    /// until the member stops.
    pub async fn run_health_probes(&self, report: impl Fn(lifecycle::ServingHealth)) {
        if self.ready().await.is_ok() {
            let prober = HealthProber { requests: &self.member.requests, report };
            self.member.shutdown.unless_stopped(prober.run()).await;
        }
    }

    /// Records that this member was repaired at startup, by clearing its CORRUPT alarm. A running
    /// member does the same at the end of a repair. The next backup then starts a new backup chain,
    /// instead of building on backups from before the repair.
    pub async fn record_repair(&self) {
        if self.cluster().peek(|state| state.level < Level::BACKUPS) {
            return;
        }
        let action = AlarmAction::Deactivate.into();
        let alarm = AlarmType::Corrupt.into();
        let alarm_request = AlarmRequest { action, member_id: self.identity().node.0, alarm };
        let result = self
            .keyspace
            .propose(Command { alarm: Some(alarm_request), ..Command::default() })
            .await;
        if let Err(error) = result {
            warn!("error" = %error, "failed to mark the backups from before this member's repair");
        }
    }

    /// Stops the member after a grace period, because a peer has proven that this member was
    /// removed from the cluster.
    pub fn accept_removal(&self) {
        self.member.shutdown.stop_removed();
    }

    /// Stops the member immediately, unless it has already stopped.
    pub fn abort(&self, reason: StopReason) {
        self.member.shutdown.stop(reason);
    }

    /// Waits until the member has stopped, and returns the reason.
    pub async fn stopped(&self) -> StopReason {
        self.member.shutdown.stopped().await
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
        self.member.stop().await;
        self.stopped().await
    }
}
