//! Client failover: moves clients to other members while this member is unhealthy (see
//! [`ServingHealth`]).
//!
//! To *divert* a call is to reject it with an `Unavailable` error that makes the client retry at
//! its next endpoint. To divert a watch or keep-alive stream is to close it, so that the client
//! reopens it at its next endpoint. [`Failover`] describes how a client reacts:
//!
//! - `NextEndpoint` is etcd's Go client. It retries in round-robin order, so a retry can reach this
//!   member again.
//! - `OtherEndpoint` is a client that has opted in to failover with the `etcdd-failover` header. It
//!   retries on a different member, and it can resume its streams there (`Caller::moves_streams`).
//! - `Unknown` is any other client. It may not retry, so its calls are never diverted.
//!
//! The member cannot tell whether a client has another endpoint, so diversion must be harmless for
//! a client that has only one:
//!
//! - A call is diverted only if the [client retries](client_retries) it. **A write is diverted only
//!   before its handler runs**, so the retry cannot apply it twice.
//! - The Go client gives up after 100 attempts. A call that is [retried here
//!   repeatedly](retry_tracker) is therefore admitted, and waits as it would in etcd.
//! - Streams are diverted only if the client has opted in, because reopening a stream can fail. The
//!   Go client must first log in, which needs a quorum, and it resumes idle watchers at old
//!   revisions that may have been compacted.

pub(crate) mod classify;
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

use self::classify::ClassifiedRequest;
use self::retry_tracker::{CallAttempt, RetryProgress, RetryTracker};
use crate::error;

/// The retry threshold at which the member asks the client to reconnect. A client that retries this
/// often on one member probably has a single endpoint. If that endpoint is a gateway or a load
/// balancer, a new connection may reach another member.
const RECONNECT_THRESHOLD: RetryProgress =
    RetryProgress { age: Duration::from_millis(100), attempts: 6 };

/// The retry threshold at which the member stops diverting a call, and admits it. If the client has
/// three endpoints, only one call in 40 million reaches this member 16 times by chance. The 500 ms
/// give the client time to open a new connection first.
const ADMIT_THRESHOLD: RetryProgress =
    RetryProgress { age: Duration::from_millis(500), attempts: 16 };

/// After the member first closes a client's stream, it closes reopened streams immediately for this
/// long. That gives each of the client's streams several chances to reach another endpoint.
const IMMEDIATE_CLOSE_PERIOD: Duration = Duration::from_secs(1);

/// The longest delay before the member closes a reopened stream again. The member never lets such a
/// stream stay for good: streams from the same IP address are indistinguishable, so the stream may
/// belong to a different client that does have another endpoint.
const STREAM_CLOSE_DELAY_MAX: Duration = Duration::from_secs(5);

/// The minimum age of a connection before a drained member (one that an operator is about to stop)
/// asks its client to reconnect. A younger connection may belong to a client that has just
/// reconnected because it has no other endpoint, and each further handshake would delay its calls.
const DRAINED_CONNECTION_AGE_MIN: Duration = Duration::from_secs(5);

/// Returns whether the client retries this call after a [`proto::DIVERTED`] error.
pub(crate) fn client_retries(method: Method, caller: &Caller) -> bool {
    match caller.failover {
        Failover::Unknown => false,
        Failover::NextEndpoint => method != Method::KvRangeStream,
        _ => true,
    }
}

/// A future that completes when a stream should be diverted. Its output is the status with which to
/// close the stream.
pub(crate) type DiversionFuture = Pin<Box<dyn Future<Output = Status> + Send + Sync>>;

/// Decides which calls and streams to divert, based on the member's health. By default, the member
/// counts as healthy.
#[derive(Default)]
pub(crate) struct Diversion {
    /// Whether the member is unhealthy. This duplicates `health`, so that every call can check it
    /// without taking the channel's lock.
    is_active: AtomicBool,
    health: watch::Sender<ServingHealth>,
    /// Notified when the member stops making progress, so that waiting reads can be diverted.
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
            // A member always has to catch up after a partition, so the change from `Partitioned`
            // to `Stalled` is not worth a warning.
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

    /// Returns whether this caller's calls may currently be diverted. If so, each call must pass
    /// [`serve_or_divert`](Self::serve_or_divert).
    #[inline]
    pub(crate) fn applies_to(&self, caller: &Caller) -> bool {
        caller.failover != Failover::Unknown && self.is_active.load(Ordering::Relaxed)
    }

