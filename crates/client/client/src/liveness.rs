//! Detects whether a member is frozen or partitioned, by probing it. Its connection stays open in
//! both cases, so a call alone cannot distinguish such a member from one that is still working on
//! the request.
//!
//! A *probe* is a `Check` call to the gRPC health service. HTTP/2 pings cannot be used, because
//! etcd closes connections that ping often. Any response or error status from the server shows that
//! the member is alive. While a probe is pending, the socket is checked once per *tick*. A tick is
//! *idle* if no bytes have arrived during it.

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

/// How long a call waits for its response before the member is probed. Nearly all calls complete
/// sooner, and cause no probe.
pub(crate) const PROBE_DELAY: Duration = Duration::from_millis(250);

/// The interval between the starts of two probes. This interval plus the minimum probe timeout is
/// less than a second.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);

/// A member is unresponsive after this many consecutive idle ticks, 500 ms in total. Ticks are used
/// instead of one long timer, so that a stall of the client's own process is not mistaken for a
/// frozen member.
const IDLE_TICKS_MIN: usize = 5;
const TICK: Duration = Duration::from_millis(100);

/// The upper limit to which that threshold grows for a consistently slow member, 3 s in total. A
/// round trip over a satellite link takes less than half of that.
const IDLE_TICKS_MAX: usize = 30;

/// The error message of a call or stream that gave up on an unresponsive member.
const UNRESPONSIVE_MESSAGE: &str = "the member does not answer";

/// Tracks whether one member is responsive. At most one probe is in flight, and probing stops when
/// this value is dropped.
#[derive(Debug)]
pub(crate) struct LivenessMonitor {
    prober: Arc<LivenessProber>,
    /// The runtime that runs the member's connection.
    runtime: Handle,
    /// The probe task. It is spawned by the first call of `wait_unresponsive`.
    task: OnceLock<JoinHandle<()>>,
}

#[derive(Debug)]
struct LivenessProber {
    services: Services,
    sockets: Arc<SocketCounters>,
    is_unresponsive: AtomicBool,
    /// Wakes the callers of `wait_unresponsive`, repeatedly while the member is unresponsive.
    waiters: watch::Sender<()>,
    /// Wakes the probe task when there is a new waiter.
    waiter_added: Notify,
}

/// The number of idle ticks before each of the last two probe responses, oldest first.
#[derive(Clone, Copy, Debug, Default)]
struct ProbeLatencies([usize; 2]);

impl LivenessMonitor {
    /// Creates a monitor. Must be called within a Tokio runtime.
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

    /// Returns whether a probe has timed out and no probe has succeeded since.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.prober.is_unresponsive()
    }

    /// Probes the member, and returns once it is unresponsive and `can_fail_over` returns true.
    pub(crate) async fn wait_unresponsive(&self, can_fail_over: impl Fn() -> bool) {
        let mut wakeups = self.prober.waiters.subscribe();
        self.task.get_or_init(|| self.runtime.spawn(Arc::clone(&self.prober).run()));
        self.prober.waiter_added.notify_one();
        while !(self.is_unresponsive() && can_fail_over()) {
            wakeups
                .changed()
                .await
                .expect("the channel stays open, because the monitor owns its sender");
        }
    }

    /// Establishes the connection by sending a health check, which has no side effects.
    ///
    /// # Errors
    ///
    /// Fails if the connection fails.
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

    /// Runs the probe task. It probes while callers are in `wait_unresponsive`, while the member is
    /// unresponsive, and once more after a slow response.
    async fn run(self: Arc<Self>) {
        let mut latencies = ProbeLatencies::default();
        loop {
            self.waiter_added.notified().await;
            while self.waiters.receiver_count() > 0
                || self.is_unresponsive()
                || latencies.was_last_slow()
            {
                let next_probe_at = Instant::now() + PROBE_INTERVAL;
                let latency = self.probe(latencies.idle_ticks_max()).await;
                latencies = latency
                    .map_or_else(ProbeLatencies::default, |ticks| latencies.with_latest(ticks));
                time::sleep_until(next_probe_at).await;
            }
        }
    }

    /// Sends one probe, and waits until it completes or the connection fails. Returns the number of
    /// idle ticks before the response, or `None` if the connection failed.
    async fn probe(&self, idle_ticks_max: usize) -> Option<usize> {
        let mut check = pin!(self.health_check());
        let mut reads = self.sockets.reads();
        let mut idle_ticks = 0;
        let outcome = loop {
            if let Ok(outcome) = time::timeout(TICK, check.as_mut()).await {
                break outcome;
            }
            // Any received bytes count as a sign of life: on a slow network, the probe response can
            // be queued behind large responses to other calls.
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
            // No failover is needed, because the calls on a broken connection fail on their own.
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

    /// Returns the number of idle ticks after which the member counts as unresponsive.
    ///
    /// One slow response may only mean that a freeze has just ended, but two in a row indicate a
    /// slow network. The threshold is then raised to twice the lower latency. Otherwise streams
    /// would keep moving between members forever.
    fn idle_ticks_max(self) -> usize {
        self.0[0].min(self.0[1]).saturating_mul(2).clamp(IDLE_TICKS_MIN, IDLE_TICKS_MAX)
    }

    fn was_last_slow(self) -> bool {
        self.0[1] >= self.idle_ticks_max()
    }
}

/// Returns the status for a request that was not sent because the member is unresponsive. It is
/// classified as a connect error.
pub(crate) fn unsent_status() -> Status {
    let mut status = Status::unavailable(UNRESPONSIVE_MESSAGE);
    status.set_source(Arc::new(ConnectError(UNRESPONSIVE_MESSAGE.into())));
    status
}

/// Returns the status for a call or stream that gave up on an unresponsive member. It is classified
/// as a broken connection.
pub(crate) fn abandoned_status() -> Status {
    let mut status = Status::unavailable(UNRESPONSIVE_MESSAGE);
    status.set_source(Arc::new(io::Error::other(UNRESPONSIVE_MESSAGE)));
    status
}
