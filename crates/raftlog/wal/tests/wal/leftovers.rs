//! Tests opening a WAL directory after a copy of the log was written over an older or newer version
//! of it. The directory then contains *leftover* segments, which belong to the overwritten version.

use std::path::{Path, PathBuf};

use home::EngineProgress;
use raftlog::{Fault, Opened};
use raftlog_wal::Wal;

use crate::test_env::{WalTestEnv, append_and_sync, entry, hard_state, marker};

/// A copy of a log: the path and content of each segment.
type LogCopy = Vec<(PathBuf, Vec<u8>)>;

/// Returns two copies of one log: after entry 5, and after entry 20 and a trim at `trim_index`.
fn older_and_newer_copies(trim_index: u64) -> [LogCopy; 2] {
    let env = WalTestEnv::new(1, 4096);
    let mut log = env.create().expect("creates").log;
    let copy = || Vec::from_iter(env.segments().into_iter().map(|it| (it.clone(), env.bytes(&it))));
    let mut older = Vec::new();
    for index in 1..=20 {
        append_and_sync(&mut *log, &[entry(1, index, 900)], Some(hard_state(1, index)));
        if index == 5 {
            older = copy();
        }
    }
    log.trim(&marker(1, trim_index)).expect("trims");
    [older, copy()]
}

/// Returns a disk on which the two copies were written into the same directory, in order.
fn overlay(copies: [&LogCopy; 2]) -> WalTestEnv {
    let env = WalTestEnv::new(2, 4096);
    drop(env.create().expect("creates"));
    for (path, bytes) in copies.into_iter().flatten() {
        env.files().create(path).and_then(|file| file.write_at(bytes, 0)).expect("writes");
    }
    env
}

fn open(env: &WalTestEnv, engine: &EngineProgress) -> Result<Opened, Fault> {
    let directory = env.segments()[0].parent().map(Path::to_owned).expect("has a parent");
    Wal::open_for_engine(env.files(), &directory, env.segment_bytes, engine)
}

/// Returns the progress of a storage engine that was killed after applying entry `applied`.
fn killed_at(applied: u64) -> EngineProgress {
    EngineProgress { applied, term: 1, log_files: Vec::new() }
}

/// Returns the progress of a storage engine that shut down cleanly, and therefore recorded the file
/// names of the log `copy`.
fn stopped_cleanly_with(copy: &LogCopy, applied: u64) -> EngineProgress {
    EngineProgress {
        log_files: copy.iter().map(|(path, _)| name(path)).collect(),
        ..killed_at(applied)
    }
}

fn name(path: &Path) -> String {
    path.file_name().expect("the path has a file name").display().to_string()
}

fn count_leftovers(env: &WalTestEnv) -> usize {
    env.names().iter().filter(|name| name.ends_with(".leftover")).count()
}

#[test]
fn segments_of_an_older_copy_are_ignored() {
    for trim_index in 10..=20 {
        let [older, newer] = older_and_newer_copies(trim_index);
        let env = overlay([&older, &newer]);
        assert_eq!(open(&env, &killed_at(20)).expect("opens").last.index.0, 20);
        assert_eq!((env.segments().len(), count_leftovers(&env)), (newer.len(), 0));
        assert_eq!(overlay([&older, &newer]).open().expect("opens").last.index.0, 20);
    }
}

#[test]
fn segments_of_a_newer_copy_are_renamed_only_after_a_clean_shutdown() {
    for trim_index in [0, 6, 10, 20] {
        let [older, newer] = older_and_newer_copies(trim_index);
        let env = overlay([&newer, &older]);
        let Err(fault) = open(&env, &killed_at(4)) else { panic!("should not open") };
        assert!(fault.to_string().contains(&name(&newer[newer.len() - 1].0)), "{fault}");
        assert_eq!(count_leftovers(&env), 0);

        let opened = open(&env, &stopped_cleanly_with(&older, 5)).expect("opens");
        assert!(opened.repaired.as_ref().is_some_and(|what| what.contains(".leftover")));
        assert!(opened.last.index.0 == 5 && count_leftovers(&env) > 0);
        drop(opened);
        assert_eq!(open(&env, &killed_at(5)).expect("opens again").last.index.0, 5);
    }
}

#[test]
fn an_old_log_copied_over_a_newer_one_fails_instead_of_losing_entries() {
    let [older, newer] = older_and_newer_copies(0);
    for engine in [killed_at(4), killed_at(6), stopped_cleanly_with(&newer, 20)] {
        let env = overlay([&newer, &older]);
        assert!(matches!(open(&env, &engine), Err(Fault::Corrupt { .. })), "{engine:?}");
        assert_eq!((env.segments().len(), count_leftovers(&env)), (newer.len(), 0));
    }
}

#[test]
fn a_file_list_from_an_earlier_shutdown_does_not_shorten_the_log() {
    let [older, newer] = older_and_newer_copies(0);
    let mut stray = newer[0].clone();
    stray.0.set_file_name("0000000000000063-0000000000000063.wal");
    let env = overlay([&vec![stray], &newer]);
    assert_eq!(open(&env, &stopped_cleanly_with(&older, 5)).expect("opens").last.index.0, 20);
}

#[test]
fn a_leftover_restored_log_is_not_chosen_even_if_its_indexes_match() {
    let restored = WalTestEnv::new(3, 4096);
    let mut log = restored.create().expect("creates").log;
    log.append(&[], Some(hard_state(1, 0)))
        .and_then(|()| log.install(&marker(1, 1)))
        .expect("installs");
    (2..=8).for_each(|index| {
        append_and_sync(&mut *log, &[entry(1, index, 10)], Some(hard_state(1, index)))
    });
    let restored =
        Vec::from_iter(restored.segments().into_iter().map(|it| (it.clone(), restored.bytes(&it))));
    let [own_copy, _] = older_and_newer_copies(0);
    let env = overlay([&restored, &own_copy]);
    assert!(matches!(open(&env, &killed_at(5)), Err(Fault::Corrupt { .. })));
    assert_eq!(open(&env, &stopped_cleanly_with(&own_copy, 5)).expect("opens").last.index.0, 5);
}
