//! Cuts the power at every disk call of a WAL operation. The reopened log must be in the state
//! before or after the operation.

use std::path::Path;

use raftlog::{Opened, RaftLog};
use units::{HardState, Index};

use super::test_env::{
    WalTestEnv, append_and_sync, append_entries, entry, hard_state, marker, read_all_entries,
};

const SEEDS: u64 = 12;

/// For each disk call that `operation` makes, prepares a new log, cuts the power at that call,
/// reopens the log and runs `check` on it. Stops once `operation` completes before the power fails.
/// `operation` returns whether it succeeded, and `check` receives that result.
fn crash_at_each_call(
    prepare: impl Fn(&mut dyn RaftLog),
    operation: impl Fn(&mut dyn RaftLog) -> bool,
    check: impl Fn(&Opened, bool),
) {
    for seed in 0..SEEDS {
        for calls in 0.. {
            let env = WalTestEnv::new(seed, 512);
            let mut log = env.create().expect("creates").log;
            prepare(&mut *log);
            env.disk.power_off_after(calls);
            let succeeded = operation(&mut *log);
            env.disk.crash();
            drop(log);
            let opened = env.open().unwrap_or_else(|fault| {
                panic!("seed {seed}, power off after {calls} calls: {fault}")
            });
            check(&opened, succeeded);
            drop(opened);
            let is_temporary = |name: &String| name.ends_with(".tmp");
            assert!(!env.names().iter().any(is_temporary), "opening removes temporary files");
            env.open().expect("opens again");
            if succeeded {
                break;
            }
        }
    }
}

/// Writes enough entries to fill two segments and start a third.
fn write_nine_entries(log: &mut dyn RaftLog) {
    append_entries(log, 9, 100);
}

#[test]
fn a_crash_during_create_leaves_an_empty_log_or_none() {
    for seed in 0..SEEDS {
        for calls in 0.. {
            let env = WalTestEnv::new(seed, 512);
            env.disk.power_off_after(calls);
            let succeeded = env.create().is_ok();
            if seed % 2 == 0 {
                env.disk.kill();
                if env.exists() {
                    drop(env.open().expect("opens the log of a killed process"));
                    env.disk.crash();
                    assert!(env.exists(), "a log that was opened survives a crash");
                }
            }
            env.disk.crash();
            assert!(env.exists() || !succeeded, "a created log survives a crash");
            let directory = env.files().list(Path::new("/wal"));
            assert!(directory.is_err() || env.exists(), "the directory contains a segment");
            let opened = if env.exists() { env.open() } else { env.create() };
            let opened = opened.unwrap_or_else(|fault| panic!("after {calls} calls: {fault}"));
            assert_eq!(opened.last, Default::default());
            assert_eq!(opened.hard_state, HardState::default());
            if succeeded {
                break;
            }
        }
    }
}

#[test]
fn a_crash_during_appends_across_segments_leaves_a_prefix() {
    crash_at_each_call(
        write_nine_entries,
        |log| {
            (10..=20).all(|index| {
                let hard_state = Some(hard_state(1, index - 1));
                log.append(&[entry(1, index, 150)], hard_state).is_ok() && log.sync().is_ok()
            })
        },
        |opened, succeeded| {
            let surviving = read_all_entries(&*opened.log.reader());
            assert!((9..=20).contains(&surviving.len()), "{}", surviving.len());
            assert!(!succeeded || surviving.len() == 20, "acknowledged entries survive");
            for (actual, index) in surviving.iter().zip(1..) {
                let length = if index < 10 { 100 } else { 150 };
                assert_eq!(*actual, entry(1, index, length));
            }
            assert!(opened.hard_state.commit.0 + 2 >= surviving.len() as u64);
        },
    );
}

#[test]
fn a_crash_during_a_trim_leaves_the_old_marker_or_the_new() {
    crash_at_each_call(
        |log| {
            write_nine_entries(log);
            log.trim(&marker(1, 3)).expect("trims");
        },
        |log| log.trim(&marker(1, 9)).is_ok(),
        |opened, succeeded| {
            let has_new_marker = opened.marker == marker(1, 9);
            assert!(
                has_new_marker || (!succeeded && opened.marker == marker(1, 3)),
                "{:?}",
                opened.marker
            );
            assert_eq!(opened.last.index, Index(9));
            let surviving = read_all_entries(&*opened.log.reader());
            let first = opened.log.reader().bounds().0;
            assert!(first <= opened.marker.position.index.next());
            for (actual, index) in surviving.iter().zip(first.0..) {
                assert_eq!(*actual, entry(1, index, 100));
            }
        },
    );
}

#[test]
fn a_trim_of_many_segments_keeps_the_later_entries() {
    crash_at_each_call(
        |log| append_entries(log, 40, 100),
        |log| log.trim(&marker(1, 35)).is_ok(),
        |opened, _| {
            let first = opened.log.reader().bounds().0;
            assert!(first <= opened.marker.position.index.next());
            let expected = Vec::from_iter((first.0..=40).map(|index| entry(1, index, 100)));
            assert_eq!(read_all_entries(&*opened.log.reader()), expected);
        },
    );
}

#[test]
fn a_trim_does_not_sync_for_each_segment() {
    let env = WalTestEnv::new(0, 512);
    let mut log = env.create().expect("creates").log;
    append_entries(&mut *log, 200, 100);
    let segments = env.segments().len();
    let calls = env.disk.change_count();
    log.trim(&marker(1, 200)).expect("trims");
    let removed = (segments - env.segments().len()) as u64;
    assert!(env.disk.change_count() - calls < 2 * removed);
}

#[test]
fn a_crash_during_an_install_leaves_the_old_log_or_the_new() {
    for (term, snapshot) in [(5, 40), (5, 10), (5, 9), (5, 8), (1, 8)] {
        crash_at_each_call(
            |log| {
                write_nine_entries(log);
                log.trim(&marker(1, 3)).expect("trims");
                log.append(&[entry(1, 10, 30)], None).expect("appends");
            },
            |log| log.install(&marker(term, snapshot)).is_ok(),
            |opened, succeeded| {
                if opened.marker == marker(term, snapshot) {
                    assert_eq!(read_all_entries(&*opened.log.reader()), []);
                    assert_eq!(opened.last, marker(term, snapshot).position);
                    assert_eq!(opened.hard_state, hard_state(1, snapshot));
                } else {
                    assert!(!succeeded, "an acknowledged install survives");
                    assert_eq!(opened.marker, marker(1, 3));
                    assert_eq!(opened.last.index, Index(9));
                    assert_eq!(opened.hard_state, hard_state(1, 8));
                }
            },
        );
    }
}

#[test]
fn a_crash_during_the_repair_of_a_torn_write_is_harmless() {
    for seed in 0..SEEDS {
        for calls in 0.. {
            let env = WalTestEnv::new(seed, 4096);
            let entries = [entry(1, 1, 100), entry(1, 2, 900)];
            append_and_sync(&mut *env.create().expect("creates").log, &entries, None);
            let path = env.segments().pop().expect("there is a segment");
            let mut image = env.bytes(&path);
            image[512..1024].fill(0);
            env.overwrite_file(&path, &image);
            env.disk.power_off_after(calls);
            let succeeded = env.open().is_ok();
            env.disk.crash();
            let opened = env.open().unwrap_or_else(|fault| panic!("after {calls}: {fault}"));
            assert_eq!(read_all_entries(&*opened.log.reader()), [entry(1, 1, 100)]);
            if succeeded {
                break;
            }
        }
    }
}
