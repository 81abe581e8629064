//! A member's clock, which can differ from the simulation's time.

use std::time::Duration;

use units::Time;

/// The rate of an accurate clock, in thousandths.
pub(crate) const TRUE_RATE: u64 = 1_000;

/// A clock that can run fast or slow, stand still, and be set forward or back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// What the clock showed at the simulation time `at`. Since then it has run at `rate`.
    said: Time,
    at: Time,
    /// In thousandths of the simulation's rate; 0 for a clock that stands still.
    rate: u64,
    /// The latest time that the clock showed before it was set back.
    furthest: Time,
}

impl Clock {
    /// A clock that shows this time when the simulation begins.
    pub(crate) fn new(said: Duration) -> Self {
        Self { said: Time(said), at: Time::ZERO, rate: TRUE_RATE, furthest: Time::ZERO }
    }

    /// What the clock shows at a simulation time.
    pub(crate) fn says(&self, world: Time) -> Time {
        let passed = nanos(world.since(self.at)) * u128::from(self.rate) / u128::from(TRUE_RATE);
        self.said + from_nanos(passed)
    }

    /// The first simulation time at which the clock shows this time or a later one; `None` if it
    /// stands still before that.
    pub(crate) fn when(&self, says: Time) -> Option<Time> {
        if says <= self.said {
            return Some(self.at);
        }
        if self.rate == 0 {
            return None;
        }
        let wait = nanos(says.since(self.said)) * u128::from(TRUE_RATE);
        // This rounds up. Otherwise the timer would fire a moment before the clock shows its time.
        Some(self.at + from_nanos(wait.div_ceil(u128::from(self.rate))))
    }

    /// Changes the clock's rate.
    pub(crate) fn run(&mut self, world: Time, rate: u64) {
        *self = Self { said: self.says(world), at: world, rate, ..*self };
    }

    /// Sets the clock forward.
    pub(crate) fn forward(&mut self, world: Time, span: Duration) {
        *self = Self { said: self.says(world) + span, at: world, ..*self };
    }

    /// Sets the clock back.
    pub(crate) fn back(&mut self, world: Time, span: Duration) {
        let says = self.says(world);
        let furthest = self.furthest.max(says);
        *self = Self { said: says - span, at: world, furthest, ..*self };
    }

    /// Corrects the clock. It runs at the simulation's rate, and does not show a time before any
    /// that it has shown.
    pub(crate) fn mend(&mut self, world: Time) {
        let said = self.says(world).max(self.furthest);
        *self = Self { said, at: world, rate: TRUE_RATE, furthest: said };
    }
}

fn nanos(span: Duration) -> u128 {
    span.as_nanos()
}

fn from_nanos(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).expect("a simulation is shorter than centuries"))
}