    /// Decides whether a call may run on this member.
    ///
    /// If the member is too unhealthy to serve the request, the call is diverted, unless its
    /// retries show that the client has no other endpoint. In that case the call is admitted. On a
    /// partitioned member, it first waits up to `request_timeout` for the partition to end.
    pub(crate) async fn serve_or_divert(
        &self,
        method: Method,
        caller: &Caller,
        request: ClassifiedRequest,
        request_timeout: Duration,
    ) -> Result<(), Status> {
        if !client_retries(method, caller)
            || request.should_be_served(self.health(), caller.failover)
        {
            return Ok(());
        }
        let attempt = CallAttempt::for_call(method, caller, request.hash);
        let progress = self.record_attempt(attempt, caller);
        // The Go client's round robin can return to this member by chance, so the number of
        // attempts matters too. Any other client retries here only after it has tried all its
        // endpoints.
        let has_no_other_endpoint = match caller.failover {
            Failover::NextEndpoint => progress.reaches(ADMIT_THRESHOLD),
            _ => progress.age >= ADMIT_THRESHOLD.age,
        };
        if !has_no_other_endpoint {
            return Err(self.divert_call());
        }
        self.retries.lock().extend_streak(attempt, Instant::now() + request_timeout);
        // Delay the call until the partition has ended in both directions. Otherwise Raft would
        // forward a write as soon as a message from the leader arrives, and the write would be lost
        // if messages to the leader are still being dropped.
        let mut health = self.subscribe();
        let reconnected = health.wait_for(|health| *health != ServingHealth::Partitioned);
        timeout(request_timeout, reconnected).await.map(drop).map_err(|_| match method {
            Method::KvRange | Method::KvRangeStream => error::timed_out(),
            // etcd returns this status for a write that it has not proposed. The Go client retries
            // it.
            _ => error::deadline_exceeded(),
        })
    }

    /// Awaits `future`, but fails with the diversion error if the member stops making progress in
    /// the meantime. Use this only in read-only calls, which are safe to retry.
    pub(crate) async fn divert_if_stuck(
        &self,
        caller: &Caller,
        future: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        tokio::select! {
            biased;
            result = future => result,
            () = self.became_stuck.notified(), if caller.failover != Failover::Unknown => {
                Err(self.divert_call())
            }
        }
    }

    /// Returns a future that completes when this caller's stream should be diverted.
    ///
    /// If the caller has not opted in, only a watch stream is diverted, and only when a full disk
    /// has stalled the member. etcd exits in that situation, so it would close the stream too.
    pub(crate) fn divert_stream(
        self: &Arc<Self>,
        method: Method,
        caller: &Caller,
    ) -> DiversionFuture {
        let this = Arc::clone(self);
        let caller = caller.clone();
        Box::pin(async move {
            let attempt = CallAttempt::for_stream(method, &caller);
            let mut health = this.subscribe();
            let must_close = |health: &ServingHealth| match caller.moves_streams {
                true => !health.can_keep_streams(),
                false => {
                    *health == ServingHealth::StalledOutOfSpace && method == Method::WatchWatch
                }
            };
            loop {
                health.wait_for(must_close).await.map(drop).expect("this future holds the sender");
                // Back off: the longer the client has been reopening streams here, the longer this
                // stream stays open.
                let age = this.record_attempt(attempt, &caller).age;
                let close_delay =
                    age.saturating_sub(IMMEDIATE_CLOSE_PERIOD).min(STREAM_CLOSE_DELAY_MAX);
                this.retries.lock().extend_streak(attempt, Instant::now() + close_delay);
                sleep(close_delay).await;
                if let Some(problem) =
                    Some(this.health()).filter(must_close).and_then(ServingHealth::problem)
                {
                    this.diverted_count.fetch_add(1, Ordering::Relaxed);
                    return Status::unavailable(format!("etcdd: {problem}; use another member"));
                }
            }
        })
    }

    /// Asks the client to reconnect if this member is drained, or if it has no leader and the
    /// client has opted in to stream failover. The reconnect is transparent to the application.
    pub(crate) fn request_reconnect_if_needed(
        &self,
        caller: &Caller,
        unavailable_reason: Option<UnavailableReason>,
    ) {
        let is_drained = self.health() == ServingHealth::Drained
            && caller.connection.opened.elapsed() >= DRAINED_CONNECTION_AGE_MIN;
        if is_drained
            || caller.moves_streams && unavailable_reason == Some(UnavailableReason::NoLeader)
        {
            self.request_reconnect(caller);
        }
    }

    /// Closes a Go client's connection gracefully, so that the client reconnects and a load
    /// balancer can choose another member. Open calls and streams continue.
    ///
    /// This is not done after every diverted call. Reconnecting restarts the client's round robin
    /// at a random endpoint, which would send more calls to this member.
    fn request_reconnect(&self, caller: &Caller) {
        // A partition may mean that the whole cluster has lost its quorum. A load balancer then has
        // no healthy member for a new connection, so only clients that have opted in take that
        // risk.
        let is_safe = self.health() != ServingHealth::Partitioned || caller.moves_streams;
        if caller.failover == Failover::NextEndpoint && is_safe {
            caller.connection.dismiss();
        }
    }

    /// Records an attempt, and returns how long and how often its call has been retried. Asks the
    /// client to reconnect once the call reaches [`RECONNECT_THRESHOLD`].
    fn record_attempt(&self, attempt: CallAttempt, caller: &Caller) -> RetryProgress {
        // If the tracker is full, treat the call as having reached every threshold. Otherwise the
        // call could be diverted forever.
        let saturated = RetryProgress { age: Duration::MAX, attempts: u32::MAX };
        let progress = self.retries.lock().record(attempt, Instant::now()).unwrap_or(saturated);
        if progress.reaches(RECONNECT_THRESHOLD) {
            self.request_reconnect(caller);
        }
        progress
    }

    /// Counts a diverted call, and returns the error that makes its client retry.
    fn divert_call(&self) -> Status {
        self.diverted_count.fetch_add(1, Ordering::Relaxed);
        error::diverted()
    }
}
