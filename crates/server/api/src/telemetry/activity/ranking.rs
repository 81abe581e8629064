//! Sums traffic by name (a key prefix or a client) for `etcdctl top`. To bound its memory, a full
//! ranking evicts the names with the least traffic.

use std::cmp::Reverse;
use std::collections::HashMap;

use proto::inspectpb::{Source, Traffic};

/// The maximum number of names in a ranking. With [`NAME_BYTES_MAX`], a ranking takes less than 1
/// MB.
const NAMES_MAX: usize = 2_048;
/// Longer names are truncated. They would not fit on a terminal line anyway.
const NAME_BYTES_MAX: usize = 256;
/// How many top names an eviction retains for each measure: requests, bytes and watchers. This
/// frees more than half of a full ranking.
const RETAINED_PER_MEASURE: usize = 256;

/// Keeps the names with the most traffic, and the sum of all others.
#[derive(Default)]
pub(super) struct TrafficRanking {
    by_name: HashMap<Vec<u8>, Traffic>,
    others: Traffic,
}

impl TrafficRanking {
    pub(super) fn add(&mut self, name: &[u8], traffic: Traffic) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        if let Some(sum) = self.by_name.get_mut(name) {
            *sum += traffic;
            return;
        }
        if self.by_name.len() == NAMES_MAX {
            self.evict();
        }
        self.by_name.insert(name.to_vec(), traffic);
    }

    /// Returns one entry per name. The sum of the evicted names is an extra entry with an empty
    /// name.
    pub(super) fn into_sources(self) -> Vec<Source> {
        let others = (self.others != Traffic::default()).then_some((Vec::new(), self.others));
        let all = self.by_name.into_iter().chain(others);
        all.map(|(name, traffic)| Source { name: name.into(), traffic: Some(traffic) }).collect()
    }

    /// Keeps the top names by each measure, and adds the traffic of the remaining names to
    /// `others`.
    fn evict(&mut self) {
        let mut candidates: Vec<_> = self.by_name.drain().collect();
        let measures: [fn(&Traffic) -> u64; 3] =
            [|traffic| traffic.requests, Traffic::bytes, |traffic| traffic.watchers];
        for measure in measures {
            candidates.select_nth_unstable_by_key(RETAINED_PER_MEASURE, |(_, traffic)| {
                Reverse(measure(traffic))
            });
            self.by_name.extend(candidates.drain(..RETAINED_PER_MEASURE));
        }
        for (_, traffic) in candidates {
            self.others += traffic;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::activity::{received, sent};

    #[test]
    fn a_flood_of_names_evicts_no_busy_name_and_loses_no_traffic() {
        let mut ranking = TrafficRanking::default();
        ranking.add(&[b'x'; 1_000], sent(9_999));
        for number in 0..20_000_u32 {
            ranking.add(&number.to_be_bytes(), received(10));
            if number >= 10_000 && number % 10 == 0 {
                ranking.add(b"late", received(0));
            }
            assert!(ranking.by_name.len() <= NAMES_MAX);
        }
        assert_eq!(ranking.by_name[&[b'x'; NAME_BYTES_MAX][..]], sent(9_999));
        assert_eq!(ranking.by_name[&b"late"[..]].requests, 1_000);
        let requests =
            ranking.into_sources().into_iter().map(|source| source.traffic.unwrap().requests);
        assert_eq!(requests.sum::<u64>(), 21_000);
    }
}
