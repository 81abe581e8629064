//! Tests of rebuilding the WAL's in-memory index from replayed entries and snapshot markers.

use raftlog::{Marker, TermRun};
use units::{ConfState, HardState, Index, Position, Term};

use super::rebuild_log;
use crate::contents::EntryLocation;
use crate::replay::ReplayedRecord;

/// Returns the entries `first..=last`, all with the same term.
fn entries(term: u64, first: u64, last: u64) -> Vec<ReplayedRecord> {
    let location = |index| EntryLocation::new(1, index * 100, 0).expect("fits in 32 bits");
    (first..=last)
        .map(|index| ReplayedRecord::Entry(position(term, index), location(index)))
        .collect()
}

fn marker(term: u64, index: u64) -> Vec<ReplayedRecord> {
    let conf_state = ConfState::default();
    vec![ReplayedRecord::Marker(Box::new(Marker { position: position(term, index), conf_state }))]
}

fn position(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: Index(index) }
}

/// The marker's index, the first and last entry indexes, and the first index and term of each term
/// run.
type LogSummary = (u64, u64, u64, Vec<(u64, u64)>);

fn rebuild(records: &[Vec<ReplayedRecord>], commit: u64) -> Result<LogSummary, String> {
    let hard_state = HardState { commit: Index(commit), ..HardState::default() };
    let (contents, marker) =
        rebuild_log(&records.concat(), hard_state).map_err(|error| error.to_string())?;
    let runs =
        contents.term_runs().iter().map(|TermRun { first, term }| (first.0, term.0)).collect();
    Ok((marker.position.index.0, contents.first().0, contents.last().index.0, runs))
}

#[test]
fn an_untrimmed_log_starts_at_index_one() {
    let records = [marker(0, 0), entries(1, 1, 5), entries(2, 4, 9)];
    assert_eq!(rebuild(&records, 3), Ok((0, 1, 9, vec![(1, 1), (4, 2)])));
    assert_eq!(rebuild(&[marker(0, 0)], 0), Ok((0, 1, 0, vec![])));
}

#[test]
fn entries_before_a_marker_can_be_read() {
    let records = [marker(0, 0), entries(1, 1, 9), marker(1, 4), marker(1, 7), entries(1, 10, 12)];
    assert_eq!(rebuild(&records, 9), Ok((7, 1, 12, vec![(1, 1)])));
}

#[test]
fn a_marker_above_the_commit_index_is_ignored() {
    let records = [marker(0, 0), entries(1, 1, 9), marker(1, 4), marker(1, 7)];
    assert_eq!(rebuild(&records, 6), Ok((4, 1, 9, vec![(1, 1)])));
    let records = [marker(0, 0), entries(1, 1, 9), marker(3, 50)];
    assert_eq!(rebuild(&records, 6), Ok((0, 1, 9, vec![(1, 1)])));
}

#[test]
fn markers_and_entries_of_removed_segments_may_be_missing() {
    let records = [entries(1, 20, 24), marker(1, 15), entries(1, 25, 26), marker(1, 25)];
    assert_eq!(rebuild(&records, 26), Ok((25, 20, 26, vec![(20, 1)])));
    let records = [entries(1, 20, 24), marker(1, 19)];
    assert_eq!(rebuild(&records, 19), Ok((19, 20, 24, vec![(20, 1)])));
}

#[test]
fn a_snapshot_that_etcd_installed_within_a_segment_replaces_the_log() {
    let beyond = [marker(0, 0), entries(1, 1, 9), marker(2, 50), entries(2, 51, 53)];
    assert_eq!(rebuild(&beyond, 51), Ok((50, 51, 53, vec![(51, 2)])));
    let beyond = [marker(0, 0), entries(1, 1, 9), marker(2, 50)];
    assert_eq!(rebuild(&beyond, 50), Ok((50, 51, 50, vec![])));
    let conflicting = [marker(0, 0), entries(1, 1, 9), marker(2, 6)];
    assert_eq!(rebuild(&conflicting, 6), Ok((6, 7, 6, vec![])));
    let conflicting =
        [marker(0, 0), entries(1, 1, 9), marker(2, 6), entries(2, 7, 8), marker(2, 8)];
    assert_eq!(rebuild(&conflicting, 8), Ok((8, 7, 8, vec![(7, 2)])));
}

#[test]
fn the_error_for_an_incomplete_log_says_what_is_missing() {
    let assert_fails_with = |records: &[Vec<ReplayedRecord>], commit, expected_text: &str| {
        let error = rebuild(records, commit).expect_err("the log is incomplete");
        assert!(error.contains(expected_text), "{error}");
    };
    assert_fails_with(&[entries(1, 20, 24)], 22, "no marker");
    assert_fails_with(&[marker(0, 0), entries(1, 20, 24)], 22, "entries 1 to 19 are missing");
    assert_fails_with(
        &[marker(0, 0), entries(1, 1, 3), entries(1, 5, 9)],
        9,
        "entries 1 to 4 are missing",
    );
    assert_fails_with(
        &[marker(0, 0), entries(1, 1, 9), entries(2, 4, 9), marker(1, 8)],
        9,
        "ends at 8",
    );
    assert_fails_with(
        &[marker(0, 0), entries(1, 1, 9), marker(1, 8), entries(2, 4, 9)],
        9,
        "not have the term",
    );
    assert_fails_with(&[marker(0, 0), entries(1, 1, 9)], 10, "the log ends at 9");
}
