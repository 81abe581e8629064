//! Tests opening a WAL directory after a copy of the log was written over an older or newer version
//! of it. The directory then contains *leftover* segments, which belong to the overwritten version.

use std::path::{Path, PathBuf};

use home::EngineProgress;
use raftlog::{Fault, Opened};
use raftlog_wal::Wal;

use crate::world::{World, entry, hard_state, marker, store};

/// A copy of a log: the path and content of each segment.
type LogCopy = Vec<(PathBuf, Vec<u8>)>;

/// Returns two copies of one log: after entry 5, and after entry 20 and a trim at `trim_index`.
fn older_and_newer_copies(trimmed: u64) -> [LogCopy; 2] {
    let world = World::new(1, 4096);
    let mut log = world.create().expect("creates").log;
    let copy =
        || Vec::from_iter(world.segments().into_iter().map(|it| (it.clone(), world.bytes(&it))));
    let mut older = Vec::new();
    for index in 1..=20 {
        store(&mut *log, &[entry(1, index, 900)], Some(hard_state(1, index)));
        if index == 5 {
            older = copy();
        }
    }
    log.trim(&marker(1, trimmed)).expect("trims");
    [older, copy()]
}

/// Returns a disk on which the two copies were written into the same directory, in order.
fn overlay(copies: [&LogCopy; 2]) -> World {
    let world = World::new(2, 4096);
    drop(world.create().expect("creates"));
    for (path, bytes) in copies.into_iter().flatten() {
        world.files().create(path).and_then(|file| file.write_at(bytes, 0)).expect("writes");
    }
    world
}

fn open(world: &World, engine: &EngineProgress) -> Result<Opened, Fault> {
    let directory = world.segments()[0].parent().map(Path::to_owned).expect("has a parent");
    Wal::open_for_engine(world.files(), &directory, world.segment_bytes, engine)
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

fn count_leftovers(world: &World) -> usize {
    world.names().iter().filter(|name| name.ends_with(".leftover")).count()
}

#[test]
fn segments_of_an_older_copy_are_ignored() {
    for trimmed in 10..=20 {
        let [older, newer] = older_and_newer_copies(trimmed);
        let world = overlay([&older, &newer]);
        assert_eq!(open(&world, &killed_at(20)).expect("opens").last.index.0, 20);
        assert_eq!((world.segments().len(), count_leftovers(&world)), (newer.len(), 0));
        assert_eq!(overlay([&older, &newer]).open().expect("opens").last.index.0, 20);
    }
}

#[test]
fn segments_of_a_newer_copy_are_set_aside_only_after_a_clean_shutdown() {
    for trimmed in [0, 6, 10, 20] {
        let [older, newer] = older_and_newer_copies(trimmed);
        let world = overlay([&newer, &older]);
        let Err(fault) = open(&world, &killed_at(4)) else { panic!("should not open") };
        assert!(fault.to_string().contains(&name(&newer[newer.len() - 1].0)), "{fault}");
        assert_eq!(count_leftovers(&world), 0);

        let opened = open(&world, &stopped_cleanly_with(&older, 5)).expect("opens");
        assert!(opened.repaired.as_ref().is_some_and(|what| what.contains(".leftover")));
        assert!(opened.last.index.0 == 5 && count_leftovers(&world) > 0);
        drop(opened);
        assert_eq!(open(&world, &killed_at(5)).expect("opens again").last.index.0, 5);
    }
}

#[test]
fn an_old_log_over_a_newer_one_never_hides_entries() {
    let [older, newer] = older_and_newer_copies(0);
    for engine in [killed_at(4), killed_at(6), stopped_cleanly_with(&newer, 20)] {
        let world = overlay([&newer, &older]);
        assert!(matches!(open(&world, &engine), Err(Fault::Corrupt { .. })), "{engine:?}");
        assert_eq!((world.segments().len(), count_leftovers(&world)), (newer.len(), 0));
    }
}

#[test]
fn a_file_list_from_an_earlier_shutdown_does_not_shorten_the_log() {
    let [older, newer] = older_and_newer_copies(0);
    let mut stray = newer[0].clone();
    stray.0.set_file_name("0000000000000063-0000000000000063.wal");
    let world = overlay([&vec![stray], &newer]);
    assert_eq!(open(&world, &stopped_cleanly_with(&older, 5)).expect("opens").last.index.0, 20);
}

#[test]
fn a_log_from_another_history_is_not_chosen_even_if_its_indexes_match() {
    let restored = World::new(3, 4096);
    let mut log = restored.create().expect("creates").log;
    log.append(&[], Some(hard_state(1, 0)))
        .and_then(|()| log.install(&marker(1, 1)))
        .expect("installs");
    (2..=8).for_each(|index| store(&mut *log, &[entry(1, index, 10)], Some(hard_state(1, index))));
    let restored =
        Vec::from_iter(restored.segments().into_iter().map(|it| (it.clone(), restored.bytes(&it))));
    let [own, _] = older_and_newer_copies(0);
    let world = overlay([&restored, &own]);
    assert!(matches!(open(&world, &killed_at(5)), Err(Fault::Corrupt { .. })));
    assert_eq!(open(&world, &stopped_cleanly_with(&own, 5)).expect("opens").last.index.0, 5);
}
