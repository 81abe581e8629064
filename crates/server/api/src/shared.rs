//! [`ApiContext`], which gives all request handlers access to the member: proposals, reads and
//! response headers.
//!
//! Reads run on [`Published`], an immutable view of the applied state, and `Handle::peek` reads a
//! single field of it. A read can fail with a [`Refusal`] (the request is rejected) or a [`Fault`]
//! (a disk or data error). A proposed command returns its result as a [`Verdict`].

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
use host::{Handle, WriteError};
use lifecycle::{Requirements, ServingStatus, UnavailableReason};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, ResponseHeader};
use services::Caller;
use state::admission::{ProposedWrite, WriteRejection, admit};
use state::{Command, Fault, Published, Refusal, Verdict};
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
    /// The maximum number of operations in one list of a transaction: `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// The maximum size of one command: `--max-request-bytes`.
    pub request_bytes_max: usize,
    /// The election timeout, which is also the interval at which streams check for a leader.
    pub election_timeout: Duration,
    /// Reads that take longer than this are logged. The flag is `--warning-apply-duration`, because
    /// etcd counts reads as applied requests.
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
    pub(crate) handle: Handle,
    pub(crate) options: Options,
    /// Whether this member serves all calls while it is a learner.
    pub(crate) serves_as_learner: bool,
    /// Whether the calls come from the member itself, and so run as `root`.
    pub(crate) acts_as_root: bool,
    /// Whether the cluster has its own CA, created by `etcdd init`.
    pub(crate) has_own_ca: bool,
    /// Closes streams when this member can no longer serve them.
    pub(crate) terminator: StreamTerminator,
    /// Client failover, which sends clients to other members while this one is unhealthy.
    pub(crate) diversion: Arc<Diversion>,
    /// The task that reports the member's health to `diversion`, if client failover is enabled.
    pub(crate) health_probe: Option<Arc<JoinSet<()>>>,
    pub(crate) logins: Arc<Logins>,
    pub(crate) queues: Arc<AdmissionQueues>,
    /// Enforces per-user limits, and counts the writes that prefix quotas reject.
    pub(crate) tenants: Arc<TenantLimiter>,
    pub(crate) metrics: Arc<ApiMetrics>,
    pub(crate) activity: Arc<ActivityTracker>,
    pub(crate) audit_log: Option<Arc<AuditLog>>,
}

impl ApiContext {
    pub(crate) fn new(
        handle: Handle,
        options: Options,
        logins: Logins,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        #[cfg(feature = "planted")]
        if let Ok(name) = std::env::var("ETCDD_PLANTED") {
            use units::planted::PlantedBug;
            let mut bugs = PlantedBug::ALL.iter().map(|(bug, _)| *bug);
            PlantedBug::plant(bugs.find(|bug| format!("{bug:?}") == name));
        }
        Self {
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
        ServingStatus { is_limited_learner, ..self.handle.condition(requirements) }
            .unavailable_reason(requirements)
    }

    /// Fails if this member currently cannot meet `requirements`.
    pub(crate) fn require(&self, requirements: Requirements) -> Result<(), Status> {
        self.unavailable_reason(requirements)
            .map_or(Ok(()), |unavailable_reason| Err(error::of_obstacle(unavailable_reason)))
    }

    /// Returns whether this member is a learner.
    pub(crate) fn is_learner(&self) -> bool {
        let id = self.handle.identity().node;
        self.handle.peek(|state| state.conf_state.learners.contains(&id))
    }

    pub(crate) fn policy(&self) -> ApiPolicy {
        ApiPolicy::of(&self.handle)
    }

    /// Returns the leader, if this member knows of one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.handle.leading().leadership.leader
    }

    /// Returns a response header with the latest revision that is readable on this member.
    pub(crate) fn header(&self) -> ResponseHeader {
        let published = self.handle.published();
        let revision = published.snapshot.revision().0;
        ResponseHeader { revision, ..self.header_of(&published) }
    }

