//! The result of one server beside one kind of greedy client, and its goals.

use std::time::Duration;

use super::greedy::{Kind, Tally};
use crate::figure::{Figure, Goal};
use crate::options::Choice;
use crate::outcome::Outcome;
use crate::runner::Runner;
use crate::usage::MIB;

/// The memory limit of each member of the tested server.
pub(super) const LIMIT_MIB: u64 = 512;

/// A figure for each kind of the quiet client's requests, in the order in which it sends them.
pub(super) const QUIET_REQUESTS: [&str; 4] =
    ["p99 of ranges, ms", "p99 of gets, ms", "p99 of puts, ms", "p99 of keep-alives, ms"];

/// The quiet client's p99 must stay below this time.
const P99_MAX_MS: f64 = 50.0;

/// The result of one server beside one kind of greedy client.
#[derive(Debug, Default)]
pub(super) struct Measurement {
    pub(super) quiet: Outcome,
    /// The same requests, divided into the [`QUIET_REQUESTS`].
    pub(super) of_each: [Outcome; QUIET_REQUESTS.len()],
    pub(super) greedy: Vec<Tally>,
    /// How long the greedy clients have run.
    pub(super) measured: Duration,
    /// The most resident memory of one member since its start.
    pub(super) peak_bytes: u64,
    /// Whether the members were killed because of their memory.
    pub(super) was_killed: bool,
}

impl Measurement {
    pub(super) fn report(&self, kind: Kind, runner: &mut Runner) {
        let load = &kind.name();
        runner.add(load, &self.figures(kind));
        if self.was_killed {
            let text = format!("killed for its memory after {:.1?}", self.measured);
            runner.note(load, &format!("{text}, which ended all waits"));
        }
        if let Some(reason) = &self.quiet.failure {
            runner.note(load, &format!("the quiet client's last error: {reason}"));
        }
        for Tally { kind, refused, refusal, .. } in &self.greedy {
            let (kind, Some(reason)) = (kind.name(), refusal) else { continue };
            runner.note(load, &format!("{refused} refusals of {kind}, the last one: {reason}"));
        }
    }

    fn figures(&self, kind: Kind) -> Vec<Figure> {
        let [p50, Figure(name, p99, _), longest] = Figure::latencies(&self.quiet.latencies);
        let p99 = if self.quiet.answered > 0 { p99 } else { f64::INFINITY };
        // No time is promised beside all kinds together.
        let goal = if kind == Kind::Together { Goal::Cost } else { Goal::Below(P99_MAX_MS) };
        let mut figures = vec![p50, Figure(name, p99, goal), longest];
        // Without a greedy client, the order of two short latencies says nothing.
        if kind != Kind::Absent {
            figures.push(Figure("p99 beside the reference's, ms", p99, Goal::BelowReference));
        }
        for (name, own) in QUIET_REQUESTS.into_iter().zip(&self.of_each) {
            let p99 = Figure(name, own.latencies.quantile_ms(0.99), Goal::Cost);
            figures.extend((own.answered > 0).then_some(p99));
        }
        figures.push(Figure("errors", self.quiet.failed as f64, Goal::AtMost(0.0)));
        let done = |tally: &Tally| Figure(tally.kind.unit(), tally.done as f64, Goal::Neutral);
        figures.extend(self.greedy.iter().map(done));
        let refused = self.greedy.iter().map(|tally| tally.refused).sum::<usize>();
        figures.push(Figure("greedy requests refused", refused as f64, Goal::Neutral));
        let peak = self.peak_bytes as f64 / MIB;
        figures.push(Figure("peak MiB", peak, Goal::AtMost(LIMIT_MIB as f64)));
        figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measurement(wait_ms: u64, peak_bytes: u64) -> Measurement {
        let mut measurement = Measurement { peak_bytes, ..Measurement::default() };
        measurement.quiet.note(Duration::from_millis(wait_ms));
        measurement
    }

    #[test]
    fn each_goal_is_judged_alone() {
        let (good, bad) = (measurement(49, 512 << 20), measurement(50, (512 << 20) + 1));
        let missed = |own: &Measurement, kind, reference| {
            let is_missed =
                |figure: &Figure| figure.2.is_met(reference, Some(figure.1)) == Some(false);
            own.figures(kind)
                .into_iter()
                .filter(is_missed)
                .map(|figure| figure.0)
                .collect::<Vec<_>>()
        };
        assert!(missed(&good, Kind::Puts, Some(50.0)).is_empty());
        assert_eq!(missed(&bad, Kind::Puts, Some(49.0)).len(), 3);
        assert_eq!(missed(&Measurement::default(), Kind::Puts, None), ["p99 ms"]);
        assert_eq!(missed(&bad, Kind::Together, None), ["peak MiB"]);
    }

    #[test]
    fn each_kind_of_request_has_its_own_p99() {
        let mut measurement = Measurement::default();
        measurement.of_each[2].note(Duration::from_millis(200));
        let mut figures = measurement.figures(Kind::Puts);
        figures.retain(|figure| QUIET_REQUESTS.contains(&figure.0));
        assert_eq!(figures, [Figure("p99 of puts, ms", 200.0, Goal::Cost)]);
    }
}
