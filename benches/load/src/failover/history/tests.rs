use std::time::Duration;

use super::{Errors, Experience, History, Latency};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Each request has its start, its end, and its error or an empty text.
fn history(requests: &[(u64, u64, &str)]) -> History {
    let mut history = History::default();
    for (number, &(began, ended, error)) in requests.iter().enumerate() {
        history.begin(ms(began));
        history.end(number, ms(ended), if error.is_empty() { Ok(()) } else { Err(error.into()) });
    }
    history
}

/// The experience in a round with a fault at 500 ms and an end at 9 s.
fn experience(history: &History) -> Experience {
    let mut experience = Experience::default();
    experience.add(history, ms(500), ms(9_000));
    experience
}

#[test]
fn a_pause_lasts_through_errors_until_the_next_success() {
    let requests = [(490, 7_490, "late"), (7_500, 7_501, "late"), (7_530, 7_532, "")];
    let seen = experience(&history(&requests));
    assert_eq!((seen.pause, seen.successes, seen.hanging), (ms(7_042), 1, 0));
    assert_eq!(seen.errors, Errors::from([("late".to_owned(), 2)]));
}

#[test]
fn idle_time_and_requests_before_the_fault_are_no_pause() {
    let seen = experience(&history(&[(0, 400, ""), (510, 530, ""), (900, 901, "")]));
    assert_eq!((seen.pause, seen.successes), (ms(20), 2));
}

#[test]
fn a_pause_without_a_success_lasts_until_the_end() {
    let mut hanging = history(&[(500, 501, "")]);
    hanging.begin(ms(1_000));
    let seen = experience(&hanging);
    assert_eq!((seen.pause, seen.hanging), (ms(8_000), 1));
    assert_eq!(experience(&history(&[(600, 601, "no leader")])).pause, ms(8_400));
}

#[test]
fn a_late_answer_does_not_end_the_next_request() {
    let mut history = history(&[(0, 10_000, "timeout")]);
    history.begin(ms(10_010));
    history.end(0, ms(10_020), Ok(()));
    assert_eq!((history.open_since(), history.number()), (Some(ms(10_010)), 1));
}

#[test]
fn a_client_is_steady_some_time_after_the_recovery_and_its_last_error() {
    let recovered = ms(1_000);
    assert!(!history(&[]).is_steady(recovered));
    assert!(!history(&[(500, 2_000, "")]).is_steady(recovered));
    assert!(history(&[(1_300, 1_301, "")]).is_steady(recovered));
    assert!(!history(&[(1_300, 1_301, "error")]).is_steady(recovered));
    assert!(!history(&[(500, 7_500, "error"), (7_700, 7_701, "")]).is_steady(recovered));
    assert!(history(&[(500, 7_500, "error"), (7_800, 7_801, "")]).is_steady(recovered));
}

#[test]
fn only_puts_without_a_success_leave_the_version_open() {
    assert_eq!(history(&[(0, 1, ""), (2, 3, "")]).versions(), 2..=2);
    let mut history = history(&[(0, 1, ""), (2, 3, "error")]);
    history.begin(ms(4));
    assert_eq!(history.versions(), 1..=3);
}

#[test]
fn latencies_are_placed_relative_to_the_fault() {
    let latencies: Vec<_> = history(&[(0, 250, "error")]).latencies(ms(500)).collect();
    assert_eq!(latencies, [Latency { ended: -0.25, ms: 250.0, has_failed: true }]);
}
