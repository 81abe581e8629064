//! Submits proposals, linearizable reads and queries to this member's Raft node and state machine,
//! and waits for their results.
//!
//! The caller registers a [`Ticket`], by which the result is delivered. Each command needs some
//! minimum command level.

pub(crate) mod checkpointing;
pub(crate) mod full_journal;
mod handover;
mod leases;
mod members;
mod mixed_cluster;
pub(crate) mod own_proposals;
mod peer_rpc;
pub(crate) mod probes;
mod read_groups;
mod registration;
pub(crate) mod transfer_monitor;
pub(crate) mod v2_expiry;
mod watches;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hosting::{CLIENT_WORK_MAX, RequestIdGenerator, STATE_WORK_MAX};
use machine_etcd::{MachineRequest, MachineResponse};
use node::{Event, ProposalPriority, Ticket};
use pipeline::OrderWork;
use prost::Message;
use scheduler::LatencySignal;
use state::admission::{self, AvailableSpace, ProposedWrite, WriteRejection};
use state::{
    Command, CommandKind, Level, MemberChange, Members, Outcome, Published, StorageQuota, encode,
    required_level,
};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::debug;
use units::Term;

pub(crate) use self::handover::LeadershipHandover;
pub use self::leases::LeaseKeys;
pub(crate) use self::leases::LeaseRequests;
pub(crate) use self::members::MembershipChanges;
pub(crate) use self::peer_rpc::PeerRpcService;
pub(crate) use self::read_groups::ReadGroups;
pub(crate) use self::registration::RegistrationDriver;
pub use self::watches::WatchStream;
use crate::config::Config;
use crate::disks::space::FreeSpace;
use crate::error::{Error, TimeoutCause, WriteError};
use crate::latest::LatestState;
use crate::monitoring::Metrics;
use crate::peers::PeerNetwork;
use crate::queues::{ProposalOrReadResult, WorkQueues};
use crate::shutdown::Shutdown;
use crate::threads::EffectExecutor;

/// When more requests than this are in flight, wake-ups of the node's thread are batched: one
/// wake-up covers all requests that arrive together.
const BATCHING_THRESHOLD: usize = 32;

/// How long a command waits for the cluster to reach the command level that the command needs. A
/// new cluster reaches its level within this time. During a rolling upgrade the level stays low,
/// and the command is rejected after this time.
const LEVEL_WAIT: Duration = Duration::from_secs(1);

/// Which leader may append a proposal to the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AllowedLeader {
    /// Any leader, so the proposal may be forwarded.
    AnyLeader,
    /// Only this member, and only while it is the leader of this term. For commands that are based
    /// on information that only that leader has.
    LeaderOf(Term),
}

impl AllowedLeader {
    fn term(self) -> Option<Term> {
        match self {
            Self::AnyLeader => None,
            Self::LeaderOf(term) => Some(term),
        }
    }
}

/// Sends proposals, reads and queries to this member's node and state machine.
pub(crate) struct LocalRequests {
    pub(crate) config: Arc<Config>,
    pub(crate) ids: Arc<RequestIdGenerator>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) effects: Arc<EffectExecutor>,
    pub(crate) read_groups: ReadGroups,
}

impl LocalRequests {
    /// Proposes a command without checking the backend quota, and waits until it is applied.
    pub(crate) fn propose(
        &self,
        command: Command,
        priority: ProposalPriority,
        allowed_leader: AllowedLeader,
    ) -> impl Future<Output = Result<Outcome, Error>> + Send {
        let result = self.write(command, priority, allowed_leader, None);
        async move {
            result.await.map_err(|error| {
                if let WriteError::Rejected(WriteRejection::MixedCluster(forbidden)) = &error {
                    debug!("error" = %forbidden, "rejecting a command");
                }
                error.into()
            })
        }
    }

