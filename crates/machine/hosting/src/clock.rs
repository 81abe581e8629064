//! The member's monotonic clock, and a sleep that is interrupted when the member stops.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::{Condvar, Mutex};
use units::Time;

/// A monotonic clock that starts with the member. All copies show the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// Starts a clock at zero.
    pub fn start() -> Self {
        Self { origin: Instant::now() }
    }

    /// Returns the time since the clock was started.
    pub fn now(self) -> Time {
        Time(self.origin.elapsed())
    }
}

/// Returns the wall-clock time in milliseconds since the Unix epoch. Unlike [`Clock`], it is
/// comparable across restarts, but it can be wrong or jump.
pub fn unix_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// An interruptible sleep between the rounds of a background thread. Closing it stops the thread's
/// loop.
#[derive(Debug, Default)]
pub struct Sleeper {
    state: Mutex<SleeperState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SleeperState {
    is_closed: bool,
    /// Whether a [`Sleeper::wait_until`] call is in progress, which [`Sleeper::wake`] can
    /// interrupt.
    has_condition: bool,
}

impl Sleeper {
    /// Sleeps for `duration`. Returns `false` as soon as the sleeper is closed, which means that
    /// the member is stopping.
    pub fn wait(&self, duration: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.is_closed, duration);
        !state.is_closed
    }

    /// Like [`wait`](Self::wait), but returns early if `is_due` is true at the start or after a
    /// [`wake`](Self::wake).
    pub fn wait_until(&self, duration: Duration, is_due: impl Fn() -> bool) -> bool {
        let mut state = self.state.lock();
        state.has_condition = true;
        self.changed.wait_while_for(&mut state, |state| !state.is_closed && !is_due(), duration);
        state.has_condition = false;
        !state.is_closed
    }

    /// Makes [`wait_until`](Self::wait_until) check its condition again.
    pub fn wake(&self) {
        if self.state.lock().has_condition {
            self.changed.notify_all();
        }
    }

    /// Interrupts the current wait, and makes all later ones return immediately.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}
