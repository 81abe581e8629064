//! Measures the key count and total size of a range. The store tracks key counts but not sizes, so
//! the size of a large range is estimated from a sample.

use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow};

use backend::{Direction, Fault, Projection};
use units::Revision;

use crate::interval::Interval;
use crate::reader::{Reader, Walk};

/// The sample size. The standard error of the sample mean is one sixteenth of the standard
/// deviation of the record sizes.
const SAMPLE_KEYS: u64 = 256;

/// Up to this many keys, reading all of them costs about as much as taking a sample.
const EXACT_KEYS_MAX: u64 = 1_000;

/// The size of an interval at one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The exact number of keys.
    pub keys: u64,
    /// The total length of the keys and their values.
    pub bytes: u64,
    /// Whether `bytes` is estimated from a sample.
    pub estimated: bool,
}

impl Reader<'_> {
    /// Measures an interval at a [resolved](Self::resolve) revision.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn usage(&self, interval: &Interval, at: Revision) -> Result<Usage, Fault> {
        let keys = self.count(interval, at)?;
        let sample = if keys > EXACT_KEYS_MAX { self.sample(interval, at)? } else { Vec::new() };
        let sampled = sample.len() as u64;
        let mut bytes = 0;
        // Measure exactly if there is no usable sample: the interval is small, or most of its keys
        // were created or deleted after `at`.
        if sampled < SAMPLE_KEYS / 2 {
            self.scan(interval, at, ascending(Projection::Records), &mut |scanned| {
                bytes += (scanned.key().len() + scanned.value().len()) as u64;
                ControlFlow::Continue(())
            })?;
            return Ok(Usage { keys, bytes, estimated: false });
        }
        for key in sample {
            let value_len = self.get(&key, at)?.map_or(0, |record| record.value().len());
            bytes += (key.len() + value_len) as u64;
        }
        Ok(Usage { keys, bytes: bytes.saturating_mul(keys) / sampled, estimated: true })
    }

    /// Samples keys that are evenly spread over the interval. A key's *rank* is its index within
    /// the interval. The fences hold the newest key counts, so only the blocks that contain a
    /// sampled rank are scanned.
    pub(crate) fn sample(&self, interval: &Interval, at: Revision) -> Result<Vec<Vec<u8>>, Fault> {
        let fences = &self.store.fences;
        let mut sample_ranks = sample_ranks(self.count(interval, self.newest())?).peekable();
        let first = fences.block(interval.start());
        let mut keys_before_start =
            self.count_block_start(&first, Bound::Excluded(&interval.start()[..]))?;
        let mut next_block = Some(first);
        let mut end_rank = 0;
        let mut sample = Vec::new();
        while let (Some(block), Some(&wanted_rank)) = (next_block, sample_ranks.peek()) {
            let mut rank = end_rank;
            end_rank += block.live - core::mem::take(&mut keys_before_start);
            next_block = fences.next_block(&block);
            if wanted_rank >= end_rank {
                continue;
            }
            let rest = interval.from(block.start.max(interval.start()).clone());
            self.scan(&rest, at, ascending(Projection::Keys), &mut |scanned| {
                if sample_ranks.next_if(|wanted_rank| *wanted_rank <= rank).is_some() {
                    sample.push(scanned.key().to_vec());
                }
                rank += 1;
                match sample_ranks.peek() {
                    Some(wanted_rank) if *wanted_rank < end_rank => ControlFlow::Continue(()),
                    _ => ControlFlow::Break(()),
                }
            })?;
            // Skip the ranks that the scan did not reach, because there were fewer keys at `at`.
            while sample_ranks.next_if(|wanted_rank| *wanted_rank < end_rank).is_some() {}
        }
        Ok(sample)
    }
}

fn ascending(projection: Projection) -> Walk {
    Walk { order: Direction::Ascending, projection, ahead: SAMPLE_KEYS as usize }
}

/// Returns the ranks of the keys to sample: one from each of [`SAMPLE_KEYS`] equal strata. The
/// offset within a stratum varies, because sizes are often periodic, as in `1/data`, `1/owner`,
/// `2/data`.
pub(crate) fn sample_ranks(key_count: u64) -> impl Iterator<Item = u64> {
    /// 2⁶⁴ divided by the golden ratio. Multiplying by it scatters small numbers.
    const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;
    (0..SAMPLE_KEYS).filter_map(move |stratum| {
        let [start, end] = [stratum, stratum + 1].map(|stratum| stratum * key_count / SAMPLE_KEYS);
        Some(start + (stratum.pow(3).wrapping_mul(SCATTER) >> 32).checked_rem(end - start)?)
    })
}
