//! Defines [`ApiContext`], through which every request handler accesses the member.
//!
//! - To write, a handler proposes a [`Command`] through Raft. The state machine applies the
//!   command, and returns its result as a [`Outcome`].
//! - To read, a handler passes a closure that runs on [`Published`], an immutable view of the
//!   applied state. The closure returns a nested `Result`. The outer error, [`Fault`], is a disk
//!   error or corrupt data, and stops the member. The inner error, [`Refusal`], only rejects the
//!   request, for example because its revision is compacted.
//!
//! This file also builds response headers. The submodules extend `ApiContext` with authentication,
//! fair queueing and audit records.

pub(crate) mod audit_record;
pub(crate) mod fair_scheduling;
pub(crate) mod identify;
pub(crate) mod logins;
pub(crate) mod passwords;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Either;
use host::{MemberHandle, WriteError};
use lifecycle::{Requirements, ServingStatus, UnavailableReason};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, ResponseHeader};
use services::Caller;
use state::admission::{ProposedWrite, WriteRejection, check_write};
use state::{Command, Fault, Outcome, Published, Refusal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;
use tracing::warn;
use units::NodeId;
use urls::Scheme;

use crate::admission::diversion::Diversion;
use crate::admission::queues::AdmissionQueues;
use crate::admission::stream_termination::StreamTerminator;
use crate::admission::tenants::TenantLimiter;
use crate::audit::AuditLog;
use crate::error;
use crate::policy::ApiPolicy;
use crate::shared::logins::Logins;
use crate::telemetry::activity::ActivityTracker;
use crate::telemetry::api_metrics::ApiMetrics;

/// The limits and timeouts of the API.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The maximum number of comparisons in a transaction, and of operations in each of its
    /// branches: `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// The maximum size of one command: `--max-request-bytes`.
    pub request_bytes_max: usize,
    /// The election timeout, which is also the interval at which streams check for a leader.
    pub election_timeout: Duration,
    /// Reads that take longer than this are logged as slow: `--warning-apply-duration`. The flag
    /// has that name because etcd counts reads as applied requests.
    pub slow_read: Duration,
    /// The URL schemes that the peer transport supports.
    pub peer_schemes: &'static [Scheme],
}

/// The number of bytes by which a gRPC message may exceed `--max-request-bytes`. etcd uses the same
/// value.
const FRAMING_BYTES_MAX: usize = 512 << 10;

impl Options {
    /// Returns the size of the largest accepted message. Watch responses of at least this size may
    /// be fragmented.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.request_bytes_max.saturating_add(FRAMING_BYTES_MAX)
    }
}

/// The state shared by all services and HTTP endpoints. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ApiContext {
    pub(crate) handle: MemberHandle,
    /// The keyspace whose keys, leases and users the calls access.
    pub(crate) keyspace: host::Keyspace,
    pub(crate) options: Options,
    /// Whether this member serves all methods even while it is a learner: `--learner-serves`.
    pub(crate) serves_as_learner: bool,
    /// Whether this context serves the member's internal tasks, whose calls run as `root`.
    pub(crate) acts_as_root: bool,
    /// Whether the cluster has its own CA, created by `etcdd init`.
    pub(crate) has_own_ca: bool,
    /// Closes streams when this member stops, finds its data corrupt, or loses its leader.
    pub(crate) terminator: StreamTerminator,
    /// Implements client failover by diverting calls while this member is unhealthy.
    pub(crate) diversion: Arc<Diversion>,
    /// The task that reports the member's health to `diversion`, if client failover is enabled.
    pub(crate) health_probe: Option<Arc<JoinSet<()>>>,
    /// The authentication settings.
    pub(crate) logins: Arc<Logins>,
    /// The fair queues that limit concurrent reads, proposals and logins.
    pub(crate) queues: Arc<AdmissionQueues>,
    /// Enforces per-user limits, and counts the writes that prefix quotas reject.
    pub(crate) tenants: Arc<TenantLimiter>,
    pub(crate) metrics: Arc<ApiMetrics>,
    /// Collects traffic statistics for `etcdctl top`.
    pub(crate) activity: Arc<ActivityTracker>,
    pub(crate) audit_log: Option<Arc<AuditLog>>,
}