    /// Returns a response header with the term of `published`, and no revision.
    fn header_of(&self, published: &Published) -> ResponseHeader {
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
        self.handle.peek(|state| self.header_of(state))
    }

    /// Adds the cluster ID, the member ID and the term to a header that has only a revision.
    pub(crate) fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(ResponseHeader { revision, ..self.header_without_revision() });
    }

    /// Proposes a command, and waits until it is applied. This bypasses the fair queue; client
    /// commands use [`propose_for`](Self::propose_for).
    #[inline]
    pub(crate) fn propose(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Verdict, Status>> + Send {
        // An `async` block would store the proposal's future twice.
        self.handle.write(command).then(move |written| match written {
            Ok(Verdict::OverQuota(quota)) => {
                Either::Left(ready(Err(self.tenants.reject_write(&quota))))
            }
            Ok(outcome) => Either::Left(ready(Ok(outcome))),
            // Boxed, because this path is rare and its future is large.
            Err(error) => Either::Right(Box::pin(async move { Err(self.fail_write(error).await) })),
        })
    }

    /// Returns the status for a failed write. If the write exceeded the backend quota, raises the
    /// NOSPACE alarm first.
    async fn fail_write(&self, error: WriteError) -> Status {
        match error {
            WriteError::Rejected(rejection) => {
                if rejection == WriteRejection::BackendQuota {
                    self.raise_no_space_alarm().await;
                }
                error::of_rejection(rejection)
            }
            WriteError::Failed(error) => error::of_write(&self.handle, error),
        }
    }

    /// Checks whether the cluster would accept a write, without proposing it. This lets a handler
    /// report that error before those of its own checks.
    pub(crate) fn check_admission(&self, write: ProposedWrite<'_>) -> Result<(), Status> {
        self.handle.peek(|state| admit(state, write)).map_err(error::of_rejection)
    }

    /// Raises the NOSPACE alarm, so that all members know that this one is full. A failure is only
    /// logged, because the client's request is rejected either way.
    async fn raise_no_space_alarm(&self) {
        let alarm = AlarmRequest {
            member_id: self.handle.identity().node.0,
            action: AlarmAction::Activate.into(),
            alarm: AlarmType::Nospace.into(),
        };
        let command = Command { alarm: Some(alarm), ..Command::default() };
        if let Err(error) = self.handle.execute(command).await {
            warn!("error" = %error, "failed to raise alarm");
        }
    }

    /// Waits until reads on this member see every write that completed before this call.
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        self.handle.linearize().await.map_err(|cause| error::of_linearize(&self.handle, cause))
    }

    /// Like [`linearize`](Self::linearize), for a read-only call, which may be diverted to another
    /// member while it waits.
    pub(crate) async fn linearize_for(&self, caller: &Caller) -> Result<(), Status> {
        self.diversion.unless_stuck(caller, self.linearize()).await
    }

    /// Runs a read that may block on the disk, on the blocking thread pool. This bypasses the fair
    /// queues; client reads use [`read_for`](Self::read_for) or [`read_with_growing_budget`](Self::read_with_growing_budget).
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let result = self.handle.read(read).await;
        result.map_err(error::of_read)?.map_err(error::of_refusal)
    }

    /// Runs a read of a few records on the calling thread, which is what `Handle::glance` does.
    pub(crate) fn read_inline<T>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault>,
    ) -> Result<T, Status> {
        self.handle.glance(read).map_err(error::of_read)?.map_err(error::of_refusal)
    }
}

/// Extracts the response of the given kind from a command's [`Verdict`]. Returns an error from the
/// enclosing function if the response was dropped because it was too large. Panics if the result is
/// of another kind, which is a bug.
macro_rules! expect_outcome {
    ($outcome:expr, $kind:ident) => {
        match $outcome {
            state::Verdict::$kind(answer) => answer,
            state::Verdict::Done => return Err($crate::error::response_dropped()),
            other => panic!(concat!("asked for ", stringify!($kind), ", got {:?}"), other),
        }
    };
}
pub(crate) use expect_outcome;
