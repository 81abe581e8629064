//! Sends clients to other members while this one is not [fit](Fitness).
//!
//! **A write is refused only before its handler runs**, so the client's next attempt cannot apply
//! it twice. Reads that wait are refused too, and streams of watchers and keep-alives end.
//!
//! Go's client does not say whether it has another endpoint, and gives up after 100 attempts. So a
//! call that keeps [returning](returns) is admitted, and waits as it would in etcd.

pub(crate) mod demand;
mod returns;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lifecycle::Fitness;
use metrics::Page;
use parking_lot::Mutex;
use proto::Method;
use services::{Caller, Failover};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use self::demand::Demand;
use self::returns::{Attempt, Persistence, Returns};
use crate::error;

/// A client that has returned so often probably has no other endpoint. It is asked to connect anew,
/// because a gateway or a load balancer may be in between.
const DISMISSED_AFTER: Persistence = Persistence { age: Duration::from_millis(100), attempts: 6 };

/// A call that has returned so often is admitted. With three endpoints, chance brings back one call
/// in 40 million for as many attempts. The time is enough for a new connection.
const ADMITTED_AFTER: Persistence = Persistence { age: Duration::from_millis(500), attempts: 16 };

/// For this long, streams that return end at once, so that all find another endpoint.
const STREAMS_BOUNCE_FOR: Duration = Duration::from_secs(1);

/// The longest life of a stream that keeps returning. It still ends, because the streams of one
/// machine cannot be told apart, and this one may have another endpoint.
const STREAM_LIFE_MAX: Duration = Duration::from_secs(5);

/// Completes with the status that ends a stream.
pub(crate) type Diverted = Pin<Box<dyn Future<Output = Status> + Send + Sync>>;

/// The member's fitness, and the clients that it has sent away. The default is fit.
#[derive(Default)]
pub(crate) struct Diversion {
    /// Whether the member is not fit. Each call reads this.
    is_active: AtomicBool,
    fitness: watch::Sender<Fitness>,
    /// Wakes the reads that wait when the member stops being current.
    fell_behind: Notify,
    returns: Mutex<Returns>,
    count: AtomicU64,
}

impl Diversion {
    pub(crate) fn set(&self, fitness: Fitness) {
        let former = self.fitness();
        if fitness == former {
            return;
        }
        self.is_active.store(fitness != Fitness::Fit, Ordering::Relaxed);
        self.fitness.send_replace(fitness);
        if former.is_current() && !fitness.is_current() {
            self.fell_behind.notify_waiters();
        }
        if let Some(problem) = fitness.problem() {
            // A member catches up at the end of each partition.
            if (former, fitness) != (Fitness::CutOff, Fitness::Behind) {
                warn!("reason" = problem, "sending clients to other members");
            }
        } else {
            *self.returns.lock() = Returns::default();
            info!("stopped sending clients away");
        }
    }

    pub(crate) fn fitness(&self) -> Fitness {
        *self.fitness.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Fitness> {
        self.fitness.subscribe()
    }

    pub(crate) fn show(&self, page: &mut Page) {
        page.add("etcdd_diverting_clients", &[], self.fitness() != Fitness::Fit);
        page.add("etcdd_diverted_total", &[], self.count.load(Ordering::Relaxed));
    }

    /// Whether [`admit`](Self::admit) must see the calls of this caller.
    #[inline]
    pub(crate) fn concerns(&self, caller: &Caller) -> bool {
        caller.failover != Failover::Unknown && self.is_active.load(Ordering::Relaxed)
    }

    /// Refuses a call that has not begun, if another member would serve it better.
    pub(crate) async fn admit(
        &self,
        method: Method,
        caller: &Caller,
        demand: Demand,
        request_timeout: Duration,
    ) -> Result<(), Status> {
        if demand.is_met_by(self.fitness()) {
            return Ok(());
        }
        let attempt = Attempt::of_call(method, caller, demand.digest);
        let returned = self.record(attempt, caller);
        // Only Go's client returns by chance. The others have tried all their endpoints.
        let is_stuck = match caller.failover {
            Failover::NextEndpoint => returned.reaches(ADMITTED_AFTER),
            _ => returned.age >= ADMITTED_AFTER.age,
        };
        if !is_stuck {
            return Err(self.refusal());
        }
        self.returns.lock().expect(attempt, Instant::now() + request_timeout);
        // The node would forward a write when it hears the leader again, and lose it if the other
        // direction does not work yet.
        let mut fitness = self.watch();
        let reconnected = fitness.wait_for(|fitness| *fitness != Fitness::CutOff);
        timeout(request_timeout, reconnected).await.map(drop).map_err(|_| error::timed_out())
    }

    /// Waits for a step of a call that only reads, unless the member falls behind meanwhile.
    pub(crate) async fn read(
        &self,
        caller: &Caller,
        step: impl Future<Output = Result<(), Status>>,
    ) -> Result<(), Status> {
        tokio::select! {
            biased;
            result = step => result,
            () = self.fell_behind.notified(), if caller.failover != Failover::Unknown => {
                Err(self.refusal())
            }
        }
    }

    /// The end of a stream that this caller opens. A client that may not resume it keeps it for as
    /// long as it would with etcd.
    pub(crate) fn end_of(self: &Arc<Self>, method: Method, caller: &Caller) -> Diverted {
        let (this, caller) = (Arc::clone(self), caller.clone());
        Box::pin(async move {
            let (attempt, mut fitness) = (Attempt::of_stream(method, &caller), this.watch());
            let must_end = |fitness: &Fitness| match caller.failover {
                Failover::Unknown => *fitness == Fitness::Full,
                _ => !fitness.keeps_streams(),
            };
            loop {
                fitness.wait_for(must_end).await.map(drop).expect("this future holds the sender");
                let age = this.record(attempt, &caller).age;
                let life = age.saturating_sub(STREAMS_BOUNCE_FOR).min(STREAM_LIFE_MAX);
                this.returns.lock().expect(attempt, Instant::now() + life);
                sleep(life).await;
                if let Some(problem) =
                    Some(this.fitness()).filter(must_end).and_then(Fitness::problem)
                {
                    this.count.fetch_add(1, Ordering::Relaxed);
                    return Status::unavailable(format!("etcdd: {problem}; use another member"));
                }
            }
        })
    }

    /// Whether this call probably resumes a stream that this member has ended.
    pub(crate) fn is_resumption(&self, method: Method, caller: &Caller) -> bool {
        matches!(method, Method::WatchWatch | Method::LeaseLeaseKeepAlive)
            && self.concerns(caller)
            && self.returns.lock().is_expected(Attempt::of_stream(method, caller), Instant::now())
    }

    /// Asks a client to connect anew, if this member is not fit and the client takes that well.
    pub(crate) fn dismiss(&self, caller: &Caller) {
        if caller.failover == Failover::NextEndpoint && self.concerns(caller) {
            caller.connection.dismiss();
        }
    }

    fn record(&self, attempt: Attempt, caller: &Caller) -> Persistence {
        // An attempt that cannot be recorded could be refused for ever.
        let endless = Persistence { age: Duration::MAX, attempts: u32::MAX };
        let returned = self.returns.lock().record(attempt, Instant::now()).unwrap_or(endless);
        if returned.reaches(DISMISSED_AFTER) {
            self.dismiss(caller);
        }
        returned
    }

    fn refusal(&self) -> Status {
        self.count.fetch_add(1, Ordering::Relaxed);
        error::diverted()
    }
}
