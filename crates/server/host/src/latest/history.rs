//! When the leader has changed, and since when members are learners. `etcdctl doctor` reads both
//! from one page of metrics, without a monitoring system that remembers earlier pages.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use metrics::Page;
use units::NodeId;

/// How long a change of leader counts as recent. The help text of the metric names this period.
const RECENT_WINDOW: Duration = Duration::from_secs(60 * 60);

/// The most changes of leader that are kept. A few in an hour are a problem already.
const CHANGES_MAX: usize = 1_000;

/// What this process has seen since its start.
#[derive(Debug, Default)]
pub(super) struct ClusterHistory {
    /// The times of the last changes of leader, the oldest first.
    leader_changes: VecDeque<Instant>,
    /// When each learner became known.
    learners: BTreeMap<NodeId, Instant>,
}

impl ClusterHistory {
    pub(super) fn note_leader_change(&mut self, now: Instant) {
        if self.leader_changes.len() == CHANGES_MAX {
            self.leader_changes.pop_front();
        }
        self.leader_changes.push_back(now);
    }

    /// Replaces the learners. A member that remains a learner keeps its time.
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
        let (mut history, start) = (ClusterHistory::default(), Instant::now());
        history.note_leader_change(start);
        history.note_leader_change(start + RECENT_WINDOW / 2);
        assert_eq!(samples(&history, start + RECENT_WINDOW / 2), ["etcdd_recent_leader_changes 2"]);
        assert_eq!(samples(&history, start + RECENT_WINDOW), ["etcdd_recent_leader_changes 1"]);
    }

    #[test]
    fn a_learner_keeps_its_start_time_until_it_is_promoted() {
        let (mut history, start) = (ClusterHistory::default(), Instant::now());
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