impl ApiContext {
    /// Creates a context with all optional features disabled. Streams are closed when `stopping`
    /// becomes true.
    pub(crate) fn new(
        handle: MemberHandle,
        options: Options,
        logins: Logins,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        // Fault-injection builds only: enable the deliberate bug that this environment variable
        // selects, to verify that the test suite detects it.
        #[cfg(feature = "planted")]
        if let Ok(name) = std::env::var("ETCDD_PLANTED") {
            use units::planted::PlantedBug;
            let mut bugs = PlantedBug::ALL.iter().map(|(bug, _)| *bug);
            PlantedBug::plant(bugs.find(|bug| format!("{bug:?}") == name));
        }
        Self {
            keyspace: handle.keyspace().clone(),
            terminator: StreamTerminator::new(handle.clone(), options.election_timeout, stopping),
            queues: Arc::new(AdmissionQueues::new(
                handle.config().reads_max,
                handle.config().consensus.limits.uncommitted_bytes_max,
            )),
            handle,
            options,
            serves_as_learner: false,
            acts_as_root: false,
            has_own_ca: false,
            logins: Arc::new(logins),
            diversion: Arc::default(),
            health_probe: None,
            tenants: Arc::default(),
            metrics: Arc::new(ApiMetrics::new()),
            activity: Arc::default(),
            audit_log: None,
        }
    }

    /// Returns the reason why this member currently cannot meet `requirements`, or `None` if it
    /// can.
    #[inline]
    pub(crate) fn unavailable_reason(
        &self,
        requirements: Requirements,
    ) -> Option<UnavailableReason> {
        // A learner cannot serve calls that need a voter, unless it is configured to serve all
        // calls.
        let is_limited_learner = requirements.voter && !self.serves_as_learner && self.is_learner();
        ServingStatus { is_limited_learner, ..self.handle.serving_status(requirements) }
            .unavailable_reason(requirements)
    }

    /// Fails if this member currently cannot meet `requirements`.
    pub(crate) fn require(&self, requirements: Requirements) -> Result<(), Status> {
        self.unavailable_reason(requirements).map_or(Ok(()), |unavailable_reason| {
            Err(error::from_unavailable_reason(unavailable_reason))
        })
    }

    /// Returns whether this member is a learner.
    pub(crate) fn is_learner(&self) -> bool {
        let id = self.handle.identity().node;
        self.handle.cluster().peek(|state| state.conf_state.learners.contains(&id))
    }

    /// Returns the API behavior for the current kind of cluster, such as one with etcd members.
    pub(crate) fn policy(&self) -> ApiPolicy {
        ApiPolicy::for_member(&self.handle)
    }

