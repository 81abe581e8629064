//! Tests of appending entries to a Raft log and reading them back.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use units::{Entry, EntryKind, HardState, Index, Position, Term};

use super::{
    Subject, append_and_sync, create_log, entries, hard_state, marker, open_log, position,
    read_all_entries,
};
use crate::{Marker, TermRun};

/// A new log is empty, and stays empty after a restart.
pub fn a_new_log_is_empty<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    for start in 0..3 {
        let opened = match start {
            0 => subject.create(super::IDENTITY).expect("failed to create the log"),
            _ => open_log(&subject),
        };
        assert_eq!(opened.hard_state, HardState::default());
        assert_eq!(opened.marker, Marker::default());
        assert_eq!(opened.runs, []);
        assert_eq!(opened.last, Position::default());
        assert_eq!(opened.repaired, None);
        assert_eq!(opened.log.reader().bounds(), (Index(1), Index(0)));
    }
    assert!(subject.create(super::IDENTITY).is_err(), "an existing log was overwritten");
}

/// Appended entries are readable immediately, after a sync, and after a restart.
pub fn entries_are_found_again<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    let reader = log.reader();
    let mut expected = Vec::new();
    for round in 0..20 {
        let appended = entries(1 + round / 5, round * 10 + 1, round * 10 + 10);
        log.append(&appended, None).expect("appends");
        expected.extend(appended);
        assert_eq!(read_all_entries(&*reader), expected, "read before the sync");
        log.sync().expect("syncs");
        assert_eq!(read_all_entries(&*reader), expected, "read after the sync");
    }
    drop((log, reader));
    let reopened = open_log(&subject);
    assert_eq!(reopened.last, position(4, 200));
    assert_eq!(reopened.repaired, None);
    assert_eq!(read_all_entries(&*reopened.log.reader()), expected, "read after a restart");
}

/// An append at an existing index truncates the log from there on, including synced entries.
pub fn an_append_truncates<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    append_and_sync(&mut *log, &entries(1, 1, 20), None);
    log.append(&entries(2, 11, 30), None).expect("overwrites synced entries");
    log.append(&entries(3, 25, 26), None).expect("overwrites unsynced entries");
    let expected = [entries(1, 1, 10), entries(2, 11, 24), entries(3, 25, 26)].concat();
    assert_eq!(read_all_entries(&*log.reader()), expected);
    log.sync().expect("syncs");
    log.append(&entries(4, 27, 27), None).expect("appends after a truncation");
    log.sync().expect("syncs");
    drop(log);
    let mut reopened = open_log(&subject);
    assert_eq!(reopened.last, position(4, 27));
    assert_eq!(read_all_entries(&*reopened.log.reader()), [expected, entries(4, 27, 27)].concat());
    reopened.log.append(&entries(5, 1, 1), None).expect("overwrites all entries");
    reopened.log.sync().expect("syncs");
    drop(reopened);
    let reopened = open_log(&subject);
    assert_eq!(read_all_entries(&*reopened.log.reader()), entries(5, 1, 1));
}

/// Entries of all kinds, and entries larger than any buffer, are read back unchanged.
pub fn big_entries_are_kept<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    let kinds = [EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2];
    let sizes = [0, 1, 7, 8, 511, 512, 513, 4096, 65_537, 1 << 20, 3 << 20, 5, 0];
    let big_entries: Vec<Entry> = (0..)
        .zip(sizes)
        .map(|(nth, size)| Entry {
            kind: kinds[nth % kinds.len()],
            term: Term(u64::MAX - 3),
            index: Index(nth as u64 + 1),
            data: Bytes::from(vec![if nth % 2 == 0 { 0 } else { 0xa5 }; size]),
        })
        .collect();
    for (nth, entry) in big_entries.iter().enumerate() {
        log.append(core::slice::from_ref(entry), None).expect("appends");
        if nth % 3 == 0 {
            log.sync().expect("syncs");
        }
    }
    log.sync().expect("syncs");
    assert_eq!(read_all_entries(&*log.reader()), big_entries);
    drop(log);
    assert_eq!(read_all_entries(&*open_log(&subject).log.reader()), big_entries);
}

/// Opening a log returns the term of every readable entry.
pub fn terms_are_known_after_a_start<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    log.append(&entries(1, 1, 40), None).expect("appends");
    log.append(&entries(2, 41, 80), None).expect("appends");
    append_and_sync(&mut *log, &entries(5, 61, 120), Some(hard_state(5, 60)));
    drop(log);
    let runs = [(1, 1), (41, 2), (61, 5)]
        .map(|(first, term)| TermRun { first: Index(first), term: Term(term) });
    let mut reopened = open_log(&subject);
    assert_eq!(reopened.runs, runs);
    reopened.log.trim(&marker(2, 50)).expect("trims");
    drop(reopened);
    let reopened = open_log(&subject);
    let (first, last) = reopened.log.reader().bounds();
    assert!(first <= Index(51), "entries after the marker are kept");
    assert_eq!(reopened.last, position(5, 120));
    assert_eq!(last, Index(120));
    for entry in read_all_entries(&*reopened.log.reader()) {
        let run = reopened.runs.iter().rfind(|run| run.first <= entry.index);
        assert_eq!(run.map(|run| run.term), Some(entry.term), "the term of {}", entry.index);
    }
    assert_eq!(reopened.runs.first().map(|run| run.first), Some(first), "start of the first run");
}
