//! A member's clock, which can differ from the simulation's time.

use std::time::Duration;

use units::Time;

/// The rate of an accurate clock, in thousandths.
pub(crate) const NOMINAL_RATE: u64 = 1_000;

/// A clock that can run fast or slow, stand still, and be set forward or back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The clock's reading at the simulation time `base_at`. Since then it has run at `rate`.
    base: Time,
    base_at: Time,
    /// In thousandths of the simulation's rate; 0 for a clock that stands still.
    rate: u64,
    /// The latest reading before the clock was set back.
    high_water: Time,
}

impl Clock {
    /// Creates a clock with this reading at the start of the simulation.
    pub(crate) fn new(base: Duration) -> Self {
        Self { base: Time(base), base_at: Time::ZERO, rate: NOMINAL_RATE, high_water: Time::ZERO }
    }

    /// Returns the clock's reading at a simulation time.
    pub(crate) fn read(&self, sim_time: Time) -> Time {
        let passed =
            nanos(sim_time.since(self.base_at)) * u128::from(self.rate) / u128::from(NOMINAL_RATE);
        self.base + from_nanos(passed)
    }

    /// Returns the first simulation time at which the clock reads `local` or later, or `None` if
    /// the clock is frozen before that.
    pub(crate) fn reaches_at(&self, local: Time) -> Option<Time> {
        if local <= self.base {
            return Some(self.base_at);
        }
        if self.rate == 0 {
            return None;
        }
        let wait = nanos(local.since(self.base)) * u128::from(NOMINAL_RATE);
        // Round up, or a timer would fire just before the clock reaches its deadline.
        Some(self.base_at + from_nanos(wait.div_ceil(u128::from(self.rate))))
    }

    /// Changes the clock's rate.
    pub(crate) fn set_rate(&mut self, sim_time: Time, rate: u64) {
        *self = Self { base: self.read(sim_time), base_at: sim_time, rate, ..*self };
    }

    /// Sets the clock forward.
    pub(crate) fn jump_forward(&mut self, sim_time: Time, span: Duration) {
        *self = Self { base: self.read(sim_time) + span, base_at: sim_time, ..*self };
    }

    /// Sets the clock back.
    pub(crate) fn jump_back(&mut self, sim_time: Time, span: Duration) {
        let local = self.read(sim_time);
        let high_water = self.high_water.max(local);
        *self = Self { base: local - span, base_at: sim_time, high_water, ..*self };
    }

    /// Corrects the clock: it runs at the nominal rate again, and jumps forward to its highest
    /// earlier reading if it is behind that.
    pub(crate) fn correct(&mut self, sim_time: Time) {
        let base = self.read(sim_time).max(self.high_water);
        *self = Self { base, base_at: sim_time, rate: NOMINAL_RATE, high_water: base };
    }
}

fn nanos(span: Duration) -> u128 {
    span.as_nanos()
}

fn from_nanos(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).expect("a simulation is shorter than centuries"))
}
