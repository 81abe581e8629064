//! Evaluates a round of `failover --libraries`: which calls failed after the fault, how long
//! watchers lagged behind, and whether the targets were met.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use nemesis::GoCall;

use crate::failover::history::ErrorCounts;
use crate::metric::{Goal, Metric};
use crate::runner::Runner;

/// The call rate. Half of the calls are writes, so about ten writes start within [`LAG_MAX`].
pub(super) const PER_SECOND: u32 = 20;

/// With this many watchers, each member has one that requires a leader and one that does not.
pub(super) const WATCHERS: usize = 10;

/// Only calls that start within this time after the fault are counted. It is longer than etcd's
/// request timeout.
pub(super) const COUNTING_WINDOW: Duration = Duration::from_secs(8);

/// A watcher is caught up if it has received a write that started at most this long ago.
pub(super) const LAG_MAX: Duration = Duration::from_secs(1);

/// Calls that start this long after the fault, or later, must not fail.
const GRACE: Duration = Duration::from_millis(2_500);

/// All watchers must have caught up within this many seconds of the fault.
const CATCH_UP_GOAL: Goal = Goal::AtMost(3.0);

/// The result of one round. Times are relative to the fault.
#[derive(Debug, Default)]
pub(super) struct LibraryImpact {
    /// The errors of calls that started within [`GRACE`], and of calls that started later.
    early_errors: Vec<String>,
    late_errors: Vec<String>,
    late_calls: usize,
    /// The time from which all watchers stay caught up, or the end of the round if one is still
    /// behind.
    caught_up_at: Duration,
    watchers_behind: usize,
    /// When a watcher first received a `no leader` error.
    no_leader: Option<Duration>,
    /// Describes a violated watch guarantee, or a write that was applied twice.
    pub(super) violation: Option<String>,
}

/// Returns the time since the Unix epoch, which is also the Go client's clock.
pub(super) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns the metrics of several rounds. Targets apply to totals and to the worst round, because a
/// median would hide a missed target.
pub(super) fn metrics(rounds: &[LibraryImpact]) -> Vec<Metric> {
    let Some(worst) = rounds.iter().map(|impact| impact.caught_up_at).max() else {
        return Vec::new();
    };
    let sum = |of: fn(&LibraryImpact) -> usize| rounds.iter().map(of).sum::<usize>() as f64;
    vec![
        Metric("calls from 2.5 s on", sum(|impact| impact.late_calls), Goal::Neutral),
        Metric("errors from 2.5 s on", sum(|impact| impact.late_errors.len()), Goal::AtMost(0.0)),
        Metric("earlier errors", sum(|impact| impact.early_errors.len()), Goal::Cost),
        Metric("watchers current in the worst round, s", worst.as_secs_f64(), CATCH_UP_GOAL),
        Metric("watchers behind at the end", sum(|impact| impact.watchers_behind), Goal::Cost),
    ]
}

pub(super) fn one_endpoint_metrics(rounds: &[LibraryImpact]) -> Vec<Metric> {
    let errors = rounds
        .iter()
        .map(|impact| impact.early_errors.len() + impact.late_errors.len())
        .reduce(|a, b| a + b);
    let mut metrics = Vec::from_iter(errors.map(|sum| Metric("errors", sum as f64, Goal::Cost)));
    for impact in rounds {
        let no_leader = impact.no_leader.map(|time| time.as_secs_f64());
        metrics.extend(no_leader.map(|time| Metric("`no leader`, s", time, Goal::Neutral)));
        metrics.push(Metric("watchers current, s", impact.caught_up_at.as_secs_f64(), Goal::Cost));
    }
    metrics
}

