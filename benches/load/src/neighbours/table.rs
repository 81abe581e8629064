//! The result of one server beside one kind of greedy client, and its goals.

use std::time::Duration;

use super::greedy::{Kind, Tally};
use crate::outcome::Outcome;
use crate::report::readable;

/// The memory limit of each member of the tested server.
pub(super) const LIMIT_MIB: u64 = 512;

/// The kinds of the quiet client's requests, in the order in which it sends them.
pub(super) const QUIET_REQUESTS: [&str; 4] = ["ranges", "gets", "puts", "keep-alives"];

/// The quiet client's p99 must stay below this time.
const P99_MAX: Duration = Duration::from_millis(50);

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

pub(super) fn heading() -> String {
    let each = QUIET_REQUESTS.map(|name| format!("p99 of {name}, ms")).join(" | ");
    format!(
        "| neighbour | server | quiet p50, ms | p99, ms | longest, ms | {each} | errors \
         | greedy achieved | refused | peak MiB | p99 < {P99_MAX:?} | p99 < reference \
         | ≤ {LIMIT_MIB} MiB |\n|{}\n",
        "---|".repeat(12 + QUIET_REQUESTS.len())
    )
}

impl Measurement {
    /// Whether the p99 is short, whether it is below that of the reference, and whether the memory
    /// is within the limit. The first is `None` beside all kinds together, for which no time is
    /// promised. The second is `None` without a reference.
    pub(super) fn goals(&self, kind: Kind, reference: Option<&Self>) -> [Option<bool>; 3] {
        let p99 = self.quiet.latencies.quantile(0.99);
        [
            (kind != Kind::Together).then_some(self.quiet.answered > 0 && p99 < P99_MAX),
            reference.map(|reference| p99 < reference.quiet.latencies.quantile(0.99)),
            Some(self.peak_bytes <= LIMIT_MIB << 20),
        ]
    }

    pub(super) fn line(&self, kind: Kind, server: &str, goals: [Option<bool>; 3]) -> String {
        let times = [0.5, 0.99, 1.0].map(|share| self.quiet.latencies.quantile_ms(share));
        let times = times.map(|time| readable(Some(time))).join(" | ");
        let p99 = |own: &Outcome| (own.answered > 0).then(|| own.latencies.quantile_ms(0.99));
        let each = self.of_each.each_ref().map(p99).map(readable).join(" | ");
        let achieved = |tally: &Tally| format!("{} {}", tally.done, tally.kind.unit());
        let achieved = self.greedy.iter().map(achieved).collect::<Vec<_>>().join(", ");
        let refused: usize = self.greedy.iter().map(|tally| tally.refused).sum();
        let word = |is_met: bool| if is_met { "yes" } else { "NO" };
        let goals = goals.map(|goal| goal.map_or("", word)).join(" | ");
        let (kind, errors, peak) = (kind.name(), self.quiet.failed, self.peak_bytes >> 20);
        format!(
            "| {kind} | {server} | {times} | {each} | {errors} | {achieved} | {refused} | {peak} \
             | {goals} |\n"
        )
    }

    /// The facts that do not fit into the table.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.was_killed {
            let time = self.measured;
            notes.push(format!("killed for its memory after {time:.1?}, which ended all waits"));
        }
        if let Some(reason) = &self.quiet.failure {
            notes.push(format!("the quiet client's last error: {reason}"));
        }
        for tally in &self.greedy {
            if let Some(reason) = &tally.refusal {
                let (kind, refused) = (tally.kind.name(), tally.refused);
                notes.push(format!("{refused} refusals of {kind}, the last one with: {reason}"));
            }
        }
        notes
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
        assert_eq!(good.goals(Kind::Puts, Some(&bad)), [Some(true); 3]);
        assert_eq!(bad.goals(Kind::Puts, Some(&good)), [Some(false); 3]);
        assert_eq!(Measurement::default().goals(Kind::Puts, None), [Some(false), None, Some(true)]);
        assert_eq!(bad.goals(Kind::Together, None), [None, None, Some(false)]);
    }

    #[test]
    fn each_kind_of_request_has_its_own_p99() {
        let mut measurement = Measurement::default();
        measurement.of_each[2].note(Duration::from_millis(200));
        let line = measurement.line(Kind::Puts, "a", [None; 3]);
        assert!(line.contains("| – | – | 200 | – | 0 |"), "{line}");
    }

    #[test]
    fn a_line_has_the_columns_of_the_heading() {
        let line = measurement(1, 3 << 20).line(Kind::Puts, "a", [Some(true), None, Some(false)]);
        assert!(line.ends_with("| 3 | yes |  | NO |\n"), "{line}");
        let columns = line.matches('|').count();
        assert!(heading().lines().all(|heading| heading.matches('|').count() == columns));
    }
}
