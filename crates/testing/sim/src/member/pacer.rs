//! Paces a simulated member's background work, such as compaction, so that it does not slow down
//! client requests.

use std::time::Duration;

use parking_lot::Mutex;
use scheduler::{DEFAULT_SLOWDOWN, LatencySignal, Pacer, Priority, Scheduler, Turn};
use units::Time;

/// Runs the production scheduler on simulated time. The scheduler's only latency signal here is the
/// duration of log syncs.
pub(crate) struct SimulatedPacer(pub(crate) Mutex<PacerState>);

/// The state of a [`SimulatedPacer`].
pub(crate) struct PacerState {
    scheduler: Scheduler,
    /// The time of the member's own clock.
    pub(super) now: Time,
    sync_started_at: Time,
    /// The time that is charged for each step of work, because the simulated clock does not advance
    /// during it.
    pub(crate) cost: Duration,
    /// The scheduler's latest decision.
    pub(crate) last: Turn,
}

impl SimulatedPacer {
    pub(super) fn new(now: Time) -> Self {
        let scheduler = Scheduler::new(DEFAULT_SLOWDOWN);
        let cost = Duration::ZERO;
        Self(Mutex::new(PacerState {
            scheduler,
            now,
            sync_started_at: now,
            cost,
            last: Turn::FREE,
        }))
    }
}

impl PacerState {
    pub(super) fn start_sync(&mut self) {
        self.sync_started_at = self.now;
    }

    pub(super) fn end_sync(&mut self) {
        self.scheduler.record_latency(
            self.now,
            LatencySignal::Sync,
            self.now.since(self.sync_started_at),
        );
    }

    fn next_slice(&mut self, priority: Priority, worked: Duration) -> Turn {
        self.last = self.scheduler.next_slice(self.now, priority, worked + self.cost);
        self.last
    }
}

impl Pacer for SimulatedPacer {
    fn now(&self) -> Time {
        self.0.lock().now
    }

    fn turn(&self, priority: Priority, worked: Duration) -> Turn {
        self.0.lock().next_slice(priority, worked)
    }

    fn rest(&self, _: Duration) {
        unreachable!("simulated work has no thread of its own");
    }
}
