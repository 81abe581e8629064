//! Tests of trimming the head of a Raft log, and of installing a snapshot.

use units::{HardState, Index};

use super::{
    NO_SIZE_LIMIT, Subject, append_and_sync, create_log, entries, hard_state, marker, open_log,
    position, read_all_entries,
};
use crate::ReadError;

/// A trim keeps all entries after the marker. Earlier ones may disappear.
pub fn a_trim_keeps_what_follows<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    let reader = log.reader();
    for end in (50..=1000).step_by(50) {
        append_and_sync(&mut *log, &entries(1, end - 49, end), Some(hard_state(1, end - 49)));
        let (before, _) = reader.bounds();
        log.trim(&marker(1, end - 30)).expect("trims");
        let (first, last) = reader.bounds();
        assert!(before <= first && first <= Index(end - 29), "{before} {first} after {end}");
        assert_eq!(last, Index(end));
        assert_eq!(read_all_entries(&*reader), entries(1, first.0, end));
        if first > Index(1) {
            let trimmed = reader.read(first.previous(), last, NO_SIZE_LIMIT);
            assert_eq!(trimmed, Err(ReadError::Trimmed { first }));
        }
    }
    drop((log, reader));
    let reopened = open_log(&subject);
    assert_eq!(reopened.marker, marker(1, 970));
    let remaining = read_all_entries(&*reopened.log.reader());
    let first = reopened.log.reader().bounds().0;
    assert!(first <= Index(971));
    assert_eq!(remaining, entries(1, first.0, 1000));
}

/// A trim is durable without a later sync, and so is everything that was appended before it.
pub fn a_trim_is_durable<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    log.append(&entries(2, 1, 30), Some(hard_state(2, 10))).expect("appends");
    log.trim(&marker(2, 30)).expect("trims");
    subject.crash(log);
    let mut reopened = open_log(&subject);
    assert_eq!(reopened.marker, marker(2, 30));
    assert_eq!(reopened.hard_state, hard_state(2, 30), "a marker raises the commit index");
    assert_eq!(reopened.last, position(2, 30));
    reopened.log.append(&entries(2, 31, 31), None).expect("appends after the marker");
    reopened.log.sync().expect("syncs");
    subject.crash(reopened.log);
    assert_eq!(open_log(&subject).last, position(2, 31));
}

/// A trim has no effect if its marker is at or below the current marker.
pub fn an_old_marker_changes_nothing<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    log.append(&entries(1, 1, 30), Some(hard_state(1, 30))).expect("appends");
    log.trim(&marker(1, 20)).expect("trims");
    log.trim(&marker(1, 20)).expect("trims again");
    log.trim(&marker(1, 10)).expect("ignores an older marker");
    drop(log);
    let reopened = open_log(&subject);
    assert_eq!(reopened.marker, marker(1, 20));
    assert_eq!(reopened.last, position(1, 30));
}

/// An installed snapshot replaces all entries, whether it lies after the log's end or conflicts
/// with its entries.
pub fn an_install_forgets_everything<S: Subject>(subject: impl Fn() -> S) {
    for (last, term, snapshot) in
        [(30, 4, 500), (30, 4, 31), (30, 4, 30), (30, 4, 12), (30, 1, 12), (0, 4, 9)]
    {
        let subject = subject();
        let mut log = create_log(&subject);
        let reader = log.reader();
        append_and_sync(&mut *log, &entries(1, 1, last), Some(hard_state(1, last.min(8))));
        let unsynced = entries(1, last + 1, last + 3);
        log.append(&unsynced, Some(hard_state(4, last.min(8)))).expect("appends");
        log.install(&marker(term, snapshot)).expect("installs");
        assert_eq!(reader.bounds(), (Index(snapshot + 1), Index(snapshot)));
        let trimmed = reader.read(Index(1), Index(snapshot), NO_SIZE_LIMIT);
        assert_eq!(trimmed, Err(ReadError::Trimmed { first: Index(snapshot + 1) }));
        let missing = reader.read(Index(snapshot + 1), Index(snapshot + 1), NO_SIZE_LIMIT);
        assert_eq!(missing, Err(ReadError::Missing { last: Index(snapshot) }));
        log.append(&entries(4, snapshot + 1, snapshot + 5), None).expect("appends");
        assert_eq!(read_all_entries(&*reader), entries(4, snapshot + 1, snapshot + 5));
        log.sync().expect("syncs");
        drop((log, reader));
        let reopened = open_log(&subject);
        assert_eq!(reopened.marker, marker(term, snapshot));
        assert_eq!(reopened.hard_state, hard_state(4, snapshot));
        assert_eq!(reopened.last, position(4, snapshot + 5));
        assert_eq!(
            read_all_entries(&*reopened.log.reader()),
            entries(4, snapshot + 1, snapshot + 5)
        );
    }
}

/// An install is durable without a later sync, even in a new log.
pub fn an_install_is_durable<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    for (term, index) in [(3, 70), (3, 71), (6, 1000)] {
        log.install(&marker(term, index)).expect("installs");
        subject.crash(log);
        let reopened = open_log(&subject);
        assert_eq!(reopened.marker, marker(term, index));
        assert_eq!(reopened.hard_state, HardState { commit: Index(index), ..HardState::default() });
        assert_eq!(reopened.last, position(term, index));
        assert_eq!(reopened.runs, []);
        assert_eq!(read_all_entries(&*reopened.log.reader()), []);
        log = reopened.log;
    }
}
