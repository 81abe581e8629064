//! Client failover: diverts clients to other members while this member is unhealthy (see
//! [`ServingHealth`]).
//!
//! The member cannot know whether a client has another endpoint, so diversion must be harmless for
//! a client that has none:
//!
//! - A call is rejected only if the [client retries](client_retries) it. **A write is rejected only
//!   before its handler runs**, so the retry cannot apply it twice.
//! - etcd's Go client gives up after 100 attempts. A call that [keeps coming back](retry_tracker)
//!   is therefore admitted, and waits as it would in etcd.
//! - Streams are closed only if the client has opted in. To reopen a stream, the Go client must log
//!   in, which needs a quorum, and it resumes idle watchers at revisions that may be compacted.

pub(crate) mod demand;
mod retry_tracker;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lifecycle::{ServingHealth, UnavailableReason};
use metrics::Page;
use parking_lot::Mutex;
use proto::Method;
use services::{Caller, Failover};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use self::demand::RequestDemand;
use self::retry_tracker::{CallAttempt, RetryProgress, RetryTracker};
use crate::error;

/// A client that has retried here this much probably has no other endpoint. It is asked to
/// reconnect, because a gateway or a load balancer in between may then choose another member.
const RECONNECT_AFTER: RetryProgress =
    RetryProgress { age: Duration::from_millis(100), attempts: 6 };

/// A call that has been retried here this much is admitted. With three endpoints, only one call in
/// 40 million lands on this member that many times by chance. The duration leaves enough time to
/// open a new connection.
const ADMIT_AFTER: RetryProgress = RetryProgress { age: Duration::from_millis(500), attempts: 16 };

/// During this period, reopened streams are closed immediately, so that they all get to another
/// endpoint.
const STREAM_REJECTION_PERIOD: Duration = Duration::from_secs(1);

/// The longest time for which a repeatedly reopened stream stays open. It is closed eventually,
/// because streams from one host cannot be told apart, and this one may have another endpoint.
const STREAM_LIFETIME_MAX: Duration = Duration::from_secs(5);

/// A drained member does not ask connections younger than this to reconnect. They may have come
/// back because there is no other member, and each handshake delays the client's calls.
const DRAINED_CONNECTION_AGE: Duration = Duration::from_secs(5);

/// Returns whether the client retries this call after a [`proto::DIVERTED`] error.
pub(crate) fn client_retries(method: Method, caller: &Caller) -> bool {
    match caller.failover {
        Failover::Unknown => false,
        Failover::NextEndpoint => method != Method::KvRangeStream,
        _ => true,
    }
}

/// A future that completes when a stream should move to another member, with the status to close it
/// with.
pub(crate) type DiversionFuture = Pin<Box<dyn Future<Output = Status> + Send + Sync>>;

/// Tracks the member's health and the calls that it has diverted. The default state is healthy.
#[derive(Default)]
pub(crate) struct Diversion {
    /// Whether the member is unhealthy. Every call reads this flag, so it is kept outside the
    /// channel.
    is_active: AtomicBool,
    health: watch::Sender<ServingHealth>,
    /// Wakes pending reads when the member stops making progress.
    became_stuck: Notify,
    retries: Mutex<RetryTracker>,
    diverted_count: AtomicU64,
}

impl Diversion {
    /// Updates the member's health, and logs when diversion starts or stops.
    pub(crate) fn set_health(&self, health: ServingHealth) {
        let previous = self.health();
        if health == previous {
            return;
        }
        self.is_active.store(health != ServingHealth::Healthy, Ordering::Relaxed);
        self.health.send_replace(health);
        if !previous.is_stuck() && health.is_stuck() {
            self.became_stuck.notify_waiters();
        }
        if let Some(problem) = health.problem() {
            // Every partition ends with the member catching up, so that transition is not logged.
            if (previous, health) != (ServingHealth::Partitioned, ServingHealth::Stalled)
                && previous.problem() != Some(problem)
            {
                warn!("reason" = problem, "sending clients to other members");
            }
        } else {
            *self.retries.lock() = RetryTracker::default();
            info!("stopped sending clients away");
        }
    }

