//! The errors of calls and the delays of watchers after a fault, with their targets.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use nemesis::GoCall;

use crate::failover::history::Errors;
use crate::figure::{Figure, Goal};
use crate::runner::Runner;

/// Half of the calls write, so about ten writes begin within [`LAG_MAX`].
pub(super) const PER_SECOND: u32 = 20;

/// With this many, each member has watchers of both kinds.
pub(super) const WATCHERS: usize = 10;

/// Calls count if they begin at most this long after the fault. It exceeds etcd's request timeout.
pub(super) const COUNTED: Duration = Duration::from_secs(8);

/// A watcher is current while it has a write that began at most this long ago.
pub(super) const LAG_MAX: Duration = Duration::from_secs(1);

/// No call may fail that begins this long after the fault, or later.
const GRACE: Duration = Duration::from_millis(2_500);

/// The seconds after the fault from which all watchers must be current.
const CURRENT: Goal = Goal::AtMost(3.0);

/// The result of a round. Times count from the fault.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The errors of calls that began before the end of [`GRACE`], and of the others.
    early: Vec<String>,
    late: Vec<String>,
    late_calls: usize,
    /// From when all watchers stay current; the end of the round if one is behind then.
    current: Duration,
    behind: usize,
    /// When the first watcher got `no leader`.
    no_leader: Option<Duration>,
    /// A guarantee of watches that was broken, or a write that was applied twice.
    pub(super) violation: Option<String>,
}

/// The time since 1970, which the Go program records too.
pub(super) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Targets apply to sums and to the worst round, because a median would hide a miss.
pub(super) fn figures(rounds: &[Seen]) -> Vec<Figure> {
    let Some(worst) = rounds.iter().map(|seen| seen.current).max() else { return Vec::new() };
    let sum = |of: fn(&Seen) -> usize| rounds.iter().map(of).sum::<usize>() as f64;
    vec![
        Figure("calls from 2.5 s on", sum(|seen| seen.late_calls), Goal::Neutral),
        Figure("errors from 2.5 s on", sum(|seen| seen.late.len()), Goal::AtMost(0.0)),
        Figure("earlier errors", sum(|seen| seen.early.len()), Goal::Cost),
        Figure("watchers current in the worst round, s", worst.as_secs_f64(), CURRENT),
        Figure("watchers behind at the end", sum(|seen| seen.behind), Goal::Cost),
    ]
}

pub(super) fn figures_of_one_endpoint(rounds: &[Seen]) -> Vec<Figure> {
    let errors = rounds.iter().map(|seen| seen.early.len() + seen.late.len()).reduce(|a, b| a + b);
    let mut figures = Vec::from_iter(errors.map(|sum| Figure("errors", sum as f64, Goal::Cost)));
    for seen in rounds {
        let no_leader = seen.no_leader.map(|time| time.as_secs_f64());
        figures.extend(no_leader.map(|time| Figure("`no leader`, s", time, Goal::Neutral)));
        figures.push(Figure("watchers current, s", seen.current.as_secs_f64(), Goal::Cost));
    }
    figures
}

/// Adds the texts of errors as notes. A violation by the tested server is a failure.
pub(super) fn report_errors(rounds: &[Seen], load: &str, runner: &mut Runner) {
    let mut errors = Errors::new();
    for text in rounds.iter().flat_map(|seen| seen.early.iter().chain(&seen.late)) {
        *errors.entry(text.clone()).or_default() += 1;
    }
    for (text, count) in errors {
        runner.note(load, &format!("{count} × {text}"));
    }
    let add = if runner.is_tested() { Runner::fail } else { Runner::note };
    rounds.iter().flat_map(|seen| &seen.violation).for_each(|text| add(runner, load, text));
}

impl Seen {
    /// Evaluates calls and events, which are in the order of their ends.
    pub(super) fn new(calls: &[GoCall], fault: Duration, end: Duration) -> Self {
        let mut seen = Self::default();
        // For each watcher, when the newest write began that it has received.
        let mut newest = [fault; WATCHERS];
        for call in calls {
            let ended = call.began + call.latency;
            let Some(since_fault) = ended.checked_sub(fault) else { continue };
            match (call.watcher, &call.error) {
                (Some(watcher), None) => {
                    if ended > newest[watcher] + LAG_MAX {
                        seen.current = since_fault;
                    }
                    newest[watcher] = newest[watcher].max(call.began);
                }
                (Some(_), Some(error)) if error.contains("no leader") => {
                    seen.no_leader.get_or_insert(since_fault);
                }
                (None, error) if call.began < fault + GRACE => seen.early.extend(error.clone()),
                (None, error) if call.began <= fault + COUNTED => {
                    seen.late_calls += 1;
                    seen.late.extend(error.clone());
                }
                _ => {}
            }
        }
        seen.behind = newest.into_iter().filter(|&began| began + LAG_MAX < end).count();
        if seen.behind > 0 {
            seen.current = end - fault;
        }
        seen
    }
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (early, late, current) = (self.early.len(), self.late.len(), self.current);
        write!(f, "{early} early and {late} late errors; watchers behind until {current:.2?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(watcher: Option<usize>, began_ms: u64, ended_ms: u64, error: Option<&str>) -> GoCall {
        let [began, latency] = [began_ms, ended_ms - began_ms].map(Duration::from_millis);
        GoCall { watcher, began, latency, error: error.map(str::to_owned) }
    }

    #[test]
    fn an_error_counts_by_the_beginning_of_its_call() {
        let calls = [(0, 900), (900, 5_900), (3_499, 8_499), (3_500, 8_500), (9_001, 9_002)];
        let calls = calls.map(|(began, ended)| call(None, began, ended, Some("timeout")));
        let seen = Seen::new(&calls, Duration::from_secs(1), Duration::from_secs(14));
        assert_eq!((seen.early.len(), seen.late.len(), seen.late_calls), (2, 1, 1));
    }

    #[test]
    fn a_watcher_is_current_while_it_has_a_recent_write() {
        let mut calls = Vec::new();
        // The last write is slow itself, which does not put a watcher behind.
        for (began, ended) in [(100, 2_000), (1_900, 2_100), (2_500, 2_600), (200, 2_900)] {
            calls.extend((0..WATCHERS).map(|number| call(Some(number), began, ended, None)));
        }
        let until = |end| Seen::new(&calls, Duration::ZERO, Duration::from_secs(end));
        assert_eq!((until(3).current.as_millis(), until(3).behind), (2_100, 0));
        assert_eq!((until(4).current.as_millis(), until(4).behind), (4_000, WATCHERS));
    }
}
