//! The member's clock, and waits that end early when the member stops.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::{Condvar, Mutex};
use units::Time;

/// A monotonic clock that starts with the member. All copies show the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// A clock that shows zero now.
    pub fn start() -> Self {
        Self { origin: Instant::now() }
    }

    /// The time since the start.
    pub fn now(self) -> Time {
        Time(self.origin.elapsed())
    }
}

/// Milliseconds since 1970 by the wall clock. They only distinguish one start of the member from
/// another, so the clock may be wrong as long as it advances.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The wait between two rounds of a background thread. Closing it ends the thread's loop.
#[derive(Debug, Default)]
pub struct Sleeper {
    state: Mutex<SleeperState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SleeperState {
    is_closed: bool,
    /// Whether [`Sleeper::wake`] can end the current wait.
    has_condition: bool,
}

impl Sleeper {
    /// Waits for this long. Returns `false` at once if this is closed, because the member stops.
    pub fn wait(&self, duration: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.is_closed, duration);
        !state.is_closed
    }

    /// Like [`wait`](Self::wait), but ends early if `is_due` holds at the beginning or after a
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

    /// Ends the current wait, and all later ones.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}
