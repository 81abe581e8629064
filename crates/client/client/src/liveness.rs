//! Finds out whether a member is frozen or cut off. Its connection stays open then, and a call
//! cannot tell it from a member that works on the answer.
//!
//! A probe is the call `Check` of gRPC's health service. It is not a ping of HTTP/2, because etcd
//! closes connections that send pings often. Every answer and every status of the server shows that
//! the member runs.

use std::error::Error as _;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proto::health::HealthCheckRequest;
use services::{Caller, Services};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{self, Instant};
use tonic::{ConnectError, Status};

use crate::preface::Sockets;

/// How long a call waits for its answer before its member is probed. Nearly all calls are answered
/// sooner, and cause no probe.
pub(crate) const PROBED_AFTER: Duration = Duration::from_millis(250);

/// The interval between the starts of two probes. Together with the time for an answer, it is less
/// than a second.
const PROBE_EVERY: Duration = Duration::from_millis(400);

/// A member is silent if a probe is unanswered and nothing arrives for this many steps in a row,
/// 500 ms in all. With one long timer, a stall of the client's own process would look the same.
const QUIET_STEPS: usize = 5;
const STEP: Duration = Duration::from_millis(100);

/// The most steps for a member whose answers are always late, 3 s. A round trip over a satellite
/// takes less than half of that.
const QUIET_STEPS_MAX: usize = 30;

/// Why a call or a stream has left its member.
const SILENT: &str = "the member does not answer";

/// Whether one member answers. At most one probe is under way, and probes end when this value is
/// dropped.
#[derive(Debug)]
pub(crate) struct Liveness {
    prober: Arc<Prober>,
    /// The runtime of the member's connection.
    runtime: Handle,
    /// Started for the first observer.
    task: OnceLock<JoinHandle<()>>,
}

#[derive(Debug)]
struct Prober {
    services: Services,
    sockets: Arc<Sockets>,
    is_silent: AtomicBool,
    /// Wakes the observers again and again while the member is silent.
    observers: watch::Sender<()>,
    /// Wakes the task when there is a new observer.
    observed: Notify,
}

/// How many quiet steps came before each of the last two answers, the older one first.
#[derive(Clone, Copy, Debug, Default)]
struct Delays([usize; 2]);

impl Liveness {
    /// Call this function on a Tokio runtime.
    pub(crate) fn new(services: Services, sockets: Arc<Sockets>) -> Self {
        let prober = Prober {
            services,
            sockets,
            is_silent: AtomicBool::new(false),
            observers: watch::Sender::new(()),
            observed: Notify::new(),
        };
        Self { prober: Arc::new(prober), runtime: Handle::current(), task: OnceLock::new() }
    }

    /// Whether the member has left a probe unanswered, and has answered none since.
    pub(crate) fn is_silent(&self) -> bool {
        self.prober.is_silent()
    }

    /// Probes the member until it is silent at a time when `can_leave` returns true.
    pub(crate) async fn silence(&self, can_leave: impl Fn() -> bool) {
        let mut reports = self.prober.observers.subscribe();
        self.task.get_or_init(|| self.runtime.spawn(Arc::clone(&self.prober).run()));
        self.prober.observed.notify_one();
        while !(self.is_silent() && can_leave()) {
            reports.changed().await.expect("this value owns the sender");
        }
    }

    /// Connects to the member by a request that changes nothing.
    ///
    /// # Errors
    ///
    /// When the connection fails.
    pub(crate) async fn connect(&self) -> Result<(), Status> {
        self.prober.ask().await
    }
}

impl Drop for Liveness {
    fn drop(&mut self) {
        if let Some(task) = self.task.get() {
            task.abort();
        }
    }
}

impl Prober {
    fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Probes the member while it has observers or is silent, and once more after a late answer.
    async fn run(self: Arc<Self>) {
        let mut delays = Delays::default();
        loop {
            self.observed.notified().await;
            while self.observers.receiver_count() > 0 || self.is_silent() || delays.is_last_late() {
                let next = Instant::now() + PROBE_EVERY;
                let delay = self.probe(delays.steps_allowed()).await;
                delays = delay.map_or_else(Delays::default, |steps| delays.followed_by(steps));
                time::sleep_until(next).await;
            }
        }
    }

    /// Sends one probe, and waits for as long as its connection lasts. Returns the number of quiet
    /// steps before its answer, or `None` if the connection has failed.
    async fn probe(&self, steps_allowed: usize) -> Option<usize> {
        let mut asking = pin!(self.ask());
        let (mut reads, mut quiet_steps) = (self.sockets.reads(), 0);
        let outcome = loop {
            if let Ok(outcome) = time::timeout(STEP, asking.as_mut()).await {
                break outcome;
            }
            // On a slow network, the answer can wait behind the large answers of other calls.
            let before = std::mem::replace(&mut reads, self.sockets.reads());
            quiet_steps = if reads == before { quiet_steps + 1 } else { 0 };
            if quiet_steps >= steps_allowed {
                self.is_silent.store(true, Ordering::Relaxed);
                self.observers.send_replace(());
            }
        };
        match &outcome {
            Ok(()) => self.is_silent.store(false, Ordering::Relaxed),
            Err(_) if self.is_silent() => self.observers.send_replace(()),
            // The calls on this connection fail by themselves.
            Err(_) => {}
        }
        outcome.is_ok().then_some(quiet_steps)
    }

    async fn ask(&self) -> Result<(), Status> {
        let caller = Caller::default();
        match self.services.health.health_check(&caller, HealthCheckRequest::default()).await {
            // A status with a source comes from the local connection.
            Err(status) if status.source().is_some() => Err(status),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

impl Delays {
    fn followed_by(self, steps: usize) -> Self {
        Self([self.0[1], steps])
    }

    /// After how many quiet steps the member is silent. One late answer ends a freeze, but two in a
    /// row show a slow network. Without more time, streams would move between its members for ever.
    fn steps_allowed(self) -> usize {
        self.0[0].min(self.0[1]).saturating_mul(2).clamp(QUIET_STEPS, QUIET_STEPS_MAX)
    }

    fn is_last_late(self) -> bool {
        self.0[1] >= self.steps_allowed()
    }
}

/// The status of a request that was not sent, because its member is silent. It counts as a failure
/// to connect.
pub(crate) fn unsent() -> Status {
    let mut status = Status::unavailable(SILENT);
    status.set_source(Arc::new(ConnectError(SILENT.into())));
    status
}

/// The status of a call or a stream that has left a silent member. It counts as a broken
/// connection.
pub(crate) fn abandoned() -> Status {
    let mut status = Status::unavailable(SILENT);
    status.set_source(Arc::new(io::Error::other(SILENT)));
    status
}
