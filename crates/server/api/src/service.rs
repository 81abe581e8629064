//! The state and the functions that all services share.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use futures_util::FutureExt;
use futures_util::future::Either;
use host::Handle;
use metrics::Page;
use proto::Method;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, ResponseHeader};
use services::{Caller, Services};
use state::{Command, Fault, Outcome, Published, Quota, Refusal, Version};
use tokio::sync::{Semaphore, watch};
use tonic::Status;
use tracing::warn;
use units::NodeId;
use urls::Scheme;

use crate::activity::Activity;
use crate::ends::Ends;
use crate::identify::Logins;
use crate::lease::Renewable;
use crate::metrics_page::ProgramInfo;
use crate::monitor::Monitor;
use crate::queues::Queues;
use crate::snapshot::DOWNLOADS_MAX;
use crate::tenants::Tenants;
use crate::{error, gate};

/// The limits and timeouts of the API.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Operations in one list of a transaction: `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// Bytes of one command: `--max-request-bytes`.
    pub request_bytes_max: usize,
    /// The quota of stored bytes. Above it, requests that take space are refused.
    pub quota: Quota,
    /// The election timeout. Streams check for a leader this often.
    pub election_timeout: Duration,
    /// Reads that take longer are logged: `--warning-apply-duration`, because etcd counts reads as
    /// applied requests.
    pub slow_read: Duration,
    /// The schemes of URLs that the members' transport can connect to.
    pub peer_schemes: &'static [Scheme],
}

/// The bytes that a message may have in addition to its command. etcd's value.
const FRAMING_BYTES_MAX: usize = 512 << 10;

impl Options {
    /// The largest message that is accepted. Responses of watchers that are at least as large may
    /// be split.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        self.request_bytes_max.saturating_add(FRAMING_BYTES_MAX)
    }
}

/// A member and the API's options. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) handle: Handle,
    pub(crate) options: Options,
    /// Whether this member answers all calls while it is a learner.
    pub(crate) learner_serves: bool,
    /// Whether the metrics leave out users and prefixes.
    pub(crate) hides_tenants: bool,
    pub(crate) ends: Ends,
    pub(crate) logins: Arc<Logins>,
    /// Answers the calls for locks and elections.
    pub(crate) locks: Arc<Services>,
    /// Permits for downloads of snapshots.
    pub(crate) downloads: Arc<Semaphore>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) tenants: Arc<Tenants>,
    pub(crate) renewable: Renewable,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) facts: Arc<ProgramInfo>,
    /// The figures of front ends, and others that the member does not know.
    pub(crate) more_metrics: Arc<Vec<ShowMetrics>>,
}

/// Adds figures to the page of metrics.
pub(crate) type ShowMetrics = Arc<dyn Fn(&mut Page) + Send + Sync>;

impl Service {
    pub(crate) fn new(
        handle: Handle,
        options: Options,
        logins: Logins,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let ends = Ends::new(handle.clone(), options.election_timeout, stopping);
        let (logins, monitor) = (Arc::new(logins), Arc::new(Monitor::new()));
        let downloads = Arc::new(Semaphore::new(DOWNLOADS_MAX));
        let queues = Arc::new(Queues::new(handle.config().reads_max));
        let (locks, tenants, renewable, activity, facts, more_metrics) = Default::default();
        Self {
            handle,
            options,
            learner_serves: false,
            hides_tenants: false,
            ends,
            logins,
            locks,
            downloads,
            queues,
            tenants,
            renewable,
            monitor,
            activity,
            facts,
            more_metrics,
        }
    }

    /// Refuses a call that this member cannot answer at present.
    pub(crate) fn gate(
        &self,
        method: Method,
        caller: &Caller,
        headers: &HeaderMap,
    ) -> Result<(), Status> {
        if self.handle.is_out_of_service() {
            return match method {
                Method::MaintenanceStatus => Ok(()),
                _ if headers.contains_key(gate::GO_CLIENT_HEADER) => Err(error::no_connection()),
                _ => self.refuse_out_of_service(),
            };
        }
        // The leader is read only for a caller that requires one, because that takes a lock.
        let has_leader = !caller.requires_leader || self.leader().is_some();
        let standing = gate::Standing { has_leader, is_learner: self.refuses_as_learner() };
        gate::admit(method, caller, headers, standing)
    }

    /// Refuses a call if the data of this member is wrong.
    pub(crate) fn refuse_out_of_service(&self) -> Result<(), Status> {
        if self.handle.is_out_of_service() { Err(error::out_of_service()) } else { Ok(()) }
    }

    /// Whether this member is a learner.
    pub(crate) fn is_learner(&self) -> bool {
        let id = self.handle.identity().node;
        self.handle.peek(|state| state.conf_state.learners.contains(&id))
    }

