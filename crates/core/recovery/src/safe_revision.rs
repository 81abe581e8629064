//! Chooses the revision at which a recovered cluster continues.
//!
//! A recovery can lose the newest writes. If the cluster then used their revisions again, a client
//! with a cache, such as kube-apiserver, would keep the lost keys and miss the new ones. A *safe
//! revision* is above any that a client has seen. The recovered cluster marks it as compacted,
//! which ends all watches, so that clients read again.
//!
//! All members of a restored cluster must start at the same revision. So the command that writes a
//! snapshot file chooses the safe revision, and stores it in [`BUCKET`].

/// The bucket of a snapshot file that holds a [`SafeRevision`]. etcd ignores it.
pub const BUCKET: &str = "etcdd_safe_revision";

/// The revision bump that Kubernetes recommends. Every safe revision is at least this high.
pub(crate) const BUMP_MIN: i64 = 1_000_000_000;

/// The start of 2026 in Unix time.
const EPOCH_S: i64 = 1_767_225_600;

/// No cluster writes as often as once per microsecond.
const REVISIONS_PER_SECOND: i64 = 1_000_000;

/// Returns a safe revision at the Unix time `now_s`, for a cluster that is known to have reached
/// `highest` at `highest_at_s`.
///
/// The result is the number of microseconds since 2026, so a later recovery starts higher even if
/// it knows nothing about an earlier one. If `highest` is beyond that number, because a clock is or
/// was wrong, the count starts from `highest` instead.
#[must_use]
pub fn choose(now_s: i64, highest: i64, highest_at_s: i64) -> i64 {
    let since = |time_s| now_s.saturating_sub(time_s).max(0).saturating_mul(REVISIONS_PER_SECOND);
    match since(EPOCH_S) {
        by_clock if by_clock > highest.max(BUMP_MIN) => by_clock,
        _ => highest.saturating_add(BUMP_MIN).saturating_add(since(highest_at_s)),
    }
}

/// The record in [`BUCKET`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SafeRevision {
    /// The revision of the file when the record was written.
    pub saved: i64,
    /// The revision at which a restore of the file continues.
    pub safe: i64,
}

impl SafeRevision {
    /// Returns the record's key and value.
    #[must_use]
    pub fn to_record(self) -> ([u8; 8], [u8; 8]) {
        (self.saved.to_be_bytes(), self.safe.to_be_bytes())
    }

    /// Parses the record. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_record(key: &[u8], value: &[u8]) -> Option<Self> {
        let [saved, safe] = [key, value].map(|bytes| bytes.try_into().map(i64::from_be_bytes).ok());
        Some(Self { saved: saved?, safe: safe? }).filter(|record| record.saved < record.safe)
    }

    /// Returns whether the record applies to a file at `revision`. An etcd that was restored from
    /// the file keeps the bucket, and passes it on to its own later snapshots.
    #[must_use]
    pub fn applies_to(self, revision: i64) -> bool {
        revision <= self.saved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_recovery_starts_higher_even_if_it_knows_nothing_about_an_earlier_one() {
        let day = |number: i64| EPOCH_S + number * 86_400;
        let first = choose(day(30), 10, day(20));
        let second = choose(day(30) + 1, 20, day(29));
        let third = choose(day(30) + 2, second + 5, day(30) + 1);
        let fourth = choose(day(30) + 3, 10, day(20));
        assert!([first, second, second + 5, third, fourth].is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn a_wrong_clock_still_gives_a_revision_above_the_highest() {
        assert_eq!(choose(0, 15, EPOCH_S), 15 + BUMP_MIN);
        let from_the_future = choose(EPOCH_S * 2, 10, 0);
        let [earlier, later] = [1, 2].map(|age| choose(EPOCH_S + age, from_the_future, EPOCH_S));
        assert!(from_the_future < earlier && earlier < later);
    }

    #[test]
    fn a_record_applies_only_until_the_data_changes() {
        let record = SafeRevision { saved: 7, safe: 900 };
        let (key, value) = record.to_record();
        assert_eq!(SafeRevision::from_record(&key, &value), Some(record));
        assert_eq!([7, 8].map(|revision| record.applies_to(revision)), [true, false]);
        assert_eq!(SafeRevision::from_record(&value, &key), None);
        assert_eq!(SafeRevision::from_record(&key, &value[1..]), None);
    }
}
