//! The result of running the quiet client alongside one kind of greedy client, and the targets that
//! apply to it.

use std::time::Duration;

use super::greedy::{GreedyKind, GreedyStats};
use crate::metric::{Goal, Metric};
use crate::options::Choice;
use crate::outcome::LoadOutcome;
use crate::runner::Runner;
use crate::usage::MIB;

/// The memory limit for each etcdd member.
pub(super) const LIMIT_MIB: u64 = 512;

/// A metric name for each kind of request that the quiet client sends, in sending order.
pub(super) const QUIET_REQUESTS: [&str; 4] =
    ["p99 of ranges, ms", "p99 of gets, ms", "p99 of puts, ms", "p99 of keep-alives, ms"];

/// The target: the quiet client's p99 latency must stay below this.
const P99_MAX_MS: f64 = 50.0;

/// The result for one server and one kind of greedy client.
#[derive(Debug, Default)]
pub(super) struct NeighbourResult {
    pub(super) quiet: LoadOutcome,
    /// The quiet client's results, split into the [`QUIET_REQUESTS`].
    pub(super) by_request_kind: [LoadOutcome; QUIET_REQUESTS.len()],
    pub(super) greedy: Vec<GreedyStats>,
    /// How long the greedy clients ran.
    pub(super) measured: Duration,
    /// The highest peak resident memory of any member.
    pub(super) peak_bytes: u64,
    /// Whether the members were killed for using too much memory.
    pub(super) was_killed: bool,
}

impl NeighbourResult {
    pub(super) fn report(&self, kind: GreedyKind, runner: &mut Runner) {
        let load = &kind.name();
        runner.add(load, &self.metrics(kind));
        if self.was_killed {
            let text = format!("killed for its memory after {:.1?}", self.measured);
            runner.add_note(load, &format!("{text}, which ended all waits"));
        }
        if let Some(reason) = &self.quiet.last_failure {
            runner.add_note(load, &format!("the quiet client's last error: {reason}"));
        }
        for GreedyStats { kind, rejected, last_rejection, .. } in &self.greedy {
            let (kind, Some(reason)) = (kind.name(), last_rejection) else { continue };
            runner
                .add_note(load, &format!("{rejected} refusals of {kind}, the last one: {reason}"));
        }
    }

    fn metrics(&self, kind: GreedyKind) -> Vec<Metric> {
        let [p50, Metric(name, p99, _), longest] = Metric::latencies(&self.quiet.latencies);
        let p99 = if self.quiet.responses > 0 { p99 } else { f64::INFINITY };
        // There is no absolute latency target when all kinds of greedy clients run together.
        let goal = if kind == GreedyKind::Together { Goal::Cost } else { Goal::Below(P99_MAX_MS) };
        let mut metrics = vec![p50, Metric(name, p99, goal), longest];
        // Without a greedy client, both latencies are short, and it does not matter which is lower.
        if kind != GreedyKind::Absent {
            metrics.push(Metric("p99 beside the reference's, ms", p99, Goal::BelowReference));
        }
        for (name, own) in QUIET_REQUESTS.into_iter().zip(&self.by_request_kind) {
            let p99 = Metric(name, own.latencies.quantile_ms(0.99), Goal::Cost);
            metrics.extend((own.responses > 0).then_some(p99));
        }
        metrics.push(Metric("errors", self.quiet.failed as f64, Goal::AtMost(0.0)));
        let done = |stats: &GreedyStats| {
            Metric(stats.kind.metric_name(), stats.done as f64, Goal::Neutral)
        };
        metrics.extend(self.greedy.iter().map(done));
        let rejected = self.greedy.iter().map(|stats| stats.rejected).sum::<usize>();
        metrics.push(Metric("greedy requests refused", rejected as f64, Goal::Neutral));
        let peak = self.peak_bytes as f64 / MIB;
        metrics.push(Metric("peak MiB", peak, Goal::AtMost(LIMIT_MIB as f64)));
        metrics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measurement(wait_ms: u64, peak_bytes: u64) -> NeighbourResult {
        let mut measurement = NeighbourResult { peak_bytes, ..NeighbourResult::default() };
        measurement.quiet.record(Duration::from_millis(wait_ms));
        measurement
    }

    #[test]
    fn each_goal_is_evaluated_independently() {
        let good = measurement(49, 512 << 20);
        let bad = measurement(50, (512 << 20) + 1);
        let missed = |own: &NeighbourResult, kind, reference| {
            let is_missed =
                |metric: &Metric| metric.2.is_met(reference, Some(metric.1)) == Some(false);
            own.metrics(kind)
                .into_iter()
                .filter(is_missed)
                .map(|metric| metric.0)
                .collect::<Vec<_>>()
        };
        assert!(missed(&good, GreedyKind::Puts, Some(50.0)).is_empty());
        assert_eq!(missed(&bad, GreedyKind::Puts, Some(49.0)).len(), 3);
        assert_eq!(missed(&NeighbourResult::default(), GreedyKind::Puts, None), ["p99 ms"]);
        assert_eq!(missed(&bad, GreedyKind::Together, None), ["peak MiB"]);
    }

    #[test]
    fn each_kind_of_request_has_its_own_p99() {
        let mut measurement = NeighbourResult::default();
        measurement.by_request_kind[2].record(Duration::from_millis(200));
        let mut metrics = measurement.metrics(GreedyKind::Puts);
        metrics.retain(|metric| QUIET_REQUESTS.contains(&metric.0));
        assert_eq!(metrics, [Metric("p99 of puts, ms", 200.0, Goal::Cost)]);
    }
}
