//! Tests which entries `ApplyProgress` delivers to the state machine, and when.

extern crate std;

use std::vec::Vec;

use crate::{Effect, TermRun};
use bytes::Bytes;
use units::{Entry, EntryKind, Index, Position, Term};

use super::ApplyProgress;
use crate::kit::{Log, weight};

fn entries(first: u64, last: u64) -> Vec<Entry> {
    let entry = |index| Entry {
        kind: EntryKind::Normal,
        term: Term(1),
        index: Index(index),
        data: Bytes::new(),
    };
    (first..=last).map(entry).collect()
}

/// Returns a log of five entries, none of which is cached in memory.
fn uncached_log() -> Log {
    let runs = Vec::from([TermRun { first: Index(1), term: Term(1) }]);
    Log::new(Position::default(), runs, Position { term: Term(1), index: Index(5) })
}

/// A read for a peer may start at the same index, and may return uncommitted entries.
#[test]
fn entries_that_are_read_beyond_the_request_are_not_applied() {
    let log = uncached_log();
    let mut progress = ApplyProgress::new(Index(1));
    let request = progress.next(Index(3), &log, 1 << 20);
    let first = Index(2);
    let last = Index(3);
    assert_eq!(request, Some(Effect::ReadLog { first, last, bytes_max: 1 << 20 }));
    assert_eq!(progress.next(Index(3), &log, 1 << 20), None, "one read at a time");
    let handed = progress.read(Index(2), &entries(2, 5));
    assert_eq!(handed, Some(Effect::Apply { entries: entries(2, 3) }));
    assert_eq!(progress.read(Index(2), &entries(2, 5)), None, "the entries were requested once");
    assert_eq!(progress.delivered(), Index(3));
}

#[test]
fn the_result_of_a_canceled_read_is_ignored() {
    let log = uncached_log();
    let mut progress = ApplyProgress::new(Index(1));
    assert!(progress.next(Index(5), &log, 1 << 20).is_some());
    progress.stop();
    assert_eq!(progress.read(Index(2), &entries(2, 5)), None);
    assert_eq!(progress.delivered(), Index(1));
}

#[test]
fn an_empty_read_is_retried() {
    let log = uncached_log();
    let mut progress = ApplyProgress::new(Index(1));
    let request = progress.next(Index(5), &log, 1 << 20);
    assert_eq!(progress.read(Index(2), &[]), None);
    assert_eq!(progress.next(Index(5), &log, 1 << 20), request);
}

#[test]
fn a_batch_waits_until_it_fits_the_byte_limit() {
    let mut log = Log::new(Position::default(), Vec::new(), Position::default());
    entries(1, 5).into_iter().for_each(|entry| log.push(entry));
    let two_entries_bytes = 2 * weight(&entries(1, 1)[0]);
    let mut progress = ApplyProgress::new(Index(0));
    let first = progress.next(Index(5), &log, two_entries_bytes + 1);
    assert_eq!(first, Some(Effect::Apply { entries: entries(1, 2) }));
    assert_eq!(progress.next(Index(5), &log, two_entries_bytes + 1), None);
    progress.done(Index(1));
    assert_eq!(progress.next(Index(5), &log, two_entries_bytes + 1), None, "the group is not done");
    progress.done(Index(2));
    assert!(progress.next(Index(3), &log, two_entries_bytes + 1).is_some());
    assert_eq!((progress.delivered(), progress.applied()), (Index(3), Index(2)));
}