    pub(crate) fn health(&self) -> ServingHealth {
        *self.health.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<ServingHealth> {
        self.health.subscribe()
    }

    pub(crate) fn add_metrics(&self, page: &mut Page) {
        page.add("etcdd_diverting_clients", &[], self.health() != ServingHealth::Healthy);
        page.add("etcdd_diverted_total", &[], self.diverted_count.load(Ordering::Relaxed));
    }

    /// Returns whether this caller's calls must go through [`admit`](Self::admit).
    #[inline]
    pub(crate) fn applies_to(&self, caller: &Caller) -> bool {
        caller.failover != Failover::Unknown && self.is_active.load(Ordering::Relaxed)
    }

    /// Rejects a call before it starts, if another member would serve it better.
    pub(crate) async fn admit(
        &self,
        method: Method,
        caller: &Caller,
        demand: RequestDemand,
        request_timeout: Duration,
    ) -> Result<(), Status> {
        if !client_retries(method, caller) || demand.is_met_by(self.health(), caller.failover) {
            return Ok(());
        }
        let attempt = CallAttempt::of_call(method, caller, demand.digest);
        let streak = self.record_attempt(attempt, caller);
        // Only the Go client can land here again by chance. Any other client has already tried all
        // its endpoints.
        let has_no_alternative = match caller.failover {
            Failover::NextEndpoint => streak.reaches(ADMIT_AFTER),
            _ => streak.age >= ADMIT_AFTER.age,
        };
        if !has_no_alternative {
            return Err(self.reject());
        }
        self.retries.lock().expect_retry(attempt, Instant::now() + request_timeout);
        // Hold the call until the partition ends. Otherwise the node would forward a write as soon
        // as it hears from the leader, and lose it if the outbound direction is still down.
        let mut health = self.subscribe();
        let reconnected = health.wait_for(|health| *health != ServingHealth::Partitioned);
        timeout(request_timeout, reconnected).await.map(drop).map_err(|_| match method {
            Method::KvRange | Method::KvRangeStream => error::timed_out(),
            // etcd returns this status for a write that it has not proposed. The Go client retries
            // it.
            _ => error::deadline_exceeded(),
        })
    }

    /// Awaits one step of a read-only call, but diverts the call if the member stops making
    /// progress meanwhile.
    pub(crate) async fn unless_stuck(
        &self,
        caller: &Caller,
        future: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        tokio::select! {
            biased;
            result = future => result,
            () = self.became_stuck.notified(), if caller.failover != Failover::Unknown => {
                Err(self.reject())
            }
        }
    }

    /// Returns a future that completes when this caller's stream should move to another member. A
    /// caller that has not opted in keeps the stream at least as long as it would with etcd, which
    /// exits when its disk is full.
    pub(crate) fn divert_stream(
        self: &Arc<Self>,
        method: Method,
        caller: &Caller,
    ) -> DiversionFuture {
        let (this, caller) = (Arc::clone(self), caller.clone());
        Box::pin(async move {
            let (attempt, mut health) = (CallAttempt::of_stream(method, &caller), this.subscribe());
            let must_end = |health: &ServingHealth| match caller.moves_streams {
                true => !health.can_keep_streams(),
                false => {
                    *health == ServingHealth::StalledOutOfSpace && method == Method::WatchWatch
                }
            };
            loop {
                health.wait_for(must_end).await.map(drop).expect("this future holds the sender");
                let age = this.record_attempt(attempt, &caller).age;
                let lifetime = age.saturating_sub(STREAM_REJECTION_PERIOD).min(STREAM_LIFETIME_MAX);
                this.retries.lock().expect_retry(attempt, Instant::now() + lifetime);
                sleep(lifetime).await;
                if let Some(problem) =
                    Some(this.health()).filter(must_end).and_then(ServingHealth::problem)
                {
                    this.diverted_count.fetch_add(1, Ordering::Relaxed);
                    return Status::unavailable(format!("etcdd: {problem}; use another member"));
                }
            }
        })
    }

    /// Asks the Go client to reconnect if this member is drained, or if it has no leader and the
    /// client has opted in to stream failover. The client's application does not notice.
    pub(crate) fn redirect(&self, caller: &Caller, obstacle: Option<UnavailableReason>) {
        let is_drained = self.health() == ServingHealth::Drained
            && caller.connection.opened.elapsed() >= DRAINED_CONNECTION_AGE;
        if is_drained || caller.moves_streams && obstacle == Some(UnavailableReason::NoLeader) {
            self.request_reconnect(caller);
        }
    }

    /// Asks the Go client to reconnect, so that a load balancer can choose another member. Open
    /// calls and streams continue. Reconnecting restarts the client's round robin at a random
    /// endpoint, so doing it after every failed call would bring more calls to this member.
    fn request_reconnect(&self, caller: &Caller) {
        // If the cluster has lost its quorum, a load balancer has no healthy member for a new
        // connection.
        let is_safe = self.health() != ServingHealth::Partitioned || caller.moves_streams;
        if caller.failover == Failover::NextEndpoint && is_safe {
            caller.connection.dismiss();
        }
    }

    fn record_attempt(&self, attempt: CallAttempt, caller: &Caller) -> RetryProgress {
        // If the tracker is full, treat the call as retried past all limits. Otherwise it could be
        // rejected forever.
        let saturated = RetryProgress { age: Duration::MAX, attempts: u32::MAX };
        let streak = self.retries.lock().record(attempt, Instant::now()).unwrap_or(saturated);
        if streak.reaches(RECONNECT_AFTER) {
            self.request_reconnect(caller);
        }
        streak
    }

    fn reject(&self) -> Status {
        self.diverted_count.fetch_add(1, Ordering::Relaxed);
        error::diverted()
    }
}
