//! Sends clients to other members while this one is not [fit](Fitness).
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
mod returns;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lifecycle::{Fitness, Obstacle};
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

/// A drained member lets younger connections be. They may have come back for lack of another
/// member, and each handshake delays the client's calls.
const DRAINED_CONNECTION_AGE: Duration = Duration::from_secs(5);

/// Whether the client retries this call after [`proto::DIVERTED`].
pub(crate) fn retries(method: Method, caller: &Caller) -> bool {
    match caller.failover {
        Failover::Unknown => false,
        Failover::NextEndpoint => method != Method::KvRangeStream,
        _ => true,
    }
}

/// Completes with the status that ends a stream.
pub(crate) type Diverted = Pin<Box<dyn Future<Output = Status> + Send + Sync>>;

/// The member's fitness, and the clients that it has sent away. The default is fit.
#[derive(Default)]
pub(crate) struct Diversion {
    /// Whether the member is not fit. Each call reads this.
    is_active: AtomicBool,
    fitness: watch::Sender<Fitness>,
    /// Wakes the reads that wait when the member gets stuck.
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
        if !former.is_stuck() && fitness.is_stuck() {
            self.fell_behind.notify_waiters();
        }
        if let Some(problem) = fitness.problem() {
            // A member catches up at the end of each partition.
            if (former, fitness) != (Fitness::CutOff, Fitness::Behind)
                && former.problem() != Some(problem)
            {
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
        if !retries(method, caller) || demand.is_met_by(self.fitness(), caller.failover) {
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
        timeout(request_timeout, reconnected).await.map(drop).map_err(|_| match method {
            Method::KvRange | Method::KvRangeStream => error::timed_out(),
            // This is etcd's status for a write that it has not proposed. Go's client retries it.
            _ => error::deadline_exceeded(),
        })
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

    /// The end of a stream that this caller opens. Unless it has opted in, it keeps the stream
    /// for at least as long as it would with etcd, which exits if its disk is full.
    pub(crate) fn end_of(self: &Arc<Self>, method: Method, caller: &Caller) -> Diverted {
        let (this, caller) = (Arc::clone(self), caller.clone());
        Box::pin(async move {
            let (attempt, mut fitness) = (Attempt::of_stream(method, &caller), this.watch());
            let must_end = |fitness: &Fitness| match caller.moves_streams {
                true => !fitness.keeps_streams(),
                false => *fitness == Fitness::Full && method == Method::WatchWatch,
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

    /// Steers Go's client to another member in ways that its application does not see.
    pub(crate) fn redirect(&self, caller: &Caller, obstacle: Option<Obstacle>) {
        let is_drained = self.fitness() == Fitness::Drained
            && caller.connection.opened.elapsed() >= DRAINED_CONNECTION_AGE;
        if is_drained || caller.moves_streams && obstacle == Some(Obstacle::NoLeader) {
            self.dismiss(caller);
        }
    }

    /// Asks Go's client to reconnect, so that a load balancer can choose another member. Its open
    /// calls and streams continue. Its round robin restarts at a random endpoint, so doing this
    /// after each failed call would bring more calls to this member.
    fn dismiss(&self, caller: &Caller) {
        // If the quorum is lost, a load balancer has no healthy member for a new connection.
        let is_safe = self.fitness() != Fitness::CutOff || caller.moves_streams;
        if caller.failover == Failover::NextEndpoint && is_safe {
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