    /// Checks that a command is admissible, proposes it, and waits until it is applied.
    ///
    /// This is not an `async fn`, so that it can usually encode the command before it returns the
    /// future. A `Command` is large, and storing it would enlarge every future that awaits this
    /// one. The future stores the command, in a box, only if it must wait for the cluster's command
    /// level to rise.
    #[inline]
    pub(crate) fn write(
        &self,
        mut command: Command,
        priority: ProposalPriority,
        allowed_leader: AllowedLeader,
        quota: Option<StorageQuota>,
    ) -> impl Future<Output = Result<Outcome, WriteError>> + Send {
        let needed_level = required_level(&command);
        let kind = CommandKind::of(&command);
        let admission_result = self.latest.peek(|state| {
            let has_level = needed_level.max(Level::IMPORTED) <= state.level;
            has_level.then(|| self.check_proposal(state, &command, quota))
        });
        // `Ok` contains the prepared proposal or its rejection. `Err` contains a command that
        // cannot be checked yet, because the command level is too low.
        let proposal = match admission_result {
            Some(Ok(())) => Ok(self
                .prepare_proposal(&mut command, priority, allowed_leader, encode)
                .map_err(WriteError::from)),
            Some(Err(rejection)) => Ok(Err(rejection.into())),
            None => Err(Box::new(command)),
        };
        async move {
            let proposal = match proposal {
                Ok(proposal) => proposal,
                Err(mut command) => {
                    // Boxed, because this path is rare and would enlarge the future.
                    Box::pin(self.admit_at_low_level(&command, quota)).await?;
                    let published = self.latest.published();
                    let encode = |command: &Command| published.encode(command);
                    Ok(self.prepare_proposal(&mut command, priority, allowed_leader, encode)?)
                }
            };
            let (ticket, event) = proposal?;
            let started = Instant::now();
            let result = self.send_proposal(ticket, event, started).await;
            let took = started.elapsed();
            self.metrics.requests.took(kind, result.is_ok(), took);
            // A failed proposal may have waited for a leader, so its latency does not show how much
            // background work slows requests. Report only that there was a request.
            match result {
                Ok(_) => {
                    self.effects.stores.pace.report_latency(LatencySignal::Proposal, started, took)
                }
                Err(_) => self.effects.stores.pace.note_request(),
            }
            Ok(result?)
        }
    }

    #[inline]
    fn check_proposal(
        &self,
        state: &Published,
        command: &Command,
        quota: Option<StorageQuota>,
    ) -> Result<(), WriteRejection> {
        let space = AvailableSpace { quota, is_disk_low: !self.free_space.is_ample() };
        admission::check_write(state, ProposedWrite::Command(command, space))
    }

    /// Waits for the command level that a command needs, and then checks that the command is
    /// admissible. A mixed cluster stays at the lowest level, so all its commands take this path.
    /// They do not wait; instead they are checked for compatibility with etcd.
    async fn admit_at_low_level(
        &self,
        command: &Command,
        quota: Option<StorageQuota>,
    ) -> Result<(), WriteError> {
        let is_mixed = || self.latest.cluster_policy().checks_proposals;
        if !is_mixed() {
            self.wait_for_level(command).await?;
        }
        self.latest.peek(|state| self.check_proposal(state, command, quota))?;
        // The cluster may have become a mixed cluster during the wait, so evaluate this again.
        if is_mixed() {
            let linearize = self.linearize(self.config.request_timeout);
            mixed_cluster::precheck(command, &self.latest, &self.shutdown, linearize).await?;
        }
        Ok(())
    }

