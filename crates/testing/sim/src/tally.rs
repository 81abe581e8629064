//! Records what happens in a run: counters that show which situations it covered, a hash of its
//! events, and an optional log.

use std::collections::BTreeMap;

use units::Time;

/// Named counters for the situations that a run has covered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(BTreeMap<&'static str, u64>);

impl Tally {
    /// Increments the counter with this name.
    pub(crate) fn count(&mut self, name: &'static str) {
        self.add(name, 1);
    }

    pub(crate) fn add(&mut self, name: &'static str, times: u64) {
        *self.0.entry(name).or_default() += times;
    }

    /// Adds the counts of another tally.
    pub fn merge(&mut self, other: &Self) {
        for (name, times) in &other.0 {
            self.add(name, *times);
        }
    }

    /// All names with their counts.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(name, times)| (*name, *times))
    }
}

/// An FNV-1a hash of all events and their times. Two runs of a seed must have the same hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TraceHasher(u64);

impl TraceHasher {
    pub(crate) fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    pub(crate) fn add_u64(&mut self, number: u64) {
        self.add(&number.to_le_bytes());
    }

    pub(crate) fn finish(self) -> u64 {
        self.0
    }
}

/// The log of a run, if it was requested.
#[derive(Debug, Default)]
pub(crate) struct RunLog(Option<Vec<String>>);

impl RunLog {
    pub(crate) fn new(is_enabled: bool) -> Self {
        Self(is_enabled.then(Vec::new))
    }

    pub(crate) fn add(&mut self, now: Time, message: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.0 {
            lines.push(format!("{:>11.6} {}", now.0.as_secs_f64(), message()));
        }
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.0.unwrap_or_default()
    }
}
