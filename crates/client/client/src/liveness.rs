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

use crate::preface::SocketCounters;

/// How long a call waits for its answer before its member is probed. Nearly all calls are answered
/// sooner, and cause no probe.
pub(crate) const PROBE_DELAY: Duration = Duration::from_millis(250);

/// The interval between the starts of two probes. Together with the time for an answer, it is less
/// than a second.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);

/// A member is silent if a probe is unanswered and nothing arrives for this many steps in a row,
/// 500 ms in all. With one long timer, a stall of the client's own process would look the same.
const IDLE_TICKS_MIN: usize = 5;
const TICK: Duration = Duration::from_millis(100);

/// The most steps for a member whose answers are always late, 3 s. A round trip over a satellite
/// takes less than half of that.
const IDLE_TICKS_MAX: usize = 30;

/// Why a call or a stream has left its member.
const UNRESPONSIVE: &str = "the member does not answer";

/// Whether one member answers. At most one probe is under way, and probes end when this value is
/// dropped.
#[derive(Debug)]
pub(crate) struct LivenessMonitor {
    prober: Arc<LivenessProber>,
    /// The runtime of the member's connection.
    runtime: Handle,
    /// Started for the first observer.
    task: OnceLock<JoinHandle<()>>,
}

#[derive(Debug)]
struct LivenessProber {
    services: Services,
    sockets: Arc<SocketCounters>,
    is_unresponsive: AtomicBool,
    /// Wakes the observers again and again while the member is silent.
    waiters: watch::Sender<()>,
    /// Wakes the task when there is a new observer.
    waiter_added: Notify,
}

/// How many quiet steps came before each of the last two answers, the older one first.
#[derive(Clone, Copy, Debug, Default)]
struct ProbeLatencies([usize; 2]);

impl LivenessMonitor {
    /// Call this function on a Tokio runtime.
    pub(crate) fn new(services: Services, sockets: Arc<SocketCounters>) -> Self {
        let prober = LivenessProber {
            services,
            sockets,
            is_unresponsive: AtomicBool::new(false),
            waiters: watch::Sender::new(()),
            waiter_added: Notify::new(),
        };
        Self { prober: Arc::new(prober), runtime: Handle::current(), task: OnceLock::new() }
    }

    /// Whether the member has left a probe unanswered, and has answered none since.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.prober.is_unresponsive()
    }

    /// Probes the member until it is silent at a time when `can_fail_over` returns true.
    pub(crate) async fn wait_unresponsive(&self, can_fail_over: impl Fn() -> bool) {
        let mut reports = self.prober.waiters.subscribe();
        self.task.get_or_init(|| self.runtime.spawn(Arc::clone(&self.prober).run()));
        self.prober.waiter_added.notify_one();
        while !(self.is_unresponsive() && can_fail_over()) {
            reports.changed().await.expect("this value owns the sender");
        }
    }

    /// Connects to the member by a request that changes nothing.
    ///
    /// # Errors
    ///
    /// When the connection fails.
    pub(crate) async fn connect(&self) -> Result<(), Status> {
        self.prober.health_check().await
    }
}

impl Drop for LivenessMonitor {
    fn drop(&mut self) {
        if let Some(task) = self.task.get() {
            task.abort();
        }
    }
}

impl LivenessProber {
    fn is_unresponsive(&self) -> bool {
        self.is_unresponsive.load(Ordering::Relaxed)
    }

    /// Probes the member while it has observers or is silent, and once more after a late answer.
    async fn run(self: Arc<Self>) {
        let mut latencies = ProbeLatencies::default();
        loop {
            self.waiter_added.notified().await;
            while self.waiters.receiver_count() > 0
                || self.is_unresponsive()
                || latencies.was_last_slow()
            {
                let next = Instant::now() + PROBE_INTERVAL;
                let latency = self.probe(latencies.idle_ticks_max()).await;
                latencies = latency
                    .map_or_else(ProbeLatencies::default, |ticks| latencies.with_latest(ticks));
                time::sleep_until(next).await;
            }
        }
    }

    /// Sends one probe, and waits for as long as its connection lasts. Returns the number of quiet
    /// steps before its answer, or `None` if the connection has failed.
    async fn probe(&self, idle_ticks_max: usize) -> Option<usize> {
        let mut check = pin!(self.health_check());
        let (mut reads, mut idle_ticks) = (self.sockets.reads(), 0);
        let outcome = loop {
            if let Ok(outcome) = time::timeout(TICK, check.as_mut()).await {
                break outcome;
            }
            // On a slow network, the answer can wait behind the large answers of other calls.
            let previous_reads = std::mem::replace(&mut reads, self.sockets.reads());
            idle_ticks = if reads == previous_reads { idle_ticks + 1 } else { 0 };
            if idle_ticks >= idle_ticks_max {
                self.is_unresponsive.store(true, Ordering::Relaxed);
                self.waiters.send_replace(());
            }
        };
        match &outcome {
            Ok(()) => self.is_unresponsive.store(false, Ordering::Relaxed),
            Err(_) if self.is_unresponsive() => self.waiters.send_replace(()),
            // The calls on this connection fail by themselves.
            Err(_) => {}
        }
        outcome.is_ok().then_some(idle_ticks)
    }

    async fn health_check(&self) -> Result<(), Status> {
        let caller = Caller::default();
        match self.services.health.health_check(&caller, HealthCheckRequest::default()).await {
            // A status with a source comes from the local connection.
            Err(status) if status.source().is_some() => Err(status),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

impl ProbeLatencies {
    fn with_latest(self, ticks: usize) -> Self {
        Self([self.0[1], ticks])
    }

    /// After how many quiet steps the member is silent. One late answer ends a freeze, but two in a
    /// row show a slow network. Without more time, streams would move between its members for ever.
    fn idle_ticks_max(self) -> usize {
        self.0[0].min(self.0[1]).saturating_mul(2).clamp(IDLE_TICKS_MIN, IDLE_TICKS_MAX)
    }

    fn was_last_slow(self) -> bool {
        self.0[1] >= self.idle_ticks_max()
    }
}

/// The status of a request that was not sent, because its member is silent. It counts as a failure
/// to connect.
pub(crate) fn unsent_status() -> Status {
    let mut status = Status::unavailable(UNRESPONSIVE);
    status.set_source(Arc::new(ConnectError(UNRESPONSIVE.into())));
    status
}

/// The status of a call or a stream that has left a silent member. It counts as a broken
/// connection.
pub(crate) fn abandoned_status() -> Status {
    let mut status = Status::unavailable(UNRESPONSIVE);
    status.set_source(Arc::new(io::Error::other(UNRESPONSIVE)));
    status
}
