use std::time::Duration;

use super::{ClientImpact, ErrorCounts, LatencyPoint, RequestHistory};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Builds a history from `(start ms, end ms, error)` tuples. An empty error means success.
fn history(requests: &[(u64, u64, &str)]) -> RequestHistory {
    let mut history = RequestHistory::default();
    for (number, &(began, ended, error)) in requests.iter().enumerate() {
        history.start_request(ms(began));
        history.finish_request(
            number,
            ms(ended),
            if error.is_empty() { Ok(()) } else { Err(error.into()) },
        );
    }
    history
}

/// Evaluates a history for a round with the fault at 500 ms and the end at 9 s.
fn impact_of(history: &RequestHistory) -> ClientImpact {
    let mut impact_of = ClientImpact::default();
    impact_of.add(history, ms(500), ms(9_000));
    impact_of
}

#[test]
fn a_pause_lasts_through_errors_until_the_next_success() {
    let requests = [(490, 7_490, "late"), (7_500, 7_501, "late"), (7_530, 7_532, "")];
    let impact = impact_of(&history(&requests));
    assert_eq!((impact.pause, impact.successes, impact.hanging), (ms(7_042), 1, 0));
    assert_eq!(impact.errors, ErrorCounts::from([("late".to_owned(), 2)]));
}

#[test]
fn idle_time_and_requests_before_the_fault_do_not_count_as_a_pause() {
    let impact = impact_of(&history(&[(0, 400, ""), (510, 530, ""), (900, 901, "")]));
    assert_eq!((impact.pause, impact.successes), (ms(20), 2));
}

#[test]
fn a_pause_without_a_success_lasts_until_the_end() {
    let mut hanging = history(&[(500, 501, "")]);
    hanging.start_request(ms(1_000));
    let impact = impact_of(&hanging);
    assert_eq!((impact.pause, impact.hanging), (ms(8_000), 1));
    assert_eq!(impact_of(&history(&[(600, 601, "no leader")])).pause, ms(8_400));
}

#[test]
fn a_late_response_does_not_complete_the_next_request() {
    let mut history = history(&[(0, 10_000, "timeout")]);
    history.start_request(ms(10_010));
    history.finish_request(0, ms(10_020), Ok(()));
    assert_eq!((history.in_flight_since(), history.current_number()), (Some(ms(10_010)), 1));
}

#[test]
fn a_client_is_stable_some_time_after_the_recovery_and_its_last_error() {
    let recovered = ms(1_000);
    assert!(!history(&[]).is_stable(recovered));
    assert!(!history(&[(500, 2_000, "")]).is_stable(recovered));
    assert!(history(&[(1_300, 1_301, "")]).is_stable(recovered));
    assert!(!history(&[(1_300, 1_301, "error")]).is_stable(recovered));
    assert!(!history(&[(500, 7_500, "error"), (7_700, 7_701, "")]).is_stable(recovered));
    assert!(history(&[(500, 7_500, "error"), (7_800, 7_801, "")]).is_stable(recovered));
}

#[test]
fn only_unacknowledged_puts_make_the_key_version_uncertain() {
    assert_eq!(history(&[(0, 1, ""), (2, 3, "")]).possible_versions(), 2..=2);
    let mut history = history(&[(0, 1, ""), (2, 3, "error")]);
    history.start_request(ms(4));
    assert_eq!(history.possible_versions(), 1..=3);
}

#[test]
fn latencies_are_placed_relative_to_the_fault() {
    let latencies: Vec<_> = history(&[(0, 250, "error")]).latencies(ms(500)).collect();
    assert_eq!(latencies, [LatencyPoint { ended: -0.25, ms: 250.0, has_failed: true }]);
}
