//! A seeded random number generator for election timeouts.

use core::time::Duration;

/// A small pseudorandom generator (SplitMix64). It is not cryptographically secure: election
/// timeouts only need to differ between members.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator. The same seed always produces the same sequence.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a duration drawn uniformly from `[span, 2 * span)`.
    pub fn one_to_two(&mut self, span: Duration) -> Duration {
        // Clamp to half of the `u64` range, so that the sum below cannot overflow.
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX / 2).min(u64::MAX / 2);
        // The high 64 bits of the product are uniformly distributed in `[0, nanos)`.
        let extra = (u128::from(self.next()) * u128::from(nanos)) >> 64;
        Duration::from_nanos(nanos + extra as u64)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }
}
