//! Tests of read limits, and of reading a Raft log concurrently with its writer.

use std::sync::{Arc, Weak};
use std::thread;
use std::vec::Vec;

use units::{Index, Position};

use super::{
    NO_SIZE_LIMIT, Subject, append_and_sync, create_log, entries, entry, hard_state, marker,
};
use crate::{LogReader, ReadError};

/// A read respects its limits on bytes and indexes, and returns at least one entry.
pub fn reads_stay_within_their_bounds<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    append_and_sync(&mut *log, &entries(1, 1, 100), None);
    log.append(&entries(1, 101, 200), None).expect("appends");
    let reader = log.reader();
    assert_eq!(reader.bounds(), (Index(1), Index(200)));
    for (first, last) in [(1, 1), (1, 200), (99, 103), (100, 101), (150, 150), (200, 200)] {
        for bytes_max in [0, 1, 50, 64, 100, 500, 2000, NO_SIZE_LIMIT] {
            let mut bytes = 0;
            let expected: Vec<_> = entries(1, first, last)
                .into_iter()
                .enumerate()
                .take_while(|(nth, item)| {
                    bytes += item.data.len();
                    *nth == 0 || bytes <= bytes_max
                })
                .map(|(_, item)| item)
                .collect();
            let actual = reader.read(Index(first), Index(last), bytes_max);
            assert_eq!(actual, Ok(expected), "{first} to {last} within {bytes_max}");
        }
    }
    assert_eq!(reader.read(Index(199), Index(900), NO_SIZE_LIMIT), Ok(entries(1, 199, 200)));
    let missing = Err(ReadError::Missing { last: Index(200) });
    assert_eq!(reader.read(Index(201), Index(201), NO_SIZE_LIMIT), missing);
    assert_eq!(
        reader.read(Index(0), Index(5), NO_SIZE_LIMIT),
        Err(ReadError::Trimmed { first: Index(1) })
    );
}

/// While the writer appends, truncates, syncs and trims, readers on other threads see only whole
/// entries, each as it was appended.
pub fn readers_run_beside_the_owner<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    let readers = [log.reader(), log.reader()];
    // The readers stop when `running` is dropped. Unlike a flag, this also works if this thread
    // panics, so the scope does not wait for the readers forever.
    let running = Arc::new(());
    let is_running = Arc::downgrade(&running);
    thread::scope(|scope| {
        let threads = readers.map(|reader| scope.spawn(|| read_while(&is_running, reader)));
        let mut last = Position::default();
        for round in 0..120 {
            let term = 1 + round / 30;
            // A new leader truncates a few entries.
            let first =
                if round % 30 == 0 { last.index.0.saturating_sub(3) + 1 } else { last.index.0 + 1 };
            let appended = entries(term, first, first + 15);
            log.append(&appended, Some(hard_state(term, first - 1))).expect("appends");
            last = Position { term: units::Term(term), index: Index(first + 15) };
            log.sync().expect("syncs");
            if round % 20 == 19 {
                let commit = last.index.0 - 5;
                log.append(&[], Some(hard_state(term, commit))).expect("appends");
                log.trim(&marker(term, commit)).expect("trims");
            }
        }
        drop(running);
        for thread in threads {
            thread.join().expect("a reader thread panicked");
        }
    });
}

fn read_while(is_running: &Weak<()>, reader: Arc<dyn LogReader>) {
    while is_running.strong_count() > 0 {
        let (first, last) = reader.bounds();
        if first > last {
            thread::yield_now();
            continue;
        }
        let middle = Index(u64::midpoint(first.0, last.0));
        match reader.read(middle, last, 1000) {
            Ok(actual) => {
                assert!(!actual.is_empty(), "a read returns at least one entry");
                for (item, index) in actual.iter().zip(middle.0..) {
                    assert_eq!(*item, entry(item.term.0, index), "read a wrong entry");
                }
            }
            // The writer trimmed or truncated the log after `bounds` returned.
            Err(ReadError::Trimmed { .. } | ReadError::Missing { .. }) => {}
            Err(ReadError::Fault(fault)) => panic!("{fault}"),
        }
    }
}
