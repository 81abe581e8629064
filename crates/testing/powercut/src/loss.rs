//! Turns a seed into decisions about which unsynced changes survive a power cut.

use fastrand::Rng;

/// The seed of a power cut that loses everything that was not synced.
pub const LOSE_ALL: u64 = 0;
/// The seed of a power cut that keeps all directory changes, and loses all unsynced file content.
pub const KEEP_NAMES: u64 = 1;
/// The seed that stands for a killed process instead of a power cut. Nothing is lost, but unsynced
/// data stays unsynced, so the next power cut can lose it.
pub const KILL_ONLY: u64 = u64::MAX;

/// Makes the random decisions of one power cut.
pub(crate) struct LossModel {
    random: Rng,
    /// The probability that a directory change survives.
    names: f32,
    /// The possible probabilities that a page survives. One of them is chosen for each file.
    pages: &'static [f32],
}

impl LossModel {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let (names, pages): (_, &[_]) = match seed {
            LOSE_ALL => (0.0, &[0.0]),
            KEEP_NAMES => (1.0, &[0.0]),
            _ => ([0.2, 0.5, 0.8, 1.0][random.usize(..4)], &[0.0, 0.5, 0.9, 1.0]),
        };
        Self { random, names, pages }
    }

    pub(crate) fn keeps_name(&mut self) -> bool {
        self.happens(self.names)
    }

    /// Chooses the probability that a page of the next file survives.
    pub(crate) fn page_survival_rate(&mut self) -> f32 {
        self.pages[self.random.usize(..self.pages.len())]
    }

    pub(crate) fn happens(&mut self, probability: f32) -> bool {
        self.random.f32() < probability
    }

    /// Chooses how many changes survive out of `changes` that must persist in order.
    pub(crate) fn surviving_prefix(&mut self, changes: usize) -> usize {
        if self.random.bool() { changes } else { self.random.usize(..=changes) }
    }
}
