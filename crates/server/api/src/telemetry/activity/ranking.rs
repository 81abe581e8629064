//! Sums traffic by name (a key prefix or a client) in bounded memory.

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
    named: HashMap<Vec<u8>, Traffic>,
    others: Traffic,
}

impl TrafficRanking {
    pub(super) fn add(&mut self, name: &[u8], traffic: Traffic) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        if let Some(sum) = self.named.get_mut(name) {
            *sum += traffic;
            return;
        }
        if self.named.len() == NAMES_MAX {
            self.evict();
        }
        self.named.insert(name.to_vec(), traffic);
    }

    pub(super) fn into_sources(self) -> Vec<Source> {
        let others = (self.others != Traffic::default()).then_some((Vec::new(), self.others));
        let all = self.named.into_iter().chain(others);
        all.map(|(name, traffic)| Source { name: name.into(), traffic: Some(traffic) }).collect()
    }

    fn evict(&mut self) {
        let mut rest: Vec<_> = self.named.drain().collect();
        let measures: [fn(&Traffic) -> u64; 3] =
            [|traffic| traffic.requests, Traffic::bytes, |traffic| traffic.watchers];
        for measure in measures {
            rest.select_nth_unstable_by_key(RETAINED_PER_MEASURE, |(_, traffic)| {
                Reverse(measure(traffic))
            });
            self.named.extend(rest.drain(..RETAINED_PER_MEASURE));
        }
        for (_, traffic) in rest {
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
            assert!(ranking.named.len() <= NAMES_MAX);
        }
        assert_eq!(ranking.named[&[b'x'; NAME_BYTES_MAX][..]], sent(9_999));
        assert_eq!(ranking.named[&b"late"[..]].requests, 1_000);
        let requests = ranking.into_sources().into_iter().map(|one| one.traffic.unwrap().requests);
        assert_eq!(requests.sum::<u64>(), 21_000);
    }
}
