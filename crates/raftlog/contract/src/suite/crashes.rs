//! Tests of what a Raft log may lose in a crash, and what it must preserve.

use units::HardState;

use super::{
    Subject, append_and_sync, create_log, entries, hard_state, marker, open_log, read_all_entries,
};
use crate::Fault;

/// Synced entries survive a crash. Of the unsynced entries, only a prefix survives.
pub fn a_crash_leaves_a_prefix<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    let mut end = 0;
    for round in 0..12 {
        let synced = entries(round + 1, end + 1, end + 5);
        append_and_sync(&mut *log, &synced, Some(hard_state(round + 1, end)));
        let written = read_all_entries(&*log.reader());
        let unsynced = entries(round + 1, end + 6, end + 25);
        log.append(&unsynced, Some(hard_state(round + 1, end + 20))).expect("appends");
        subject.crash(log);
        let reopened = open_log(&subject);
        let all = [written.clone(), unsynced].concat();
        let surviving = read_all_entries(&*reopened.log.reader());
        assert!(surviving.len() >= written.len(), "synced entries were lost in round {round}");
        assert_eq!(surviving, all[..surviving.len()], "not a prefix of the written entries");
        let states = [hard_state(round + 1, end), hard_state(round + 1, end + 20)];
        assert!(states.contains(&reopened.hard_state), "{:?}", reopened.hard_state);
        if reopened.hard_state == states[1] {
            assert_eq!(surviving, all, "the hard state survived without its entries");
        }
        end = surviving.len() as u64;
        log = reopened.log;
    }
}

/// The newest synced hard state survives, whether or not entries were appended with it.
pub fn hard_states_survive<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let mut log = create_log(&subject);
    append_and_sync(&mut *log, &[], Some(HardState { vote: None, ..hard_state(3, 0) }));
    subject.crash(log);
    let mut reopened = open_log(&subject);
    assert_eq!(reopened.hard_state, HardState { vote: None, ..hard_state(3, 0) });
    reopened.log.append(&entries(3, 1, 9), Some(hard_state(3, 4))).expect("appends");
    reopened.log.append(&[], Some(hard_state(3, 9))).expect("appends");
    append_and_sync(&mut *reopened.log, &[], Some(hard_state(4, 9)));
    subject.crash(reopened.log);
    let mut reopened = open_log(&subject);
    assert_eq!(reopened.hard_state, hard_state(4, 9));
    reopened.log.trim(&marker(3, 7)).expect("trims");
    reopened.log.append(&[], Some(hard_state(5, 9))).expect("appends");
    reopened.log.append(&[], Some(hard_state(6, 2))).expect("appends a lower commit index");
    reopened.log.sync().expect("syncs");
    subject.crash(reopened.log);
    assert_eq!(open_log(&subject).hard_state, hard_state(6, 9), "the commit index decreased");
}

/// A log that is open cannot be opened again, because two writers would overwrite each other's
/// data.
pub fn a_second_opener_is_refused<S: Subject>(subject: impl Fn() -> S) {
    let subject = subject();
    let log = create_log(&subject);
    assert!(matches!(subject.open(), Err(Fault::Locked { .. })), "the new log is not locked");
    drop(log);
    let log = open_log(&subject).log;
    assert!(matches!(subject.open(), Err(Fault::Locked { .. })), "the reopened log is not locked");
    drop(log);
    open_log(&subject);
}
