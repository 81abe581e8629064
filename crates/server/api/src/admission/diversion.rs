//! Sends clients to other members while this one is not [fit](ServingHealth).
//!
//! The member cannot know whether a client has another endpoint, so all of this must be harmless
//! for a client that has none:
//!
//! - Only calls that the client [retries] are refused. **A write is refused only before its handler
//!   runs**, so the retry cannot apply it twice.
//! - Go's client gives up after 100 attempts. A call that keeps [returning](returns) is therefore
//!   admitted, and waits as it would in etcd.
//! - Streams end only if the client has opted in. To reopen a stream, Go's client needs a login,
//!   which needs a quorum, and it resumes quiet watchers at revisions that may be compacted.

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

/// A client that has returned so often probably has no other endpoint. It is asked to connect anew,
/// because a gateway or a load balancer may be in between.
const RECONNECT_AFTER: RetryProgress =
    RetryProgress { age: Duration::from_millis(100), attempts: 6 };

/// A call that has returned so often is admitted. With three endpoints, chance brings back one call
/// in 40 million for as many attempts. The time is enough for a new connection.
const ADMIT_AFTER: RetryProgress = RetryProgress { age: Duration::from_millis(500), attempts: 16 };

/// For this long, streams that return end at once, so that all find another endpoint.
const STREAM_REJECTION_PERIOD: Duration = Duration::from_secs(1);

/// The longest life of a stream that keeps returning. It still ends, because the streams of one
/// machine cannot be told apart, and this one may have another endpoint.
const STREAM_LIFETIME_MAX: Duration = Duration::from_secs(5);

/// A drained member lets younger connections be. They may have come back for lack of another
/// member, and each handshake delays the client's calls.
const DRAINED_CONNECTION_AGE: Duration = Duration::from_secs(5);

/// Whether the client retries this call after [`proto::DIVERTED`].
pub(crate) fn client_retries(method: Method, caller: &Caller) -> bool {
    match caller.failover {
        Failover::Unknown => false,
        Failover::NextEndpoint => method != Method::KvRangeStream,
        _ => true,
    }
}

/// Completes with the status that ends a stream.
pub(crate) type DiversionFuture = Pin<Box<dyn Future<Output = Status> + Send + Sync>>;

/// The member's fitness, and the clients that it has sent away. The default is fit.
#[derive(Default)]
pub(crate) struct Diversion {
    /// Whether the member is not fit. Each call reads this.
    is_active: AtomicBool,
    health: watch::Sender<ServingHealth>,
    /// Wakes the reads that wait when the member gets stuck.
    became_stuck: Notify,
    retries: Mutex<RetryTracker>,
    diverted_count: AtomicU64,
}

impl Diversion {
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
            // A member catches up at the end of each partition.
            if (previous, health) != (ServingHealth::Partitioned, ServingHealth::Behind)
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

    /// Whether [`admit`](Self::admit) must see the calls of this caller.
    #[inline]
    pub(crate) fn applies_to(&self, caller: &Caller) -> bool {
        caller.failover != Failover::Unknown && self.is_active.load(Ordering::Relaxed)
    }

    /// Refuses a call that has not begun, if another member would serve it better.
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
        // Only Go's client returns by chance. The others have tried all their endpoints.
        let has_no_alternative = match caller.failover {
            Failover::NextEndpoint => streak.reaches(ADMIT_AFTER),
            _ => streak.age >= ADMIT_AFTER.age,
        };
        if !has_no_alternative {
            return Err(self.reject());
        }
        self.retries.lock().expect_retry(attempt, Instant::now() + request_timeout);
        // The node would forward a write when it hears the leader again, and lose it if the other
        // direction does not work yet.
        let mut health = self.subscribe();
        let reconnected = health.wait_for(|health| *health != ServingHealth::Partitioned);
        timeout(request_timeout, reconnected).await.map(drop).map_err(|_| match method {
            Method::KvRange | Method::KvRangeStream => error::timed_out(),
            // This is etcd's status for a write that it has not proposed. Go's client retries it.
            _ => error::deadline_exceeded(),
        })
    }

    /// Waits for a step of a call that only reads, unless the member falls behind meanwhile.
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

    /// The end of a stream that this caller opens. Unless it has opted in, it keeps the stream
    /// for at least as long as it would with etcd, which exits if its disk is full.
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
                false => *health == ServingHealth::BehindAndFull && method == Method::WatchWatch,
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

    /// Steers Go's client to another member in ways that its application does not see.
    pub(crate) fn redirect(&self, caller: &Caller, obstacle: Option<UnavailableReason>) {
        let is_drained = self.health() == ServingHealth::Drained
            && caller.connection.opened.elapsed() >= DRAINED_CONNECTION_AGE;
        if is_drained || caller.moves_streams && obstacle == Some(UnavailableReason::NoLeader) {
            self.request_reconnect(caller);
        }
    }

    /// Asks Go's client to reconnect, so that a load balancer can choose another member. Its open
    /// calls and streams continue. Its round robin restarts at a random endpoint, so doing this
    /// after each failed call would bring more calls to this member.
    fn request_reconnect(&self, caller: &Caller) {
        // If the quorum is lost, a load balancer has no healthy member for a new connection.
        let is_safe = self.health() != ServingHealth::Partitioned || caller.moves_streams;
        if caller.failover == Failover::NextEndpoint && is_safe {
            caller.connection.dismiss();
        }
    }

    fn record_attempt(&self, attempt: CallAttempt, caller: &Caller) -> RetryProgress {
        // An attempt that cannot be recorded could be refused for ever.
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