    /// Returns the current leader, or `None` if this member has none.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.handle.cluster().leader_status().leadership.leader
    }

    /// Returns a response header with the latest revision that is readable on this member.
    pub(crate) fn header(&self) -> ResponseHeader {
        let published = self.keyspace.published();
        let revision = published.snapshot.revision().0;
        ResponseHeader { revision, ..self.header_at(&published) }
    }

    /// Returns a response header with the Raft term of the last entry applied to `published`, and
    /// no revision.
    fn header_at(&self, published: &Published) -> ResponseHeader {
        let identity = self.handle.identity();
        ResponseHeader {
            cluster_id: identity.cluster.0,
            member_id: identity.node.0,
            revision: 0,
            raft_term: published.applied.term.0,
        }
    }

    /// Returns a response header without a revision, as used for membership changes.
    pub(crate) fn header_without_revision(&self) -> ResponseHeader {
        self.keyspace.peek(|state| self.header_at(state))
    }

    /// Adds the cluster ID, the member ID and the term to a header that has only a revision.
    pub(crate) fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(ResponseHeader { revision, ..self.header_without_revision() });
    }

    /// Proposes a command, and waits until it is applied. This bypasses the fair queue, so client
    /// writes use [`propose_fairly`](Self::propose_fairly) instead.
    #[inline]
    pub(crate) fn propose(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, Status>> + Send {
        // This uses combinators, because an `async` block would store the proposal's future twice,
        // and so enlarge the future of every write.
        self.keyspace.write(command).then(move |result| match result {
            Ok(Outcome::OverQuota(quota)) => {
                Either::Left(ready(Err(self.tenants.reject_write(&quota))))
            }
            Ok(outcome) => Either::Left(ready(Ok(outcome))),
            // Boxed, because this path is rare and its future is large.
            Err(error) => {
                Either::Right(Box::pin(async move { Err(self.handle_write_error(error).await) }))
            }
        })
    }

    /// Returns the status for a failed write. If the write exceeded the backend quota, raises the
    /// NOSPACE alarm first.
    async fn handle_write_error(&self, error: WriteError) -> Status {
        match error {
            WriteError::Rejected(rejection) => {
                if rejection == WriteRejection::BackendQuota {
                    self.raise_no_space_alarm().await;
                }
                error::from_write_rejection(rejection)
            }
            WriteError::Failed(error) => error::from_write_error(&self.handle, error),
        }
    }

    /// Checks whether the cluster would accept a write, without proposing it. A handler calls this
    /// first if such a rejection must take precedence over its own validation errors.
    pub(crate) fn check_admission(&self, write: ProposedWrite<'_>) -> Result<(), Status> {
        self.keyspace.peek(|state| check_write(state, write)).map_err(error::from_write_rejection)
    }

    /// Raises the NOSPACE alarm, which tells all members that this member has exceeded its quota. A
    /// failure is only logged, because the client's request is rejected either way.
    async fn raise_no_space_alarm(&self) {
        let alarm = AlarmRequest {
            member_id: self.handle.identity().node.0,
            action: AlarmAction::Activate.into(),
            alarm: AlarmType::Nospace.into(),
        };
        let command = Command { alarm: Some(alarm), ..Command::default() };
        if let Err(error) = self.keyspace.propose(command).await {
            warn!("error" = %error, "failed to raise alarm");
        }
    }

    /// Waits until reads on this member see every write that completed before this call.
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        self.keyspace
            .linearize()
            .await
            .map_err(|cause| error::from_linearize_error(&self.handle, cause))
    }

    /// Like [`linearize`](Self::linearize), but diverts the call if this member stops making
    /// progress during the wait. Use this only in read-only calls, which are safe to retry.
    pub(crate) async fn linearize_or_divert(&self, caller: &Caller) -> Result<(), Status> {
        self.diversion.divert_if_stuck(caller, self.linearize()).await
    }

    /// Runs a read on the blocking thread pool, because it may wait for the disk. This bypasses the
    /// fair queues, so client reads use [`read_fairly`](Self::read_fairly) or
    /// [`read_with_growing_budget`](Self::read_with_growing_budget) instead.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let result = self.keyspace.read(read).await;
        result.map_err(error::from_read_error)?.map_err(error::from_refusal)
    }

    /// Runs a read on the calling thread. Use this only to read a few records, for which switching
    /// threads would cost more than the read itself.
    pub(crate) fn read_inline<T>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault>,
    ) -> Result<T, Status> {
        self.keyspace
            .read_inline(read)
            .map_err(error::from_read_error)?
            .map_err(error::from_refusal)
    }
}

/// Extracts the response from a command's [`Outcome`], which must be the variant `$kind`.
///
/// The state machine returns `Outcome::Done` instead if it applied the command, but dropped the
/// response because it was too large. The macro then returns an error from the enclosing function.
/// Any other variant is a bug, and panics.
macro_rules! expect_outcome {
    ($outcome:expr, $kind:ident) => {
        match $outcome {
            state::Outcome::$kind(response) => response,
            state::Outcome::Done => return Err($crate::error::response_dropped()),
            other => panic!(concat!("asked for ", stringify!($kind), ", got {:?}"), other),
        }
    };
}
pub(crate) use expect_outcome;