    /// Waits until the cluster has reached the command level that `command` needs. In a new
    /// cluster, that happens shortly after the members have started.
    async fn wait_for_level(&self, command: &Command) -> Result<(), Error> {
        let level = self
            .latest
            .published()
            .level_for(command)
            .map_err(|fault| self.shutdown.fail(fault))??;
        let mut published = self.latest.watch_published();
        let reached = published.wait_for(|state| state.level >= level);
        match timeout(LEVEL_WAIT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::NotCapable),
        }
    }

    fn prepare_proposal(
        &self,
        command: &mut Command,
        priority: ProposalPriority,
        allowed_leader: AllowedLeader,
        encode: impl FnOnce(&Command) -> Bytes,
    ) -> Result<(Ticket, Event), Error> {
        let ticket = Ticket(self.ids.next_id());
        // The applied command reports this ID, and `Effect::Completed` uses it to find the waiting
        // request.
        command.header.get_or_insert_default().id = ticket.0;
        if command.encoded_len() > self.config.request_bytes_max {
            return Err(Error::TooLarge);
        }
        let command = encode(command);
        Ok((
            ticket,
            Event::Propose { ticket, command, priority, required_term: allowed_leader.term() },
        ))
    }

    /// Proposes a membership change. Waits until the change is applied, and until the state machine
    /// has reported it to consensus.
    pub(crate) async fn propose_change(
        &self,
        change: &MemberChange,
        allowed_leader: AllowedLeader,
    ) -> Result<Arc<Members>, Error> {
        let ticket = Ticket(self.ids.next_id());
        let change = change.to_conf_change(ticket.0);
        let event = Event::ProposeChange { ticket, change, required_term: allowed_leader.term() };
        let outcome = self.send_proposal(ticket, event, Instant::now()).await;
        if matches!(outcome, Ok(_) | Err(Error::Refused(_))) {
            // The state machine completes the request first, and reports the change to consensus
            // afterwards. Until then, a leader silently drops any further change, so wait for the
            // report with a barrier. This change is already decided, so its outcome is returned
            // even if the barrier fails.
            let barrier = self.query_machine(|ticket| MachineRequest::Barrier { ticket });
            let _barrier_result = timeout(self.config.request_timeout, barrier).await;
        }
        match outcome? {
            Outcome::Members(members) => Ok(members),
            outcome => {
                unreachable!("a membership change must return the member list, got {outcome:?}")
            }
        }
    }

    /// Waits until the published state contains every write that was completed before this call.
    pub(crate) async fn linearize(&self, time_limit: Duration) -> Result<(), Error> {
        let ticket = Ticket(self.ids.next_id());
        let started = Instant::now();
        let sent = self.send(ticket, Event::Read { ticket });
        match wait_for_result(sent, time_limit).await {
            Some(Ok(_)) => {
                self.effects.stores.pace.report_latency(
                    LatencySignal::Read,
                    started,
                    started.elapsed(),
                );
                Ok(())
            }
            Some(Err(error)) => {
                self.metrics.reads_failed.add(u64::from(error != Error::Stopped));
                Err(error)
            }
            None => {
                self.metrics.reads_timed_out.add(1);
                Err(Error::TimedOut(TimeoutCause::Unknown))
            }
        }
    }

    /// Like [`linearize`](Self::linearize), but reads that arrive together share one read index
    /// request.
    pub(crate) async fn linearize_batched(self: &Arc<Self>) -> Result<(), Error> {
        let request = || {
            let requests = Arc::clone(self);
            async move { requests.linearize(requests.config.request_timeout).await }
        };
        self.read_groups.share(request).await
    }

    /// Returns the node's status.
    pub(crate) async fn status(&self) -> Result<node::Status, Error> {
        let ticket = Ticket(self.ids.next_id());
        let receiver = self.queues.status_requests.register(ticket)?;
        if let Err(error) = self.effects.run_or_queue(OrderWork::Status { ticket }, CLIENT_WORK_MAX)
        {
            self.queues.status_requests.take(ticket);
            return Err(error);
        }
        let mut status = receiver.await.map_err(|_| Error::Stopped)??;
        // The node cannot count the frames that the inbox has rejected, because they never reach
        // it.
        status.frames_refused += self.peers.frames_rejected();
        Ok(*status)
    }

    /// Returns the numbers of watch streams and watchers.
    pub(crate) async fn watcher_counts(&self) -> Result<watch::WatcherCounts, Error> {
        match self.query_machine(|ticket| MachineRequest::CountWatchers { ticket }).await? {
            MachineResponse::Watchers(counts) => Ok(counts),
            response => unreachable!("expected watcher counts, got {response:?}"),
        }
    }

    /// Sends a query to the state machine's thread, and waits for the response.
    async fn query_machine(
        &self,
        make_request: impl FnOnce(Ticket) -> MachineRequest,
    ) -> Result<MachineResponse, Error> {
        let ticket = Ticket(self.ids.next_id());
        let receiver = self.queues.machine_requests.register(ticket)?;
        if let Err(error) = self.queues.offer_request(make_request(ticket), STATE_WORK_MAX) {
            self.queues.machine_requests.take(ticket);
            return Err(error);
        }
        let guard = WithdrawQueryOnDrop { queues: &self.queues, ticket };
        let response = receiver.await.map_err(|_| Error::Stopped)?;
        drop(guard);
        response
    }

    /// Submits a proposal, and returns a future that resolves to its result. The proposal is
    /// submitted before this returns, so that the future need not store the event. `started` is the
    /// current time.
    fn send_proposal(
        &self,
        ticket: Ticket,
        event: Event,
        started: Instant,
    ) -> impl Future<Output = Result<Outcome, Error>> + Send {
        let was_leaderless = self.latest.leader_status().leadership.leader.is_none();
        let pending = PendingProposal::new(&self.metrics);
        let sent = self.send(ticket, event);
        async move {
            let result = wait_for_result(sent, self.config.request_timeout).await;
            drop(pending);
            let error = match result {
                Some(Ok(outcome)) => {
                    return Ok(outcome.expect("a completed proposal must have a result"));
                }
                Some(Err(error)) => error,
                None => self.timeout_error(started, was_leaderless),
            };
            // As in etcd, a proposal does not count as failed if the state machine has refused it,
            // or if this member has not proposed it at all.
            if !matches!(error, Error::Refused(_) | Error::Stopped | Error::TooManyRequests) {
                self.metrics.proposals_failed.add(1);
            }
            Err(error)
        }
    }

    /// Sends a request to the node.
    fn send(&self, ticket: Ticket, event: Event) -> Result<SentRequest<'_>, Error> {
        if self.latest.journal_refusal().is_some() {
            return Err(Error::NoLeader);
        }
        let receiver = self.queues.pending_requests.register(ticket)?;
        if let Err(error) = self.submit(OrderWork::Event(event)) {
            // The node has not received the request, so only unregister the ticket. Sending a
            // withdrawal would add to a queue that may be full.
            self.queues.pending_requests.take(ticket);
            return Err(error);
        }
        Ok((receiver, WithdrawOnDrop { queues: &self.queues, ticket }))
    }

    /// Queues a request for the node. Under load, this does not wake the node's thread directly,
    /// but spawns a task to do so. Tokio runs that task after the current thread has submitted the
    /// other requests that it has read, so one wake-up covers them all.
    fn submit(&self, work: OrderWork) -> Result<(), Error> {
        if self.queues.pending_requests.len() <= BATCHING_THRESHOLD {
            return self.effects.run_or_queue(work, CLIENT_WORK_MAX);
        }
        let needs_wake = self.queues.orderer.offer_deferred(work, CLIENT_WORK_MAX);
        if needs_wake? {
            let wake = WakeOnDrop(Arc::clone(&self.queues));
            tokio::spawn(async move { drop(wake) });
        }
        Ok(())
    }

    /// Returns the error for a proposal that has timed out. `was_leaderless` says whether no leader
    /// was known when the proposal started. The causes are checked in etcd's order: there never was
    /// a leader, the leader failed meanwhile, or a connection was lost.
    fn timeout_error(&self, started: Instant, was_leaderless: bool) -> Error {
        let status = self.latest.leader_status();
        let leader = status.leadership.leader;
        if was_leaderless && !status.has_had_leader_since(started) {
            return Error::NoLeader;
        }
        let two_election_timeouts = 2 * self.config.consensus.election_timeout;
        // As in etcd, the previous leader is assumed to have failed two election timeouts before
        // the new one was elected.
        let leader_failed = status.elected.is_some_and(|elected| {
            started < elected
                && elected
                    .checked_sub(two_election_timeouts)
                    .is_some_and(|failed_at| started > failed_at)
        });
        // As in etcd, a connection that is younger than the request means that the previous
        // connection was lost.
        let is_connected = match leader {
            None => true,
            Some(_) if self.latest.is_leader() && !self.latest.policy.needs_quorum => true,
            Some(leader) if leader == self.latest.identity.node => {
                let voters = &self.latest.published().conf_state.voters;
                self.peers.count_connected(voters, started.elapsed()) > voters.len() / 2
            }
            Some(leader) => self.peers.count_connected(&[leader], started.elapsed()) == 1,
        };
        Error::TimedOut(match (leader_failed, is_connected) {
            (true, _) => TimeoutCause::LeaderFailed,
            (false, false) => TimeoutCause::ConnectionLost,
            (false, true) => TimeoutCause::Unknown,
        })
    }
}

