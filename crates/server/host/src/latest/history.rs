//! Tracks recent leader changes, and how long each learner has been a learner. Both are exported as
//! metrics, so that `etcdctl doctor` can read them from a single scrape, without a monitoring
//! system that stores time series.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use metrics::Page;
use units::NodeId;

/// How long a leader change counts as recent. The metric's help text states this period.
const RECENT_WINDOW: Duration = Duration::from_secs(60 * 60);

/// The maximum number of leader changes that are retained. Even a few per hour indicate a problem.
const CHANGES_MAX: usize = 1_000;

/// The leader changes and learners that this process has seen since startup.
#[derive(Debug, Default)]
pub(super) struct ClusterHistory {
    /// The times of the most recent leader changes, oldest first.
    leader_changes: VecDeque<Instant>,
    /// When this member first saw each learner.
    learners: BTreeMap<NodeId, Instant>,
}

impl ClusterHistory {
    pub(super) fn note_leader_change(&mut self, now: Instant) {
        if self.leader_changes.len() == CHANGES_MAX {
            self.leader_changes.pop_front();
        }
        self.leader_changes.push_back(now);
    }

    /// Replaces the set of learners. A member that remains a learner keeps its start time.
    pub(super) fn set_learners(&mut self, now: Instant, learners: &[NodeId]) {
        self.learners.retain(|id, _| learners.contains(id));
        for id in learners {
            self.learners.entry(*id).or_insert(now);
        }
    }

    pub(super) fn add_metrics(&self, now: Instant, page: &mut Page) {
        let recent =
            self.leader_changes.iter().filter(|at| now.duration_since(**at) < RECENT_WINDOW);
        page.add("etcdd_recent_leader_changes", &[], recent.count());
        for (id, since) in &self.learners {
            let seconds = now.duration_since(*since).as_secs_f64();
            page.add("etcdd_learner_seconds", &[("member", &id.to_string())], seconds);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(history: &ClusterHistory, now: Instant) -> Vec<String> {
        let mut page = Page::default();
        history.add_metrics(now, &mut page);
        let page = page.finish();
        page.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn a_leader_change_counts_as_recent_for_an_hour() {
        let mut history = ClusterHistory::default();
        let start = Instant::now();
        history.note_leader_change(start);
        history.note_leader_change(start + RECENT_WINDOW / 2);
        assert_eq!(samples(&history, start + RECENT_WINDOW / 2), ["etcdd_recent_leader_changes 2"]);
        assert_eq!(samples(&history, start + RECENT_WINDOW), ["etcdd_recent_leader_changes 1"]);
    }

    #[test]
    fn a_learner_keeps_its_start_time_until_it_is_promoted() {
        let mut history = ClusterHistory::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        history.set_learners(start, &[NodeId(0xa), NodeId(0xb)]);
        history.set_learners(after(5), &[NodeId(0xb), NodeId(0xc)]);
        let expected = [
            r#"etcdd_learner_seconds{member="b"} 7"#,
            r#"etcdd_learner_seconds{member="c"} 2"#,
            "etcdd_recent_leader_changes 0",
        ];
        assert_eq!(samples(&history, after(7)), expected);
    }
}