/// Adds the error messages to the report as notes. A violation by the server under test counts as a
/// failure.
pub(super) fn report_errors(rounds: &[LibraryImpact], load: &str, runner: &mut Runner) {
    let mut errors = ErrorCounts::new();
    for text in
        rounds.iter().flat_map(|impact| impact.early_errors.iter().chain(&impact.late_errors))
    {
        *errors.entry(text.clone()).or_default() += 1;
    }
    for (text, count) in errors {
        runner.add_note(load, &format!("{count} × {text}"));
    }
    let add = if runner.is_tested() { Runner::add_failure } else { Runner::add_note };
    rounds.iter().flat_map(|impact| &impact.violation).for_each(|text| add(runner, load, text));
}

impl LibraryImpact {
    /// Evaluates the calls and watch events of a round, which must be sorted by completion time.
    pub(super) fn new(calls: &[GoCall], fault: Duration, end: Duration) -> Self {
        let mut impact = Self::default();
        // For each watcher, the start time of the newest write that it has received.
        let mut newest = [fault; WATCHERS];
        for call in calls {
            let ended = call.started_at + call.latency;
            let Some(since_fault) = ended.checked_sub(fault) else { continue };
            match (call.watcher, &call.error) {
                (Some(watcher), None) => {
                    if ended > newest[watcher] + LAG_MAX {
                        impact.caught_up_at = since_fault;
                    }
                    newest[watcher] = newest[watcher].max(call.started_at);
                }
                (Some(_), Some(error)) if error.contains("no leader") => {
                    impact.no_leader.get_or_insert(since_fault);
                }
                (None, error) if call.started_at < fault + GRACE => {
                    impact.early_errors.extend(error.clone())
                }
                (None, error) if call.started_at <= fault + COUNTING_WINDOW => {
                    impact.late_calls += 1;
                    impact.late_errors.extend(error.clone());
                }
                _ => {}
            }
        }
        impact.watchers_behind =
            newest.into_iter().filter(|&started_at| started_at + LAG_MAX < end).count();
        if impact.watchers_behind > 0 {
            impact.caught_up_at = end - fault;
        }
        impact
    }
}

impl fmt::Display for LibraryImpact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let early_errors = self.early_errors.len();
        let late_errors = self.late_errors.len();
        let caught_up_at = self.caught_up_at;
        write!(
            f,
            "{early_errors} early and {late_errors} late errors; watchers behind until \
             {caught_up_at:.2?}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(watcher: Option<usize>, began_ms: u64, ended_ms: u64, error: Option<&str>) -> GoCall {
        let [started_at, latency] = [began_ms, ended_ms - began_ms].map(Duration::from_millis);
        GoCall { watcher, started_at, latency, error: error.map(str::to_owned) }
    }

    #[test]
    fn an_error_is_classified_by_the_start_time_of_its_call() {
        let calls = [(0, 900), (900, 5_900), (3_499, 8_499), (3_500, 8_500), (9_001, 9_002)];
        let calls = calls.map(|(started_at, ended)| call(None, started_at, ended, Some("timeout")));
        let impact = LibraryImpact::new(&calls, Duration::from_secs(1), Duration::from_secs(14));
        assert_eq!(
            (impact.early_errors.len(), impact.late_errors.len(), impact.late_calls),
            (2, 1, 1)
        );
    }

    #[test]
    fn a_watcher_is_caught_up_while_it_has_a_recent_write() {
        let mut calls = Vec::new();
        // The last write is slow to commit, which must not count as watcher lag.
        for (started_at, ended) in [(100, 2_000), (1_900, 2_100), (2_500, 2_600), (200, 2_900)] {
            calls.extend((0..WATCHERS).map(|number| call(Some(number), started_at, ended, None)));
        }
        let until = |end| LibraryImpact::new(&calls, Duration::ZERO, Duration::from_secs(end));
        assert_eq!((until(3).caught_up_at.as_millis(), until(3).watchers_behind), (2_100, 0));
        assert_eq!(
            (until(4).caught_up_at.as_millis(), until(4).watchers_behind),
            (4_000, WATCHERS)
        );
    }
}
