//! Generates request IDs in etcd's format, and random numbers.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use units::NodeId;

/// The number of ID bits below the member prefix: 40 bits of milliseconds and an 8-bit counter,
/// which are incremented as one number.
const COUNTER_BITS: u32 = 48;

/// Generates request IDs that are unique in the cluster, even across restarts.
///
/// An ID consists of two bytes of the member ID, five bytes of the start time in milliseconds, and
/// a one-byte counter. A restarted member could reuse an ID only if its previous run averaged more
/// than 256 IDs per millisecond.
#[derive(Debug)]
pub struct RequestIdGenerator {
    prefix: u64,
    counter: AtomicU64,
}

impl RequestIdGenerator {
    /// Creates the generator for a member that starts at `unix_ms`.
    pub fn new(member: NodeId, unix_ms: u64) -> Self {
        Self { prefix: member.0 << COUNTER_BITS, counter: AtomicU64::new(unix_ms << 8) }
    }

    /// Creates a generator that counts up from a random number instead of the time. The member can
    /// then restart within a millisecond, or after its clock was set back.
    pub fn random(member: NodeId) -> Self {
        // The highest bit stays clear, so that the counter does not overflow.
        let counter = entropy() >> (u64::BITS - COUNTER_BITS + 1);
        Self { counter: AtomicU64::new(counter), ..Self::new(member, 0) }
    }

    /// Returns the next ID. It is never 0, which means "no ID".
    pub fn next_id(&self) -> u64 {
        loop {
            let counter = self.counter.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
            let id = self.prefix | counter & ((1 << COUNTER_BITS) - 1);
            // An ID can be 0 only if the low bits of the member ID are 0 and the counter overflows.
            if id != 0 {
                return id;
            }
        }
    }
}

/// Returns a random number, derived from the standard library's random hash map keys.
pub fn entropy() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_match_etcds_format() {
        let ids = RequestIdGenerator::new(NodeId(0xffff_ffff_ffff_1234), 0x0abb_ccdd_eeff);
        assert_eq!(ids.next_id(), 0x1234_bbcc_ddee_ff01);
        assert_eq!(ids.next_id(), 0x1234_bbcc_ddee_ff02);
    }

    #[test]
    fn random_ids_have_the_member_prefix_and_differ_between_starts() {
        let ids = [(); 3].map(|()| RequestIdGenerator::random(NodeId(0x1234)).next_id());
        assert!(ids.iter().all(|id| id >> COUNTER_BITS == 0x1234), "{ids:x?}");
        assert!(ids[0] != ids[1] && ids[1] != ids[2], "{ids:x?}");
    }

    #[test]
    fn the_counter_carries_into_the_time() {
        let ids = RequestIdGenerator::new(NodeId(1), 0xff);
        for _ in 0..0xff {
            ids.next_id();
        }
        assert_eq!(ids.next_id(), 0x0001_0000_0001_0000);
    }

    #[test]
    fn a_generator_started_a_millisecond_later_generates_higher_ids() {
        let first = RequestIdGenerator::new(NodeId(1), 5);
        let second = RequestIdGenerator::new(NodeId(1), 6);
        let last = (0..255).map(|_| first.next_id()).last();
        assert!(last < Some(second.next_id()));
    }
}