/// A request that was submitted to the node: the receiver of its result, and its cancellation
/// guard.
type SentRequest<'a> = (oneshot::Receiver<ProposalOrReadResult>, WithdrawOnDrop<'a>);

/// Waits for the result of a request. Returns `None` on timeout.
async fn wait_for_result(
    sent: Result<SentRequest<'_>, Error>,
    time_limit: Duration,
) -> Option<ProposalOrReadResult> {
    // If the client gives up, this future is dropped, and `guard` withdraws the request.
    let (receiver, guard) = match sent {
        Ok(sent) => sent,
        Err(error) => return Some(Err(error)),
    };
    let receiver = timeout(time_limit, receiver).await.ok();
    if receiver.is_some() {
        // Sending the result has already unregistered the ticket, so there is nothing to withdraw.
        std::mem::forget(guard);
    }
    receiver.map(|result| result.unwrap_or(Err(Error::Stopped)))
}

/// A guard for a request in flight. Dropping it withdraws the request from the node, as far as that
/// is still possible.
struct WithdrawOnDrop<'a> {
    queues: &'a WorkQueues,
    ticket: Ticket,
}

impl Drop for WithdrawOnDrop<'_> {
    fn drop(&mut self) {
        let Self { queues, ticket } = *self;
        if queues.pending_requests.take(ticket).is_some() {
            queues.post(Event::Withdraw { ticket });
        }
    }
}

/// Wakes the node's thread when dropped. Using `Drop` ensures the wake-up even if the spawned task
/// never runs.
struct WakeOnDrop(Arc<WorkQueues>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.orderer.wake();
    }
}

/// Counts a proposal in the pending proposals gauge until it is dropped.
struct PendingProposal<'a>(&'a metrics::Gauge);

impl<'a> PendingProposal<'a> {
    fn new(metrics: &'a Metrics) -> Self {
        let pending = metrics.proposals_pending.local();
        pending.add(1);
        Self(pending)
    }
}

impl Drop for PendingProposal<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

/// A guard for a pending query to the state machine. Dropping it withdraws the query.
struct WithdrawQueryOnDrop<'a> {
    queues: &'a WorkQueues,
    ticket: Ticket,
}

impl Drop for WithdrawQueryOnDrop<'_> {
    fn drop(&mut self) {
        let Self { queues, ticket } = *self;
        if queues.machine_requests.take(ticket).is_some() {
            queues.post_request(MachineRequest::CancelKeepAlive { ticket });
        }
    }
}