    /// Whether this member is a learner that answers only the calls that etcd's learners answer.
    pub(crate) fn refuses_as_learner(&self) -> bool {
        !self.learner_serves && self.is_learner()
    }

    /// The version of etcd for which the cluster is open; `None` if it is closed.
    pub(crate) fn open_version(&self) -> Option<Version> {
        self.handle.peek(Published::open_version)
    }

    /// The leader, if this member knows one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.handle.leading().leadership.leader
    }

    /// A header with the newest revision that can be read here.
    pub(crate) fn header(&self) -> ResponseHeader {
        let published = self.handle.published();
        let revision = published.snapshot.revision().0;
        ResponseHeader { revision, ..self.header_of(&published) }
    }

    /// A header without a revision.
    fn header_of(&self, published: &Published) -> ResponseHeader {
        let identity = self.handle.identity();
        ResponseHeader {
            cluster_id: identity.cluster.0,
            member_id: identity.node.0,
            revision: 0,
            raft_term: published.applied.term.0,
        }
    }

    /// A header without a revision, as changes of members have it.
    pub(crate) fn header_without_revision(&self) -> ResponseHeader {
        self.handle.peek(|state| self.header_of(state))
    }

    /// Adds the ids of the cluster and this member, and the term, to a header that has only a
    /// revision.
    pub(crate) fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(ResponseHeader { revision, ..self.header_without_revision() });
    }

    /// Proposes a command, and waits until it is applied. It waits in no queue; the commands of
    /// clients use [`propose_for`](Self::propose_for).
    pub(crate) fn propose(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, Status>> + Send {
        let cost = state::cost(&command);
        // Commands that are not applied yet are not counted here. The state machine checks the
        // quota exactly.
        let (size, forbidden) = self.handle.peek(|state| (state.size(), state.forbids(&command)));
        if forbidden.is_none() && self.options.quota.allows(size, cost) {
            // An `async` block would have room for the proposal's future twice.
            return Either::Left(self.handle.propose(command).map(move |outcome| {
                let outcome = outcome.map_err(|why| error::of_write(&self.handle, why))?;
                self.tenants.check_outcome(outcome)
            }));
        }
        let forbidden = forbidden.map(error::forbidden);
        // Boxed, because it happens seldom and its future is large.
        Either::Right(Box::pin(async move {
            if let Some(status) = forbidden {
                return Err(status);
            }
            self.raise_no_space().await;
            Err(error::no_space())
        }))
    }

    /// Raises an alarm, so that all members know that this one is full. The client gets its refusal
    /// even if that fails.
    async fn raise_no_space(&self) {
        let alarm = AlarmRequest {
            member_id: self.handle.identity().node.0,
            action: AlarmAction::Activate.into(),
            alarm: AlarmType::Nospace.into(),
        };
        let command = Command { alarm: Some(alarm), ..Command::default() };
        if let Err(error) = self.handle.propose(command).await {
            warn!("error" = %error, "failed to raise alarm");
        }
    }

    /// Waits until reads on this member see every write that was completed before.
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        self.handle.linearize().await.map_err(|why| error::of_linearizing(&self.handle, why))
    }

    /// Runs a read that may wait for the disk, on a thread for blocking calls. It waits in no fair
    /// queue; the reads of clients use [`read_for`](Self::read_for) or [`collect`](Self::collect).
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault> + Send + 'static,
    ) -> Result<T, Status> {
        let answer = self.handle.read(read).await;
        answer.map_err(error::of_read)?.map_err(error::of_refusal)
    }

    /// Reads a few records on the calling thread.
    pub(crate) fn glance<T>(
        &self,
        read: impl FnOnce(&Published) -> Result<Result<T, Refusal>, Fault>,
    ) -> Result<T, Status> {
        self.handle.glance(read).map_err(error::of_read)?.map_err(error::of_refusal)
    }

    /// Refuses a linearizable read on a learner, unless it serves.
    pub(crate) fn refuse_learner(&self) -> Result<(), Status> {
        if self.refuses_as_learner() { Err(error::not_supported_for_learner()) } else { Ok(()) }
    }
}

/// Takes the answer out of an outcome, or returns an error if the answer was too large. An outcome
/// of another kind than its command is a bug.
macro_rules! expect_outcome {
    ($outcome:expr, $kind:ident) => {
        match $outcome {
            state::Outcome::$kind(answer) => answer,
            state::Outcome::Done => return Err($crate::error::answer_dropped()),
            other => panic!(concat!("asked for ", stringify!($kind), ", got {:?}"), other),
        }
    };
}
pub(crate) use expect_outcome;
